"""S1: a member whose disk was rolled back to an older copy is detected, does not count, and recovers by itself."""

from __future__ import annotations

import pytest
import trio

from coord.errors import DataDirError
from coord.limits import PEER_LINKS_MAX
from coord.protocol.entries import Member
from coord.protocol.ops import Method
from coord.testing.cluster import leaves
from tests.node.cluster_rig import ClusterRig, play_on_cluster, until


async def roll_back(cluster: ClusterRig, *names: str) -> None:
    """Let members acknowledge writes, then roll their disks back to the state before these writes."""
    copies = {name: cluster.hosts[name].image() for name in names}
    witness = next(name for name in cluster.nodes if name not in names)
    for number in range(5):
        await cluster.client(witness).put(b"acknowledged/%d" % number, b"yes")
    await trio.sleep(0.5)
    for name, copy in copies.items():
        await cluster.kill(name)
        cluster.hosts[name].roll_back(copy)


@pytest.mark.slow
def test_a_rolled_back_member_rejoins_by_itself() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await trio.sleep(1)
        await roll_back(cluster, "n3")
        await cluster.start("n3")
        node = cluster.nodes["n3"]
        await until(lambda: bool(node.env.directory.history.former) and not node.rejoin.is_rejoining)
        await until(lambda: not node.publication.is_blank)
        await cluster.kill("n1")
        await cluster.leader()
        await cluster.client("n3").put(b"a", b"1")
        assert await cluster.client("n3").get(b"acknowledged/4") == b"yes"

    play_on_cluster(scenario)


def test_several_refusals_at_once_make_one_new_incarnation() -> None:
    """Otherwise the others would know one incarnation while the member already uses the next."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        rejoin = cluster.nodes["n3"].rejoin
        about = rejoin.incarnation
        for _ in range(2):
            rejoin.on_own_rollback("told by each of the others", about)
        assert rejoin.env.directory.history.former == (about,)

    play_on_cluster(scenario)


def test_a_cluster_with_most_disks_rolled_back_continues_with_what_is_left() -> None:
    """This happens when all machines are restored. If all these members were rejected, no quorum could form again."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await roll_back(cluster, "n1", "n2")
        await cluster.kill("n3")
        await cluster.start("n1", "n2", "n3")
        await cluster.leader(within_s=30.0)
        await cluster.agree()
        assert await cluster.client("n1").get(b"acknowledged/0") == b"yes"

    play_on_cluster(scenario)


def test_a_restarted_member_that_waits_for_a_dead_one_logs_no_missing_leader() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await cluster.kill("n3")
        await cluster.kill("n2")
        await cluster.start("n2")
        await trio.sleep(0.9)
        assert not cluster.nodes["n2"].raft.leader_id
        await trio.sleep(1.0)
        assert cluster.nodes["n2"].raft.leader_id
        assert not cluster.hosts["n2"].log.of("cluster.leader.missing")

    play_on_cluster(scenario)


@pytest.mark.slow
def test_a_rolled_back_member_of_two_still_counts() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        [row] = [row for row in cluster.nodes["n1"].machine.members.values() if row.name == "n3"]
        await cluster.client("n1").request(Method.MEMBER_REMOVE, [[row.id]])
        await cluster.kill("n3")
        await roll_back(cluster, "n2")
        await cluster.start("n2")
        await cluster.leader(within_s=30.0)
        await cluster.agree()
        assert await cluster.client("n2").get(b"acknowledged/4") == b"yes"

    play_on_cluster(scenario)


