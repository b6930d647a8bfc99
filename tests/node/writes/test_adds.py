"""A put with a seventh item is refused below cluster version 7, by the member that takes it and in apply (S15)."""

from __future__ import annotations

import pytest
import trio

from coord.errors import Unimplemented
from coord.protocol.features import ADDS
from coord.protocol.ops import Method, Op
from simulators.nodes.upgrades.versions import propose_old_version, set_old_version
from tests.mvcc.writes.test_adds import TOO_EARLY, add, nested
from tests.node.cluster_rig import ClusterRig, play_on_cluster, until

WRITES = [(Op.PUT, add()), (Op.PUT, [*add()[:6], False]), (Op.TXN, nested(add()))]


async def assert_too_early(call) -> None:
    with pytest.raises(Unimplemented) as raised:
        await call
    assert raised.value.text == TOO_EARLY[1]


def test_an_early_add_never_reaches_the_log() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        client = cluster.client(leader)
        await set_old_version(cluster.nodes[leader], ADDS.since - 1)
        await trio.sleep(0.5)
        index = cluster.nodes[leader].machine.applied_index
        for op, arguments in WRITES:
            await assert_too_early(client.write(op, arguments))
        await assert_too_early(client.request(Method.TXN, nested(add())))
        assert cluster.nodes[leader].machine.applied_index == index
        await client.request(Method.CLUSTER_VERSION, [ADDS.since])
        assert (await client.write(Op.PUT, add()))[5] == b"1"

    play_on_cluster(scenario)


@pytest.mark.parametrize(("op", "arguments"), WRITES)
def test_an_add_that_is_applied_after_a_lowering_is_refused_by_its_proposer_too(op: Op, arguments: list) -> None:
    """The proposer has validated the write at version 7, and usually does not do that again."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        node = cluster.nodes[leader]
        client = cluster.client(leader)
        await client.request(Method.CLUSTER_VERSION, [ADDS.since])
        for follower in cluster.followers():
            cluster.network.slow(leader, follower, 0.05)
        propose_old_version(node, ADDS.since - 1)
        await trio.sleep(0.01)
        assert node.machine.version == ADDS.since
        await assert_too_early(client.write(op, arguments))
        await until(lambda: {one.machine.version for one in cluster.nodes.values()} == {ADDS.since - 1})
        await cluster.agree()
        assert node.machine.revision == 1

    play_on_cluster(scenario)
