"""A short run with all its loads, and that growth is told from a level that was reached."""

from __future__ import annotations

import re
from collections.abc import Callable
from types import ModuleType

import pytest

from coord import limits
from tests.bench.programs import run


@pytest.mark.nightly
@pytest.mark.slow
def test_a_short_run_has_every_load_and_every_process() -> None:
    done = run("leaks", "--minutes=0.5", "--period=0.2", "--small-tables")
    assert done.stderr == ""
    assert "| until minute | n1 | n2 | n3 | lasting client |" in done.stdout
    assert re.search(r"^\| 0\.5( \| [1-9][\d.]+ / [1-9]\d* / [1-9]\d*){4} \|$", done.stdout, re.MULTILINE)
    assert "| last quarter less the third |" in done.stdout
    counts = re.findall(r"^(?:rounds|visitors) .*: (\d+)$", done.stdout, re.MULTILINE)
    assert [int(count) >= 2 for count in counts] == [True] * 3  # each load has two kinds, which take turns


def test_only_what_still_grows_in_the_second_half_counts(module: Callable[[str], ModuleType]) -> None:
    leaks = module("failures.leaks")
    uses = [
        leaks.Use(memory_mib=min(number, 20), files=number, threads=9 if number == 39 else 3) for number in range(40)
    ]
    assert leaks.growth(uses) == leaks.Use(memory_mib=0, files=10, threads=0)


def test_the_small_limits_exist_and_are_lower(module: Callable[[str], ModuleType]) -> None:
    for name, small in module("failures.leaks").SMALL_LIMITS.items():
        assert small < getattr(limits, name), name
