"""Histories, diffs, reverts and the times of revisions under faults."""

from __future__ import annotations

import pytest

from simulators.nodes.plan import Plan
from simulators.nodes.sim import run
from simulators.nodes.workloads.authors import CHECKED
from simulators.nodes.workloads.past import REVERTED


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "other"), [(1, "slices"), (2, "restore")])
def test_the_past_is_that_of_the_model(seed: int, other: str) -> None:
    plan = Plan.plain(seed)
    plan.features = ("past", other)
    plan.size = 3
    plan.seconds = 5.0
    plan.workers = 1
    plan.compacts = True
    report = run(seed, plan=plan)
    assert report.found == []
    assert report.happened[REVERTED]
    assert report.happened[CHECKED]
