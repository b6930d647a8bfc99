"""Supervisors whose runs outlast their sessions, on simulated clusters."""

from __future__ import annotations

from collections import Counter

import pytest

from simulators.programs.supervisor_sim import COVERAGE_SEEDS, MUST_HAPPEN, run
from tests.long_runs import long_run

MORE = long_run(range(1000, 1000 + COVERAGE_SEEDS))


@pytest.mark.slow
def test_nothing_is_recorded_across_a_restore():
    """Odd seeds restore. Any change of the client changes which of them have such a run."""
    for seed in range(3, 41, 2):
        report = run(seed)
        assert report.found == []
        if report.happened["complete across a restore"]:
            return
    pytest.fail("no run was complete across a restore")


@pytest.mark.sim
@pytest.mark.parametrize("seed", MORE)
def test_more_seeds(reports, seed):
    assert reports.of_long_run(run, seed).found == []


@pytest.mark.sim
def test_the_long_run_covers_all_events(reports):
    happened = sum((report.happened for report in reports.of_all(run, MORE)), Counter())
    assert all(happened[name] for name in MUST_HAPPEN) or len(MORE) < COVERAGE_SEEDS, happened
