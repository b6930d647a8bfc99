"""Histories, diffs, reverts and the times of revisions under faults."""

from __future__ import annotations

import pytest

from simulators.nodes.past import REVERTED
from simulators.nodes.plan import Plan
from simulators.nodes.sim import run


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "other"), [(1, "slices"), (2, "restore")])
def test_the_past_is_that_of_the_model(seed: int, other: str) -> None:
    plan = Plan.plain(seed)
    plan.features, plan.size, plan.seconds, plan.workers, plan.compacts = ("past", other), 3, 5.0, 1, True
    report = run(seed, plan=plan)
    assert report.found == []
    assert report.happened[REVERTED]
