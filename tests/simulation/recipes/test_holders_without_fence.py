"""Real clients write under their locks on simulated nodes, and pass no fence."""

from __future__ import annotations

import pytest

import coord
from coord.testing import Cluster
from simulators.nodes.scenarios.safety import play
from simulators.programs.fence_scenarios import SCENARIOS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", SCENARIOS)
def test_each_scripted_scenario_passes(name: str) -> None:
    play(SCENARIOS[name], founds_newest=True)


def test_a_transaction_fits_a_limit_that_the_operator_has_lowered() -> None:
    async def scenario(cluster: Cluster) -> None:
        when = [coord.version(f"absent/{number}") == 0 for number in range(10)]
        async with cluster.client() as client, client.lock("a"):
            assert (await client.txn(when=when, then=[coord.op.put("k", b"")])).succeeded

    play(scenario, size=1, max_txn_ops=10)
