"""Imports beside locks (S51), under faults. The long runs of whole nodes have them among all other features."""

from __future__ import annotations

import pytest

from simulators.nodes.plan import Plan
from simulators.nodes.sim import run
from simulators.nodes.workloads.imports import ImportOutcome


@pytest.mark.slow
@pytest.mark.nightly_but(2)
@pytest.mark.parametrize("seed", range(4))
def test_an_import_leaves_all_its_keys_or_none(seed: int) -> None:
    plan = Plan.plain(seed)
    plan.features = ("imports",)
    plan.seconds = 5.0
    plan.workers = 1
    plan.compacts = True
    report = run(seed, plan=plan)
    assert report.found == []
    assert report.happened[ImportOutcome.COMMITTED]
