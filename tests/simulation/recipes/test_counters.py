"""Counters and `put_if_absent` of real clients on simulated clusters, under faults."""

from __future__ import annotations

from collections import Counter

import pytest

from simulators.programs.counter_sim import COVERAGE_SEEDS, MUST_HAPPEN, run, short_plan
from simulators.programs.exactly_once_sim import Report
from tests.long_runs import long_run
from tests.simulation.conftest import Reports

SEEDS = range(3)
MORE = long_run(range(1000, 1000 + COVERAGE_SEEDS))


def played(seed: int) -> Report:
    return run(seed, plan=short_plan(seed))


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_numbers_are_distinct_and_each_key_has_one_creator(reports: Reports, seed: int) -> None:
    assert reports.of(played, seed).found == []


@pytest.mark.slow
def test_the_seeds_cover_all_events(reports: Reports) -> None:
    happened = sum((report.happened for report in reports.of_all(played, SEEDS)), Counter())
    assert [name for name in MUST_HAPPEN if not happened[name]] == []


@pytest.mark.sim
@pytest.mark.parametrize("seed", MORE)
def test_more_seeds(reports: Reports, seed: int) -> None:
    assert reports.of_long_run(run, seed).found == []
