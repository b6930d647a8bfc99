"""How members join and leave a cluster (S1): founding, late, wiped, added and removed members."""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from coord.errors import DataDirError
from coord.node.eligibility.publication import Publication
from coord.node.startup.bootstrap import found_or_join
from coord.observe.events import CONDITIONS
from coord.protocol.ops import Method
from coord.protocol.peer.hello import Welcome
from coord.store.data_directory import JoinMode
from coord.store.peer_history import PeerHistory
from coord.testing.memory_links import MemoryLink
from coord.testing.sim.node import SimHost, peer_url
from coord.types import Role
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster, until
from tests.node.fake_context import fake_context
from tests.node.peer_rig import TIMEOUTS, member_row
from tests.raft.rig import Rig as RaftRig
from tests.raft.rig import voters


async def bootstrap(host: SimHost) -> None:
    """Run the steps of a start that come before the node is built."""
    host.open_directory()
    flags = host.settings.flags
    network = host._network()
    await found_or_join(host.directory, flags, network, host.log, random.Random(1), trio.current_time, TIMEOUTS)


def test_members_bootstrap_a_new_cluster_from_their_flags() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        assert {host.directory.identity.join_mode for host in cluster.hosts.values()} == {JoinMode.BOOTSTRAPPED}

    play_on_cluster(scenario)


def test_wiped_member_is_refused_with_the_remedy() -> None:
    """S1: with the same flags it gets the same id, and could vote twice."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await until(lambda: all(row.incarnation for row in cluster.nodes["n1"].machine.members.values()))
        await cluster.kill("n3")
        cluster.hosts["n3"].wipe()
        with pytest.raises(DataDirError, match=r"coord member remove .* add it again"):
            await bootstrap(cluster.hosts["n3"])
        assert cluster.hosts["n3"].directory.identity.join_mode is JoinMode.UNDECIDED

    play_on_cluster(scenario)


def test_member_with_other_flags_is_refused() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        host = cluster.add_host("n3", ("n1", "n3"))
        with pytest.raises(DataDirError, match="--initial-cluster"):
            await bootstrap(host)

    play_on_cluster(scenario, start=("n1", "n2"))


def test_a_member_with_other_flags_does_not_block_the_bootstrap_of_the_rest() -> None:
    """It starts first, and rejects the other two, whose flags agree. They still form their cluster."""

    async def scenario(cluster: ClusterRig) -> None:
        cluster.add_host("n3", ("n1", "n3"))
        await cluster.start("n3")
        for name in ("n1", "n2"):
            await cluster.start(name)
        await cluster.client(await cluster.leader(but="n3")).put(b"a", b"1")
        refused = cluster.hosts["n1"].log.of("peer.link.refused")
        assert {line["code"] for line in refused} <= {"flags-differ", "other-flags"}
        assert {line["name"] for line in refused} == {"n3"}

    play_on_cluster(scenario, start=())


def test_initial_member_that_starts_late_joins_blank_and_is_published() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        late = cluster.hosts["n3"].settings.flags.member_id
        assert cluster.nodes[leader].raft.configuration.blank == {late}
        await cluster.client(leader).put(b"a", b"1")
        await cluster.start("n3")
        assert cluster.hosts["n3"].directory.identity.join_mode is JoinMode.JOINED
        await until(lambda: not cluster.nodes[leader].raft.configuration.blank)
        await cluster.agree()
        assert await cluster.client("n3").get(b"a") == b"1"
        await cluster.kill("n1")
        await cluster.kill("n2")
        await cluster.start("n1")
        await cluster.leader()
        await cluster.client("n3").put(b"b", b"1")

    play_on_cluster(scenario, start=("n1", "n2"))


def test_blank_member_learns_of_its_publication_though_the_leader_died_first() -> None:
    """S1: the second member now needs the third one's vote, but only a leader can tell the third that it may vote."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        other = cluster.followers()[0]
        late = cluster.hosts["n3"].settings.flags.member_id
        peers = cluster.nodes[leader].peers
        await cluster.client(leader).put(b"a", b"1")

        def keep_back(link: MemoryLink, message: bytes) -> None:
            # The leader's link may be up before the link of the third member. Nothing may arrive on it.
            if link is peers._replicators[late].link:
                link.is_held = True

        cluster.network.on_send = keep_back
        cluster.nursery.start_soon(cluster.start, "n3")
        with trio.fail_after(20):
            while True:
                if late in peers._inbound:
                    break
                await trio.sleep(0.0001)
        cluster.network.cut(leader, "n3")
        await until(lambda: not cluster.nodes[other].raft.configuration.blank)
        third = cluster.nodes["n3"]
        assert not third.machine.cluster_id
        assert third.raft.configuration.blank == {late}
        cluster.network.reset(leader, "n3")
        await cluster.kill(leader)
        cluster.network.heal()
        assert await cluster.leader() == other
        assert await cluster.client("n3").get(b"a") == b"1"
        await cluster.client("n3").put(b"b", b"1")

    play_on_cluster(scenario, start=("n1", "n2"))


def context_with_former(raft: Any, *former: int) -> Any:
    context = fake_context(raft=raft)
    context.env.directory = SimpleNamespace(history=PeerHistory(former=former))
    return context


