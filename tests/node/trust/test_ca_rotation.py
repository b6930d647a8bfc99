"""Members give each other a new CA, and no removed host takes part: whole nodes in virtual time (S52)."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from itertools import product
from typing import Any

import pytest
import trio
from attrs import evolve

from coord.errors import FailedPrecondition, PermissionDenied, Unavailable
from coord.mvcc.auth.store import SYSTEM
from coord.node.node import Node
from coord.node.peers.calls import serve_call
from coord.node.reads.reader import Reader
from coord.node.trust.ca_rotation import CaRotation
from coord.protocol.access.ca_state import CaState, Phase, parse_ca_state
from coord.protocol.ops import Method
from coord.protocol.peer.messages import Call
from coord.testing.sim.node import peer_url
from simulators.nodes.rotations import Cas, first_state
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster, until

pytestmark = pytest.mark.slow


def play(
    scenario: Callable[[ClusterRig, Cas], Awaitable[None]], ca: str = "first", names: tuple[str, ...] = NAMES
) -> None:
    cas = Cas(random.Random(1))

    async def prepared(cluster: ClusterRig) -> None:
        for host in cluster.hosts.values():
            host.settings.options = {"founds_newest": True}
            cas.equip(host, first_state(ca))
        await cluster.start(*names)
        await cluster.joined()
        await until(lambda: all(row.key for row in cluster.nodes["n1"].machine.members.values()))
        with pytest.raises(FailedPrecondition, match="cert require"):
            await step(cluster, cas, "n1")
        await cluster.client("n1").request(Method.REQUIRE_KEYS, [])
        await cluster.agree()
        await scenario(cluster, cas)

    play_on_cluster(prepared, names=names, start=())


async def step(cluster: ClusterRig, cas: Cas, name: str) -> None:
    before = cas.files[name].saved
    await cluster.client(name).request(Method.CA_STEP, list(before.rank))
    await until(lambda: cas.files[name].rotation.state != before)


@pytest.mark.parametrize(("ca", "phases"), [("first", [2, 0]), ("of-0.4", [1, 2, 0])])
def test_no_step_but_the_first_is_taken_while_a_member_is_down(ca: str, phases: list[int]) -> None:
    async def scenario(cluster: ClusterRig, cas: Cas) -> None:
        await cluster.kill("n3")
        await cluster.leader()
        await step(cluster, cas, "n1")
        for phase in phases[1:]:
            await trio.sleep(3)
            assert "old CA is still trusted" in cluster.nodes["n2"].warnings["CA"]
            with pytest.raises(Unavailable, match="n3 may not have the new CA"):
                await step(cluster, cas, "n2")
            await cluster.start("n3")
            await until(lambda: cas.agree() and cas.files["n3"].rotation.state is not None)
            await trio.sleep(1)
            await step(cluster, cas, "n2")
            await cluster.kill("n3")
            await cluster.leader()
            assert cas.files["n2"].saved.phase == phase
        await cluster.start("n3")
        await until(lambda: cas.agree() and not cluster.nodes["n2"].warnings)
        assert ca not in cas.files["n3"].saved.text()
        assert not cas.found

    play(scenario, ca)


def test_a_member_that_cannot_write_says_so_and_holds_the_rotation_back() -> None:
    async def scenario(cluster: ClusterRig, cas: Cas) -> None:
        await step(cluster, cas, "n1")
        cas.is_full = lambda: True
        await until(lambda: "disk is full" in str(cluster.nodes["n2"].warnings))
        own, _, rows = await cluster.client("n1").request(Method.CA_STATUS, [])
        assert (own, rows[0][:3], rows[1][:2]) == ("n1", ["n1", "", 2], ["n2", "the disk is full"])
        with pytest.raises(Unavailable, match="disk is full"):
            await step(cluster, cas, "n1")
        assert len(cluster.hosts["n2"].log.of("tls.files.refused")) == 1
        cas.is_full = lambda: False
        await until(cas.agree)
        await until(lambda: "disk is full" not in str(cluster.nodes["n2"].warnings))

    play(scenario)


def test_a_repeated_request_takes_no_further_step_and_no_client_gets_the_key() -> None:
    async def scenario(cluster: ClusterRig, cas: Cas) -> None:
        client = cluster.client("n1")
        rank = list(cas.files["n1"].saved.rank)
        await step(cluster, cas, "n1")
        await until(cas.agree)
        with pytest.raises(Unavailable, match="changed during this request"):
            await client.request(Method.CA_STEP, rank)
        with pytest.raises(PermissionDenied):
            await client.request(Method.MEMBER_CA, rank)
        assert "PRIVATE" not in str(await client.request(Method.CA_STATUS, []))

    play(scenario)


def test_no_ca_ends_if_a_host_has_joined_while_the_members_were_asked() -> None:
    async def scenario(cluster: ClusterRig, cas: Cas) -> None:
        leader = await cluster.leader()
        (asking, late) = cluster.followers()
        await step(cluster, cas, leader)
        await trio.sleep(3)
        cluster.network.slow(asking, late, 0.5)

        async def add() -> None:
            await trio.sleep(0.2)
            await cluster.client(leader).request(Method.MEMBER_ADD, [[peer_url("n4")], True])

        cluster.nursery.start_soon(add)
        with pytest.raises(Unavailable, match=f"{late} may not have the new CA"):
            await step(cluster, cas, asking)

    play(scenario)


def test_rotations_that_begin_at_once_end_with_one_ca() -> None:
    async def scenario(cluster: ClusterRig, cas: Cas) -> None:
        async with trio.open_nursery() as nursery:
            for name in NAMES:
                nursery.start_soon(step, cluster, cas, name)
        await until(cas.agree)
        assert len(cas.made) > 1
        assert not cas.found

    play(scenario)


@pytest.mark.parametrize("gives", [False, True])
def test_a_member_that_has_missed_a_removal_neither_gives_nor_takes_a_ca(
    gives: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(cluster: ClusterRig, cas: Cas) -> None:
        leader = await cluster.leader()
        (gone, behind, *others) = cluster.followers()
        for one, other in product((gone, behind), (leader, *others)):
            cluster.network.cut(one, other)
            cluster.network.cut(other, one)
        await cluster.client(leader).request(Method.MEMBER_REMOVE, [[cluster.nodes[gone].member_id]])
        lawless = cluster.nodes[gone].reader
        linearizable = Reader.linearizable

        def read(reader: Reader, *arguments: Any) -> None:  # the removed host keeps no rule
            (Reader.serializable if reader is lawless else linearizable)(reader, *arguments)

        monkeypatch.setattr(Reader, "linearizable", read)
        holder, other = (behind, gone) if gives else (gone, behind)
        cas.files[holder].rotation._want(evolve(first_state("secret"), step=3))
        await trio.sleep(8)
        assert cluster.nodes[behind].peers.is_linked(cluster.nodes[gone].member_id)
        assert (cas.files[holder].saved.step, cas.files[other].saved.step) == (3, 0)

    play(scenario, names=(*NAMES, "n4", "n5"))


def test_only_a_member_with_a_registered_key_gets_the_key_or_gives_one() -> None:
    async def scenario(cluster: ClusterRig, cas: Cas) -> None:
        node = cluster.nodes["n1"]
        rotation = cas.files["n1"].rotation
        first = list(rotation.state.rank)
        await step(cluster, cas, "n1")
        (learner, *_), _ = await cluster.client("n1").request(Method.MEMBER_ADD, [[peer_url("n4")], True])
        await cluster.agree()
        for sender, is_trusted in ((learner, False), (77, False), (cluster.nodes["n2"].member_id, True)):
            assert not await gets_key(node, sender, [])
            assert not await gets_key(node, sender, list(rotation.state.rank))
            assert await gets_key(node, sender, first) == is_trusted
            rotation._take(sender, evolve(first_state("own"), step=3))
            await trio.sleep(2)
            assert (cas.files["n1"].saved.step == 3) == is_trusted
        rotation._take(sender, first_state("first"))
        await trio.sleep(2)
        assert cas.files["n1"].saved.step == 3, "an answer that comes late brings an old CA back"
        node.machine._cluster.requires_keys = False  # as after a return to release 0.4
        assert not await gets_key(node, sender, first)

    play(scenario)


def test_a_removed_member_that_still_votes_in_a_joint_configuration_gets_no_key() -> None:
    async def scenario(cluster: ClusterRig, cas: Cas) -> None:
        node = cluster.nodes["n1"]
        gone = cluster.nodes["n3"].member_id
        first = list(cas.files["n1"].saved.rank)
        await step(cluster, cas, "n1")
        assert await gets_key(node, gone, first)
        node.machine._cluster.removed = frozenset((gone,))
        assert not await gets_key(node, gone, first)
        assert gone in node.machine.members

    play(scenario)


async def gets_key(node: Node, sender: int, rank: list[Any]) -> bool:
    replies: list[bytes] = []
    call = Call(sender, node.member_id, 1, Method.MEMBER_CA, 2000, rank, SYSTEM.name)
    serve_call(call, node.dispatcher.dispatch, lambda _, reply: replies.append(reply))
    await until(replies.__len__)
    return b"PRIVATE KEY" in replies[0]


def test_members_that_agree_stop_asking_and_log_each_step_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: ClusterRig, cas: Cas) -> None:
        await step(cluster, cas, "n1")
        await trio.sleep(5)
        monkeypatch.setattr(CaRotation, "_answered", lambda *_: pytest.fail("a member still asks"))
        await trio.sleep(3)
        assert all([one["step"] for one in host.log.of("tls.ca.changed")] == [2] for host in cluster.hosts.values())

    play(scenario)


def test_each_state_is_read_back_from_its_file() -> None:
    first = first_state("first")
    new = first_state("new")
    assert parse_ca_state(first.keys[0], first.certificates[0].replace("\n", "\r\n")) == first
    for cross in ("", first_state("new first").certificates[0]):
        state = first.begun(*new.certificates, *new.keys, cross)
        assert state.for_clients.count("BEGIN") == 1 + (not cross)
        while state.phase is not Phase.DONE:
            assert parse_ca_state(state.text(), "ignored") == state
            assert state.text().split("\n", 1)[1].startswith(state.signing_key)  # for release 0.4
            state = state.advanced()
        assert state == CaState(3, new.certificates, new.keys)
    for text in ("", first.keys[0], "# coord CA, step 2, cross-signed\n"):
        with pytest.raises(ValueError, match="it does not contain a CA"):
            parse_ca_state(text)
