"""Members are added, removed and lead in turn while clients write: whole nodes in virtual time (S1, S2, S12)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from coord.errors import ApiError, DataDirError, OutcomeUnknown
from coord.node.effects import configuration
from coord.node.membership.known_members import REMOVED_LINK_GRACE_S
from coord.node.node import Node
from coord.protocol.ops import Method
from coord.protocol.peer.messages import PeerMessage
from coord.testing.sim.node import SimClient, peer_url
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster, until

ADD = Method.MEMBER_ADD
REMOVE = Method.MEMBER_REMOVE
UPDATE = Method.MEMBER_UPDATE
PROMOTE = Method.MEMBER_PROMOTE


@asynccontextmanager
async def writing(cluster: ClusterRig, *names: str) -> AsyncIterator[list[SimClient]]:
    """Write through these members during the block. A write that fails fails the test."""
    clients = [cluster.client(name) for name in names]

    async def write(client: SimClient) -> None:
        for number in range(1_000_000):
            await client.put(b"%s/%d" % (client.node.name.encode(), number % 50), b"v")

    async with trio.open_nursery() as nursery:
        for client in clients:
            nursery.start_soon(write, client)
        yield clients
        nursery.cancel_scope.cancel()


async def grow(cluster: ClusterRig, name: str, *, through: str) -> None:
    """Add a member, start it, and wait until it votes."""
    await cluster.client(through).request(ADD, [[peer_url(name)]], timeout_ms=20_000)
    known = tuple(row.peer_urls[0][7:-5] for row in cluster.nodes[through].machine.members.values())
    cluster.add_host(name, known, is_existing=True)
    await cluster.start(name)
    await until(lambda: voters(cluster.nodes[name]) >= {cluster.nodes[name].member_id}, 30)


def voters(node: Node) -> frozenset[int]:
    return node.raft.configuration.voters


def name_of(cluster: ClusterRig, member: int) -> str:
    return next(name for name, node in cluster.nodes.items() if node.member_id == member)


def events(cluster: ClusterRig, name: str, event: str) -> list[dict[str, Any]]:
    return cluster.hosts[name].log.of(event)


def leaves(group: BaseExceptionGroup[BaseException]) -> Iterator[BaseException]:
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            yield from leaves(error)
        else:
            yield error


@pytest.mark.slow
def test_the_cluster_grows_from_three_to_five_and_shrinks_to_one_under_load() -> None:
    """No write fails, whichever member receives it, and even if the leader is removed."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        async with writing(cluster, "n1") as clients:
            await grow(cluster, "n4", through="n2")
            await grow(cluster, "n5", through="n3")
            # n1 may apply the promotion a moment after the member that was asked.
            await until(lambda: len(voters(cluster.nodes["n1"])) == 5, 1)
            for name in ("n5", "n2"):
                node = cluster.nodes.pop(name)
                await cluster.client("n1").request(REMOVE, [[node.member_id]], timeout_ms=20_000)
                await until(node.removed.is_set, 20)
            both = [cluster.nodes.pop(name).member_id for name in ("n3", "n4")]
            await cluster.client("n1").request(REMOVE, [both], timeout_ms=20_000)
            alone = frozenset({cluster.nodes["n1"].member_id})
            await until(lambda: cluster.nodes["n1"].raft.configuration.all_voters == alone, 20)
            written = len(clients[0].acknowledged)
            await until(lambda: len(clients[0].acknowledged) > written + 20, 20)
        logged = [fields["member"] for fields in events(cluster, "n1", "cluster.member.removed")]
        assert len(logged) == 4

    play_on_cluster(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("through", ["leader", "follower"])
def test_a_leader_is_removed_by_its_successor(through: str) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        gone = cluster.nodes[leader]
        followers = cluster.followers()
        async with writing(cluster, *followers):
            asked = cluster.client(leader if through == "leader" else followers[0])
            answer = await asked.request(REMOVE, [[gone.member_id]], timeout_ms=20_000)
            assert gone.member_id not in {row[0] for row in answer}
            await until(gone.removed.is_set, 20)
        cluster.nodes.pop(leader)
        assert len(voters(cluster.nodes[await cluster.leader()])) == 2

    play_on_cluster(scenario)


@asynccontextmanager
async def removed_by_itself(cluster: ClusterRig) -> AsyncIterator[tuple[Node, Node, list[Any], Callable[[], None]]]:
    """Ask a member to remove itself, and delay the leader's answer until after the entry.

    Yields both nodes, the client's replies, and a function that releases the answer.
    """
    leading = cluster.nodes[await cluster.leader()]
    gone = cluster.nodes.pop(cluster.followers()[0])
    send = leading.peers.send
    held = list[PeerMessage]()
    answers = list[Any]()
    leading.leader_proxy.peers = Mock(wraps=leading.peers, send=held.extend)

    async def ask() -> None:
        try:
            answers.append(await SimClient(gone).request(REMOVE, [[gone.member_id]], timeout_ms=20_000))
        except ApiError as error:
            answers.append(error)

    def let_go() -> None:
        send(held)
        leading.loop.wake()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await until(lambda: gone.removed.is_set() and bool(held))
        yield leading, gone, answers, let_go
        await until(lambda: bool(answers))


def test_a_member_that_removes_itself_does_not_end_before_its_client_has_the_answer() -> None:
    """S14: it learns of its removal from the log entry, which may come before or after the leader's answer."""

    async def scenario(cluster: ClusterRig) -> None:
        async with removed_by_itself(cluster) as (_, gone, answers, let_go), trio.open_nursery() as nursery:
            nursery.start_soon(gone.stop)
            await trio.sleep(gone.options.election_s)
            assert not answers
            let_go()
        assert gone.member_id not in {row[0] for row in answers[0]}

    play_on_cluster(scenario)


def test_a_removed_member_stops_even_if_its_answer_never_comes() -> None:
    """Its client gets an unknown outcome."""

    async def scenario(cluster: ClusterRig) -> None:
        async with removed_by_itself(cluster) as (leading, gone, answers, _):
            leading.members._disconnect_at = float("inf")
            with trio.fail_after(4 * gone.options.election_s):
                await gone.stop()
        assert type(answers[0]) is OutcomeUnknown

    play_on_cluster(scenario)


def test_the_link_to_a_removed_member_stays_up_for_the_grace_period() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        async with removed_by_itself(cluster) as (leading, gone, answers, _):
            was_removed_at = trio.current_time()
            await until(lambda: not leading.peers.is_linked(gone.member_id))
            stood_s = trio.current_time() - was_removed_at
        assert 0.9 * REMOVED_LINK_GRACE_S < stood_s < 3 * REMOVED_LINK_GRACE_S
        assert type(answers[0]) is OutcomeUnknown

    play_on_cluster(scenario)


def test_a_member_that_is_not_published_yet_is_not_ready() -> None:
    """An operator may stop another member once this one is ready. So its vote must count by then (S1)."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        for node in cluster.nodes.values():
            await until(lambda node=node: node.service.health()["joined"] is None)
            assert not node.service.status()["errors"]
        node = cluster.nodes[cluster.followers()[0]]
        node.publication.is_known = False
        node.rejoin = Mock(wraps=node.rejoin, is_rejoining=False)
        node.rejoin.blank.return_value = {node.member_id}
        assert node.member_id in configuration(node).blank
        error = node.service.health()["joined"]
        assert error is not None
        assert error.text == "etcdserver: this member's vote does not count yet: the cluster has not accepted it"
        assert node.service.status()["errors"] == [error.text]
        node.rejoin.blank.return_value = {cluster.nodes[leader].member_id}
        assert node.service.health()["joined"] is None, "it is another one's vote"

    play_on_cluster(scenario)


def test_a_member_without_a_cluster_is_not_ready() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        node = cluster.nodes["n1"]
        node.machine._cluster.cluster_id = 0
        assert node.service.health()["joined"] is not None

    play_on_cluster(scenario)


def test_a_learner_says_that_it_is_not_ready() -> None:
    """As in etcd: a learner holds the data, but clients should not be sent to it."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        client = cluster.client("n1")
        new, _ = await client.request(ADD, [[peer_url("n4")], True], timeout_ms=20_000)
        cluster.add_host("n4", (*NAMES, "n4"), is_existing=True)
        await cluster.start("n4")
        health = cluster.nodes["n4"].service.health
        await until(lambda: health()["linearizable_read"] is None)
        error = health()["non_learner"]
        assert error is not None
        assert error.text == "not supported for learner"
        leading = cluster.nodes[await cluster.leader(but="n4")]
        await until(lambda: leading.raft.match_of(new[0]) == leading.raft.log.last_index)
        await client.request(PROMOTE, [new[0]], timeout_ms=20_000)
        await until(lambda: health()["non_learner"] is None)
        assert cluster.nodes["n1"].service.health()["non_learner"] is None

    play_on_cluster(scenario)


@pytest.mark.parametrize("through", ["leader", "follower"])
def test_move_leader_transfers_leadership_to_the_named_member(through: str) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        to, other = cluster.followers()
        async with writing(cluster, leader, to, other):
            asked = cluster.client(leader if through == "leader" else other)
            member = cluster.nodes[to].member_id
            assert await asked.request(Method.MOVE_LEADER, [member], timeout_ms=20_000) == member
            assert await cluster.leader() == to

    play_on_cluster(scenario)


def test_membership_can_be_changed_through_any_member() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        client = cluster.client(cluster.followers()[0])
        new, everybody = await client.request(ADD, [[peer_url("n4")], True])
        assert [new[4], len(everybody)] == [True, 4]
        await client.request(UPDATE, [new[0], [peer_url("n5")]])
        with pytest.raises(ApiError, match="can only promote a learner member which is in sync with leader"):
            await client.request(PROMOTE, [new[0]])
        await client.request(REMOVE, [[new[0]]])
        with pytest.raises(ApiError, match="etcdserver: member not found"):
            await client.request(PROMOTE, [new[0]])

    play_on_cluster(scenario)


def test_a_wiped_member_is_refused_until_it_is_removed_and_added_again() -> None:
    """S1: it may have forgotten acknowledged entries that a quorum depends on."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await trio.sleep(1)
        await cluster.client("n1").put(b"k", b"v")
        old = cluster.nodes["n3"].member_id
        await cluster.kill("n3")
        cluster.hosts["n3"].wipe()
        texts: list[str] = []
        try:
            await cluster.start("n3")
        except* DataDirError as errors:
            texts = [str(error) for error in leaves(errors)]
        (text,) = texts
        assert f"remove it with 'coord member remove {old:x}', move its --data-dir aside, and add it again" in text
        for name in ("n1", "n2"):
            assert [logged["code"] for logged in events(cluster, name, "peer.hello.refused")] == ["other-incarnation"]

    play_on_cluster(scenario)


def test_a_dead_member_is_replaced() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await trio.sleep(1)
        old = cluster.nodes["n3"].member_id
        await cluster.kill("n3")
        async with writing(cluster, "n1", "n2"):
            await cluster.client("n1").request(REMOVE, [[old]], timeout_ms=20_000)
            await cluster.client("n1").request(ADD, [[peer_url("n3")]], timeout_ms=20_000)
            cluster.add_host("n3", is_existing=True)
            await cluster.start("n3")
            new = cluster.nodes["n3"]
            assert new.member_id != old
            await until(lambda: new.member_id in voters(new), 30)
        await cluster.agree()
        assert old in new.machine.removed

    play_on_cluster(scenario)


def test_another_members_directory_is_refused() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await cluster.kill("n2")
        cluster.hosts["n2"].disk, disk = cluster.hosts["n1"].disk.image(), cluster.hosts["n2"].disk
        cluster.hosts["n2"].open_directory()
        with pytest.raises(DataDirError, match="set --name and the peer URLs back to their previous values"):
            cluster.hosts["n2"].recover_node(cluster.hosts["n2"].workers())
        cluster.hosts["n2"].disk = disk
        await cluster.start("n2")
        assert len(cluster.nodes) == len(NAMES)

    play_on_cluster(scenario)


async def ends_with(cluster: ClusterRig, name: str) -> str:
    """Start a member that should end by itself, and return the reason that it gives."""
    texts: list[str] = []
    with trio.fail_after(10):
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(cluster.hosts[name].run)
        except* DataDirError as errors:
            texts = [str(error) for error in leaves(errors)]
    cluster.network.kill(name)
    (text,) = texts
    return text