def test_a_rolled_back_member_has_joined_only_if_one_of_its_own_incarnations_was_published() -> None:
    raft = RaftRig.make(voters(1, 2, 3, blank=[1])).raft
    notified: list[bool] = []
    publication = Publication(context_with_former(raft, 76), 77, None, lambda: notified.append(True))
    for incarnation, has_joined in ((0, False), (78, False), (76, True), (76, True)):
        rows = (member_row(1, incarnation), member_row(2, 76))
        publication.on_welcome(Welcome(1, 2, 1, rows, 5, 1, 1, 0))
        assert publication.has_joined is bool(notified) is has_joined
    assert len(notified) == 1
    assert not publication.is_known


def test_another_incarnation_than_the_published_one_stays_blank() -> None:
    """S1: otherwise it would vote, although another directory of the same member may have voted too."""
    raft = RaftRig.make(voters(1, 2, 3, blank=[1])).raft
    notified: list[bool] = []
    publication = Publication(context_with_former(raft), 77, None, lambda: notified.append(True))
    for incarnation, is_taken in ((0, False), (78, False), (77, True), (77, True)):
        rows = (member_row(1, incarnation), member_row(2, 77))
        publication.on_welcome(Welcome(1, 2, 1, rows, 5, 1, 1, 0))
        assert publication.is_known is bool(notified) is is_taken
    assert len(notified) == 1


@pytest.mark.slow
def test_blank_member_counts_in_no_quorum() -> None:
    """S1: one of three members starts late, after another has died. It must not vote in the dead one's place."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        other = cluster.followers()[0]
        await cluster.kill(other)
        await trio.sleep(3)
        assert cluster.nodes[leader].raft.role is not Role.LEADER
        await cluster.start("n3")
        await trio.sleep(10)
        assert not cluster.nodes["n3"].machine.cluster_id
        assert all(node.raft.role is not Role.LEADER for node in cluster.nodes.values())
        await cluster.start(other)
        await cluster.leader()
        await cluster.agree()

    play_on_cluster(scenario, start=("n1", "n2"))


@pytest.mark.slow
def test_a_member_that_waits_says_so_again_before_the_log_ends_the_condition() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        cluster.add_host("n4", (*NAMES, "n4"), is_existing=True)
        cluster.nursery.start_soon(cluster.start, "n4")
        await trio.sleep(CONDITIONS["node.arrival.waiting"].quiet_s - 10)
        assert len(cluster.hosts["n4"].log.of("node.arrival.waiting")) == 2

    play_on_cluster(scenario)


@pytest.mark.slow
def test_added_member_is_assigned_its_id_and_becomes_a_voter() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        for number in range(30):
            await cluster.client(leader).put(b"%d" % number, b"v")
        cluster.add_host("n4", (*NAMES, "n4"), is_existing=True)
        cluster.nursery.start_soon(cluster.start, "n4")
        await trio.sleep(5)
        assert "n4" not in cluster.nodes
        assert "member add" in str(cluster.hosts["n4"].log.of("node.arrival.waiting")[0]["reasons"])
        member, _ = await cluster.client(leader).request(Method.MEMBER_ADD, [[peer_url("n4")]])
        await until(lambda: "n4" in cluster.nodes)
        assert cluster.nodes["n4"].member_id == member[0]
        await until(lambda: member[0] in cluster.nodes[leader].raft.configuration.voters)
        await cluster.agree()
        assert await cluster.client("n4").get(b"29") == b"v"
        await cluster.kill("n4")
        await cluster.start("n4")
        await cluster.client("n4").put(b"a", b"1")
        await cluster.agree()

    play_on_cluster(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [True, False])
def test_removed_member_ends_and_stays_out(is_leader: bool) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        gone = leader if is_leader else cluster.followers()[0]
        client = cluster.client(next(name for name in NAMES if name != gone))
        node = cluster.nodes[gone]
        await client.request(Method.MEMBER_REMOVE, [[node.member_id]])
        with trio.fail_after(5):
            await node.removed.wait()
        await node.stop()
        await cluster.kill(gone)
        await cluster.leader()
        await client.put(b"a", b"1")
        await cluster.agree()
        again = cluster.hosts[gone]
        cluster.nursery.start_soon(cluster.start, gone)
        await until(lambda: len(again.log.of("node.membership.ended")) == 2)
        await trio.sleep(5)
        assert len({other.raft_term for name, other in cluster.nodes.items() if name != gone}) == 1
        await client.put(b"b", b"1")

    play_on_cluster(scenario)


def test_dead_member_is_replaced() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await cluster.kill("n3")
        leader = await cluster.leader()
        client = cluster.client(leader)
        gone = cluster.hosts["n3"].settings.flags.member_id
        await client.request(Method.MEMBER_REMOVE, [[gone]])
        await client.request(Method.MEMBER_ADD, [[peer_url("n3")]])
        host = cluster.add_host("n3", is_existing=True)
        await cluster.start("n3")
        await until(lambda: len(cluster.nodes[leader].raft.configuration.voters) == 3)
        assert host.directory.identity.member != gone
        # Two voters need each other. The third one counts when the others know of it.
        await cluster.agree()
        await cluster.kill(leader)
        await cluster.leader()
        await cluster.client("n3").put(b"a", b"1")

    play_on_cluster(scenario)
