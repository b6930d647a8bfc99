"""Whole nodes make progress while a partial fault lasts. `python -m simulators.nodes.sim --degraded` plays more."""

from __future__ import annotations

import pytest

from simulators.checks.progress import PROMISES, READ, ProgressChecker
from simulators.nodes.lasting_faults import LASTING_FAULTS
from simulators.nodes.plan import Plan
from simulators.nodes.sim import run_degraded
from tests.long_runs import long_run, nightly
from tests.simulation.conftest import Reports

SEEDS = 2, *nightly(6, 12, 15, 16)
MORE = range(3000, 3000 + 4 * len(LASTING_FAULTS), 2)


def test_only_the_time_counts_in_which_an_answer_is_due_and_it_adds_up() -> None:
    checker = ProgressChecker(2.0, lambda: 0.0)
    due = iter((True, False, True, True))
    with checker.expect(READ, "a reader", lambda: next(due)):
        for _ in range(3):
            checker.advance(READ.bound)
        assert not checker.found
        checker.advance(0.1)
    assert len(checker.found) == 1
    assert not checker.kept[READ.text]


def test_the_long_run_has_each_fault_with_users_a_restore_and_releases() -> None:
    plans = [plan for plan in map(Plan.degraded, MORE) if {"users", "restore", "releases"} <= set(plan.features)]
    assert {plan.lasting_fault for plan in plans} == LASTING_FAULTS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*SEEDS, *(pytest.param(seed, marks=pytest.mark.sim) for seed in long_run(MORE))])
def test_clients_get_what_they_wait_for(reports: Reports, seed: int) -> None:
    report = reports.of_long_run(run_degraded, seed)
    assert report.found == []
    assert all(report.happened[promise.text] for promise in PROMISES), "a probe has checked nothing"
