"""S1: a member whose disk was rolled back to an older copy is detected, does not count, and recovers by itself."""

from __future__ import annotations

import pytest
import trio

from coord.errors import DataDirError
from coord.protocol.ops import Method
from coord.testing.cluster import leaves
from tests.node.cluster_rig import Trial, play_three, until


async def roll_back(trial: Trial, *names: str) -> None:
    """Let members acknowledge writes, then roll their disks back to the state before these writes."""
    copies = {name: trial.hosts[name].image() for name in names}
    witness = next(name for name in trial.nodes if name not in names)
    for number in range(5):
        await trial.client(witness).put(b"acknowledged/%d" % number, b"yes")
    await trio.sleep(0.5)
    for name, copy in copies.items():
        await trial.kill(name)
        trial.hosts[name].roll_back(copy)


def test_a_rolled_back_member_rejoins_by_itself() -> None:
    async def story(trial: Trial) -> None:
        await trial.leader()
        await trio.sleep(1)
        await roll_back(trial, "n3")
        await trial.start("n3")
        node = trial.nodes["n3"]
        await until(lambda: bool(node.env.directory.history.former) and not node.rejoin.is_rejoining)
        await until(lambda: not node.publication.is_blank)
        await trial.kill("n1")
        await trial.leader()
        await trial.client("n3").put(b"a", b"1")
        assert await trial.client("n3").get(b"acknowledged/4") == b"yes"

    play_three(story)


def test_several_refusals_at_once_make_one_new_incarnation() -> None:
    """Otherwise the others would know one incarnation while the member already uses the next."""

    async def story(trial: Trial) -> None:
        await trial.leader()
        rejoin = trial.nodes["n3"].rejoin
        about = rejoin.incarnation
        for _ in range(2):
            rejoin.on_own_rollback("told by each of the others", about)
        assert rejoin.directory.history.former == (about,)

    play_three(story)


def test_a_cluster_with_most_disks_rolled_back_continues_with_what_is_left() -> None:
    """This happens when all machines are restored. If all these members were rejected, no quorum could form again."""

    async def story(trial: Trial) -> None:
        await trial.leader()
        await roll_back(trial, "n1", "n2")
        await trial.kill("n3")
        await trial.start("n1", "n2", "n3")
        await trial.leader(within_s=30.0)
        await trial.agree()
        assert await trial.client("n1").get(b"acknowledged/0") == b"yes"

    play_three(story)


def test_a_restarted_member_that_waits_for_a_dead_one_misses_no_leader() -> None:
    async def story(trial: Trial) -> None:
        await trial.leader()
        await trial.kill("n3")
        await trial.kill("n2")
        await trial.start("n2")
        await trio.sleep(0.9)
        assert not trial.nodes["n2"].raft.leader_id
        await trio.sleep(1.0)
        assert trial.nodes["n2"].raft.leader_id
        assert not trial.hosts["n2"].log.of("cluster.leader.missing")

    play_three(story)


def test_a_rolled_back_member_of_two_still_counts() -> None:
    async def story(trial: Trial) -> None:
        await trial.leader()
        [row] = [row for row in trial.nodes["n1"].machine.members.values() if row.name == "n3"]
        await trial.client("n1").request(Method.MEMBER_REMOVE, [[row.id]])
        await trial.kill("n3")
        await roll_back(trial, "n2")
        await trial.start("n2")
        await trial.leader(within_s=30.0)
        await trial.agree()
        assert await trial.client("n2").get(b"acknowledged/4") == b"yes"

    play_three(story)


def test_a_member_stops_if_only_it_has_what_the_others_lost() -> None:
    """No guarantee covers this loss, but it must be noticed: the member would give other answers than the rest."""

    async def story(trial: Trial) -> None:
        await trial.leader()
        await trial.kill("n1")
        await trial.leader()
        await roll_back(trial, "n3")
        await trial.kill("n2")
        await trial.start("n1", "n3")
        await trial.client(await trial.leader(within_s=30.0)).put(b"a", b"1")
        await trial.start("n2")
        await trio.sleep(30)

    with pytest.raises(BaseExceptionGroup) as caught:
        play_three(story)
    [error] = leaves(caught.value)
    assert isinstance(error, DataDirError)
    assert "the others went on without it" in str(error)
    assert "Keep a copy of its --data-dir" in str(error)


def test_a_hello_that_is_overtaken_by_acknowledgements_is_no_sign_of_a_lost_disk() -> None:
    """The hello tells where the log ended when it was sent. Meanwhile its sender has taken more from the leader."""

    async def story(trial: Trial) -> None:
        leader = await trial.leader()
        slow, receiver = trial.followers()
        trial.network.reset(slow, receiver)
        trial.network.slow(slow, receiver, 0.15)
        before = trial.nodes[slow].rejoin.incarnation
        for number in range(100):
            await trial.client(leader).put(b"k", b"%d" % number)
            trial.nodes[receiver].rejoin.on_knowledge(
                trial.nodes[leader].member_id, trial.nodes[leader].rejoin.knowledge()
            )
            await trio.sleep(0.02)
        await until(lambda: trial.nodes[slow].peers.is_linked(trial.nodes[receiver].member_id))
        assert not trial.hosts[slow].log.of("node.past.lost")
        assert trial.nodes[slow].rejoin.incarnation == before
        assert not trial.nodes[receiver].rejoin.blank()

    play_three(story)
