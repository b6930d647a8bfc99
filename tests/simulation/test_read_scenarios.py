"""The scenarios for renewals (S22) and readiness (S41) hold, and find the bugs that are planted for them."""

from __future__ import annotations

import pytest

from coord.protocol.ops import Op
from coord.testing.cluster import Cluster
from simulators.mutants.hunt import Mutant, run_in_subprocess
from simulators.mutants.reads import MUTANTS
from simulators.nodes.scenarios.reads import READ_SCENARIOS
from simulators.nodes.scenarios.safety import play


@pytest.mark.slow
@pytest.mark.nightly_but(4)
@pytest.mark.parametrize("seed", [0, 1, 2])
@pytest.mark.parametrize("name", READ_SCENARIOS)
def test_each_scripted_scenario_passes(name: str, seed: int) -> None:
    play(READ_SCENARIOS[name], seed)


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found(mutant: Mutant) -> None:
    assert "AssertionError" in run_in_subprocess("simulators.mutants.reads", mutant).failure


def test_stalls_that_follow_each_other_closely_do_not_count_as_one() -> None:
    """S22: the member runs for less than a heartbeat each time. The lease has its TTL twice, and one stall."""

    async def scenario(cluster: Cluster) -> None:
        name = await cluster.leader()
        await cluster.connection(name).write(0, 0, [0, int(Op.LEASE_GRANT), None, [5, 7]], 5.0)
        node = cluster.node(name)
        for _ in range(11):
            cluster.pause(name)
            await cluster.advance(0.9)
            cluster.resume(name)
            await cluster.advance(0.01)
        assert node.machine.lease_ttl(7)
        assert node.leases.remaining_s(7) == 0

    play(scenario, size=1)