@pytest.mark.slow
def test_a_member_stops_if_only_it_has_what_the_others_lost() -> None:
    """No guarantee covers this loss, but it must be noticed: the member would give other answers than the rest."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await cluster.kill("n1")
        await cluster.leader()
        await roll_back(cluster, "n3")
        await cluster.kill("n2")
        await cluster.start("n1", "n3")
        await cluster.client(await cluster.leader(within_s=30.0)).put(b"a", b"1")
        await cluster.start("n2")
        await trio.sleep(30)

    with pytest.raises(BaseExceptionGroup) as caught:
        play_on_cluster(scenario)
    [error] = leaves(caught.value)
    assert isinstance(error, DataDirError)
    assert "the other members continued without that entry" in str(error)
    assert "Keep a copy of the --data-dir of member" in str(error)


@pytest.mark.slow
def test_a_hello_overtaken_by_acknowledgements_does_not_indicate_a_disk_rollback() -> None:
    """The hello says where the log ended when it was sent. Meanwhile its sender has taken more from the leader."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        slow, receiver = cluster.followers()
        cluster.network.reset(slow, receiver)
        cluster.network.slow(slow, receiver, 0.15)
        before = cluster.nodes[slow].rejoin.incarnation
        for number in range(100):
            await cluster.client(leader).put(b"k", b"%d" % number)
            cluster.nodes[receiver].rejoin.on_evidence(
                cluster.nodes[leader].member_id, cluster.nodes[leader].rejoin.evidence()
            )
            await trio.sleep(0.02)
        await until(lambda: cluster.nodes[slow].peers.is_linked(cluster.nodes[receiver].member_id))
        assert not cluster.hosts[slow].log.of("node.past.lost")
        assert cluster.nodes[slow].rejoin.incarnation == before
        assert not cluster.nodes[receiver].rejoin.blank()

    play_on_cluster(scenario)


def test_a_leader_publishes_a_new_incarnation_that_its_disk_already_knows() -> None:
    """S35: it has accepted the member while all counted, or before it had a cluster, and may have restarted since."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = cluster.nodes[await cluster.leader()]
        node = cluster.nodes[cluster.followers()[0]]
        node.rejoin.on_own_rollback("refused by a member", node.rejoin.incarnation)
        options = node.options
        leader.env.directory.note_peer(node.member_id, options.incarnation, options.boot, options.nonce)
        leader.env.directory.save()
        assert node.rejoin.is_rejoining
        await until(lambda: not node.rejoin.is_rejoining)

    play_on_cluster(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["start the fifth", "stop the rolled-back member"])
def test_three_of_five_wait_while_a_rolled_back_member_has_the_longest_log(remedy: str) -> None:
    """The limit of S35. The three cannot know that its tail was never acknowledged: one of them may be rolled back too.

    And S33 lets it count only when every voter answers. So either remedy is the operator's.
    """

    async def scenario(cluster: ClusterRig) -> None:
        longest = await cluster.leader()
        await trio.sleep(1)
        *three, fifth = cluster.followers()
        for name in (*three, fifth):
            await cluster.kill(name)
        with trio.move_on_after(0.2):
            await cluster.client(longest).put(b"tail", b"yes")
        await cluster.kill(longest)
        copy = cluster.hosts[longest].image()
        # One member sees a later start, and so detects the rollback.
        await cluster.start(longest, three[0])
        await trio.sleep(0.5)
        await cluster.kill(longest)
        cluster.hosts[longest].roll_back(copy)
        await cluster.start(longest, *three[1:])
        await until(lambda: cluster.nodes[longest].rejoin.is_rejoining)
        with pytest.raises(trio.TooSlowError):
            await until(lambda: any(node.raft.leader_id for node in cluster.nodes.values()), 6.0, each_s=0.05)
        if remedy == "start the fifth":
            await cluster.start(fifth)
        else:
            await cluster.kill(longest)
            await cluster.leader()
            await cluster.start(longest)
        await cluster.leader()
        await until(lambda: not cluster.nodes[longest].rejoin.is_rejoining)
        assert await cluster.client(longest).get(b"tail") == (b"yes" if remedy == "start the fifth" else None)

    play_on_cluster(scenario, names=("n1", "n2", "n3", "n4", "n5"))


def test_a_node_dials_a_bounded_number_of_members_that_its_log_does_not_know() -> None:
    """The newest stay, because one of them may be the leader of a member whose disk is older than it."""

    async def scenario(cluster: ClusterRig) -> None:
        node = cluster.nodes["n1"]
        unknown = range(1, PEER_LINKS_MAX + 11)
        for member in unknown:
            node.members.discover(Member(member, f"x{member}", (f"http://x{member}:7380",), ()))
        assert node.peers.traffic().keys() == {*unknown[10:], *node.members.by_id()} - {node.member_id}

    play_on_cluster(scenario)
