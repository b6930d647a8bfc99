"""S1: with `--auto-rejoin`, lost disks lose no write and begin no second cluster. The model and the simulator agree."""

from __future__ import annotations

import pytest

from simulators.disks.lost.steps import Losses
from simulators.disks.member import Fault
from simulators.disks.search import search
from simulators.nodes.lost_disks import LOSS_SCENARIOS, LOSSES
from simulators.nodes.plan import Plan
from simulators.nodes.scenarios.safety import play
from simulators.nodes.sim import run, run_losses


@pytest.mark.slow
@pytest.mark.parametrize("name", LOSS_SCENARIOS)
def test_scenario(name: str) -> None:
    scenario, size = LOSS_SCENARIOS[name]
    play(scenario, size=size, auto_rejoin=True)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.sim) for seed in range(3000, 3020))])
def test_members_rejoin_under_load(seed: int) -> None:
    report = run_losses(seed)
    assert report.found == []
    assert report.happened["members replaced after a lost disk"] or seed % 3, "every third seed has no other fault"


@pytest.mark.slow
@pytest.mark.nightly
def test_a_member_rejoins_among_older_releases() -> None:
    plan = Plan.plain(20)
    plan.features = ("releases",)
    plan.faults = tuple(LOSSES)
    plan.size = 3
    plan.workers = 2
    plan.watchers = 1
    plan.holders = 0
    plan.leavers = 0
    report = run(plan.seed, plan=plan)
    assert report.found == []
    assert report.happened["members replaced after a lost disk"]
    assert report.happened["entries that an older release applied"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "bounds", [Losses(1, (0,), is_founded=False, late_answers=1), Losses(0, (0, 1, 2), returns=True)]
)
def test_the_model_finds_nothing_in_the_protocol(bounds: Losses) -> None:
    result = search(bounds)
    assert not result.failure, result.way
    assert result.states > 100


@pytest.mark.slow
def test_the_model_finds_a_leader_that_believes_a_late_answer() -> None:
    result = search(Losses(1, (0,), is_founded=False, late_answers=1), Fault.STALE_EVIDENCE)
    assert "by a disk that was lost before" in result.failure
