"""Puts into a queue with `when` and `then`, or with ids, and removals, on simulated clusters under faults."""

from __future__ import annotations

from collections import Counter

import pytest

from simulators.programs.producer_sim import COVERAGE_SEEDS, MUST_HAPPEN, run, short_plan
from tests.long_runs import long_run

MORE = long_run(range(1000, 1000 + COVERAGE_SEEDS))


@pytest.mark.slow
def test_an_item_and_its_transaction_stay_together_when_answers_are_lost():
    report = run(0, plan=short_plan(0))
    assert report.found == []
    assert all(report.happened[name] for name in ("puts", "false conditions", "lost fences", "removals")), (
        report.happened
    )


@pytest.mark.sim
@pytest.mark.parametrize("seed", MORE)
def test_more_seeds(reports, seed):
    assert reports.of_long_run(run, seed).found == []


@pytest.mark.sim
def test_the_long_run_covers_all_events(reports):
    happened = sum((report.happened for report in reports.of_all(run, MORE)), Counter())
    assert all(happened[name] for name in MUST_HAPPEN) or len(MORE) < COVERAGE_SEEDS, happened
