"""S57: clients notice that the disks of all members have gone back, and take nothing else for that."""

import logging

import pytest
import trio

from coord.protocol.ops import Method
from coord.testing.sim.node import SimClient
from simulators.nodes.scenarios.safety import play
from simulators.programs.rollback_scenarios import SCENARIOS
from tests.long_runs import nightly


@pytest.mark.slow
@pytest.mark.nightly_but(3)
@pytest.mark.parametrize("seed", [0, 1, 2, *nightly(*range(3, 20))])
@pytest.mark.parametrize("name", SCENARIOS)
def test_a_scenario(name, seed, caplog):
    play(SCENARIOS[name], seed, size=3 if seed % 3 else 1, founds_newest=True)
    warnings = [
        one for one in caplog.records if one.levelno == logging.WARNING and "this client has seen" in one.message
    ]
    assert len(warnings) == ("notices" in name)


def test_a_report_changes_nothing_and_is_told_as_the_word_of_a_client():
    async def scenario(cluster):
        node = cluster.node(await cluster.leader())
        await trio.sleep(1)
        before = node.machine.applied_index
        client = SimClient(node)
        await client.request(Method.REVISION_SEEN, [274, 66])
        await trio.sleep(1)
        assert node.machine.applied_index == before
        ((kind, _, _, _, summary, advice, _),) = (await client.request(Method.INCIDENTS, []))[0]
        assert kind == "rollback_reported"
        report = "reports that it had seen revision 274, but later found the cluster at revision 66."
        assert f"{report} This is an unverified client report" in summary
        assert "Check whether the cluster has gone back" in advice
        assert "coord " not in summary + advice

    play(scenario, size=1, founds_newest=True)
