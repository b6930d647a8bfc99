"""With `auto-compaction-before-quota`, history never fills a store, and no more of it goes than is needed."""

from __future__ import annotations

import pytest
import trio

from coord.errors import ResourceExhausted
from coord.limits import KIB, MIB
from coord.node.node import Node
from coord.testing.sim.node import SimClient, SimHost, SimSettings
from tests.node.cluster_rig import ClusterRig, play_on_cluster
from tests.node.conftest import play

ON = {"quota_bytes": MIB, "compacts_before_quota": True}
VALUE = bytes(10 * KIB)
"""A hundredth of the quota."""


async def overwrite(node: Node, count: int, pause_s: float = 0.01) -> list[int]:
    """Return how many revisions of history there were after each put."""
    client = SimClient(node)
    kept = []
    for _ in range(count):
        await client.put(b"key", VALUE)
        await trio.sleep(pause_s)
        kept.append(node.revision - node.machine.compact_revision)
    return kept


def test_by_default_history_is_kept() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        with pytest.raises(ResourceExhausted):
            await overwrite(node, 120)

    play(scenario, SimHost(1, SimSettings(options={"quota_bytes": MIB})))


@pytest.mark.slow
@pytest.mark.parametrize("small_keys", [0, 300])
def test_only_the_oldest_history_goes_and_no_write_is_refused(small_keys: int) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        for number in range(small_keys):
            await SimClient(node).put(b"%d" % number, b"")
        await overwrite(node, 65)
        assert node.machine.compact_revision <= 0
        assert min(await overwrite(node, 200)) > 40

    play(scenario, SimHost(1, SimSettings(options=ON)))


def test_a_store_that_is_nearly_full_of_current_keys_keeps_some_history_and_comes_to_rest() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        for number in range(79):
            await SimClient(node).put(b"%d" % number, VALUE)
        assert max((await overwrite(node, 40, 0.3))[20:]) > 6
        await trio.sleep(3)
        last = node.raft.log.last_index
        await trio.sleep(10)
        assert node.raft.log.last_index == last

    play(scenario, SimHost(1, SimSettings(options=ON)))


@pytest.mark.slow
def test_the_fullest_member_counts() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = cluster.nodes[await cluster.leader()]
        leader.quota.quota_bytes = 100 * MIB
        assert min((await overwrite(leader, 150, 0.15))[70:]) > 40

    play_on_cluster(scenario, options=ON)
