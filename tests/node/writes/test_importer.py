"""The cluster finishes a committed import by itself, whoever dies."""

from __future__ import annotations

import pytest

from coord.errors import FailedPrecondition
from coord.protocol.features import NEWEST
from coord.protocol.ops import Op
from tests.node.cluster_rig import NAMES, Trial, play_three, until

PARTS = 40


@pytest.mark.parametrize("killed", ["leader", "all"])
def test_it_resumes_after_a_power_loss(killed: str) -> None:
    async def story(trial: Trial) -> None:
        leader = await trial.leader()
        await until(lambda: all(node.machine.version == NEWEST for node in trial.nodes.values()))
        client, machine = trial.client(leader), trial.nodes[leader].machine
        lease, _ = await client.write(Op.LEASE_GRANT, [5])
        for number in range(PARTS):
            await client.write(Op.IMPORT_PART, [lease, number, [[b"k%d" % number, b"v", 0]], []])
        await client.write(Op.IMPORT_COMMIT, [lease, PARTS])
        await until(lambda: machine.key_count >= 3, each_s=0.0005)
        assert machine.key_count < PARTS
        names = (leader,) if killed == "leader" else NAMES
        for name in names:
            await trial.kill(name)
        await trial.start(*names)
        await until(lambda: all(node.machine.key_count == PARTS for node in trial.nodes.values()), 30)
        await trial.agree()
        for node in trial.nodes.values():
            assert (node.machine.revision, node.machine.imports.is_empty) == (1 + PARTS, True)

    play_three(story, options={"founds_newest": True})


def test_it_needs_the_upgrade_to_be_finished() -> None:
    async def story(trial: Trial) -> None:
        client = trial.client(await trial.leader())
        with pytest.raises(FailedPrecondition, match="coord upgrade finish"):
            await client.write(Op.IMPORT_PART, [1, 0, [], []])

    play_three(story)
