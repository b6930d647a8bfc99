"""The benches of what TLS and authentication cost. Speeds have no limit here, because the machine may be busy."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest

from tests.bench.programs import run
from tests.bench.test_loads import result


def test_the_table_of_tls_has_both_ratios_and_what_each_system_keeps(module: Callable[[str], ModuleType]) -> None:
    side_by_side = module("side_by_side")
    without = result(side_by_side, "put-100-100", [200.0], [100.0])
    within = result(side_by_side, "put-100-100", [100.0], [80.0])
    figures = re.sub(r"\(.*?\)", "", module("security.tls").line(without, within)).split()
    assert figures == ["put-100-100", "2.00", "1.25", "1.7", "0.50", "0.80", "BELOW"]


def test_only_what_starts_inside_the_block_uses_tls(module: Callable[[str], ModuleType], tmp_path: Path) -> None:
    secured = module("harness.secured")
    with secured.with_tls(tmp_path):
        assert secured.scheme() == "https"
        assert "tls" in secured.for_clients()
    assert (secured.scheme(), secured.node_flags(), secured.for_clients()) == ("http", [], {})


@pytest.mark.nightly
@pytest.mark.slow
def test_a_row_that_does_not_exist_is_named() -> None:
    for program in ("tls", "permissions"):
        assert "no such row: none" in run(program, "--rows=lock,none", statuses=(2,)).stderr


@pytest.mark.nightly
@pytest.mark.slow
def test_every_one_of_many_concurrent_logins_is_answered() -> None:
    printed = run("logins", "--part=0.01", "--pairs=1", "--seconds=0.5", "--rate=100", "--clients=4").stdout
    outcomes = re.findall(r"^(\w+) +p99 .*; (.*) in [\d.]+ s$", printed, re.MULTILINE)
    assert outcomes == [("right", "20 let in"), ("wrong", "100 refused"), ("strangers", "1 refused")]
    assert "\n0 writes failed\n" in printed


@pytest.mark.nightly
@pytest.mark.slow
def test_authentication_is_enabled_and_disabled_under_a_load() -> None:
    printed = run("permissions", "--rows=lock,get-1-1", "--pairs=1", "--extend=1", "--keys=100").stdout
    assert re.findall(r"^(\S+) +\S+ ±\s*\S+ +5$", printed, re.MULTILINE) == ["lock", "get-1-1"]
