"""A short run compares writes with and without a backup. Waits have no limit here, because the machine may be busy."""

from __future__ import annotations

import re

import pytest

from tests.bench.programs import run


@pytest.mark.nightly
@pytest.mark.slow
def test_a_short_run_compares_writes_with_and_without_a_backup() -> None:
    sizes = ["--size-gb=0.002", "--pairs=1", "--seconds=1", "--rate=40", "--clients=4", "--keys=100"]
    done = run("backup", *sizes)
    assert done.stderr == ""
    (ratio,) = re.findall(r"^ratio of the p99 +([\d.]+);", done.stdout, re.MULTILINE)
    verdict = "PASS" if float(ratio) < 1.25 else "FAIL"
    assert done.stdout.endswith(f"median ratio of the p99: {ratio}, wanted is less than 1.25: {verdict}\n")
    assert "\n0 writes failed\n" in done.stdout
