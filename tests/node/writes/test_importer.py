"""The cluster finishes a committed import by itself, whoever dies."""

from __future__ import annotations

import pytest

from coord.errors import FailedPrecondition
from coord.protocol.features import NEWEST
from coord.protocol.ops import Op
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster, until

PARTS = 40


@pytest.mark.slow
@pytest.mark.parametrize("killed", ["leader", "all"])
def test_an_import_resumes_after_a_power_loss(killed: str) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        await until(lambda: all(node.machine.version == NEWEST for node in cluster.nodes.values()))
        client = cluster.client(leader)
        machine = cluster.nodes[leader].machine
        lease, _ = await client.write(Op.LEASE_GRANT, [5])
        for number in range(PARTS):
            await client.write(Op.IMPORT_PART, [lease, number, [[b"k%d" % number, b"v", 0]], []])
        await client.write(Op.IMPORT_COMMIT, [lease, PARTS])
        await until(lambda: machine.key_count >= 3, each_s=0.0005)
        assert machine.key_count < PARTS
        names = (leader,) if killed == "leader" else NAMES
        for name in names:
            await cluster.kill(name)
        await cluster.start(*names)
        await until(lambda: all(node.machine.key_count == PARTS for node in cluster.nodes.values()), 30)
        await cluster.agree()
        for node in cluster.nodes.values():
            assert (node.machine.revision, node.machine.imports.is_empty) == (1 + PARTS, True)

    play_on_cluster(scenario, options={"founds_newest": True})


def test_an_import_needs_a_finished_upgrade() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        client = cluster.client(await cluster.leader())
        with pytest.raises(FailedPrecondition, match="coord upgrade finish"):
            await client.write(Op.IMPORT_PART, [1, 0, [], []])

    play_on_cluster(scenario)
