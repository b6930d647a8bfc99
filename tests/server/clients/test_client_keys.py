"""Members register their keys, and judge those of clients: whole nodes in virtual time (S52)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from unittest.mock import ANY

import pytest
import trio

from coord.errors import FailedPrecondition, InvalidArgument, Unavailable
from coord.mvcc.auth.store import Login
from coord.node.conditions import conditions_of
from coord.node.core.states import State
from coord.protocol.ops import SUBPROTOCOL, Method, Op
from coord.server.clients.client_keys import ClientKeys
from coord.testing.sim.node import client_url, peer_url
from coord.transport.http import RefusedError
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster, until

ANN = b"a" * 32
STRANGER = b"s" * 32


def key_of(name: str) -> bytes:
    return name.encode() * 16


def registered(cluster: ClusterRig) -> bool:
    rows = [row for node in cluster.nodes.values() for row in node.machine.members.values()]
    return all(row.key == key_of(row.name) for row in rows)


def play(scenario: Callable[[ClusterRig], Awaitable[None]], *, requires_keys: bool = True) -> None:
    async def prepared(cluster: ClusterRig) -> None:
        for name in NAMES:
            cluster.hosts[name].settings.options = {"key": key_of(name), "founds_newest": requires_keys}
            cluster.network.keys[name] = key_of(name)
        await cluster.start(*NAMES)
        await cluster.joined()
        await cluster.leader()
        if requires_keys:
            await until(lambda: registered(cluster))
            await cluster.client("n1").request(Method.REQUIRE_KEYS, [])
            await cluster.client("n1").write(Op.USER_ADD, ["ann", ""])
            await cluster.agree()
        await scenario(cluster)

    play_on_cluster(prepared, start=())


def keys_at(cluster: ClusterRig, name: str) -> ClientKeys:
    return ClientKeys(cluster.nodes[name], cluster.hosts[name].listener)


async def status(cluster: ClusterRig, name: str, user: str, key: bytes) -> int:
    try:
        await keys_at(cluster, name).check(user, key, "10.0.0.9:1")
    except RefusedError as error:
        return error.response.status
    return 200


def test_members_register_their_keys_after_an_upgrade_and_nobody_replaces_one() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        client = cluster.client(await cluster.leader())
        ids = [cluster.nodes[name].member_id for name in NAMES]
        with pytest.raises(FailedPrecondition, match="upgrade finish"):
            await client.request(Method.REQUIRE_KEYS, [])
        await client.request(Method.CLUSTER_VERSION, [0])
        with pytest.raises(FailedPrecondition, match=r"the TLS key of .* is not registered yet"):
            await client.request(Method.REQUIRE_KEYS, [])
        await until(lambda: registered(cluster))
        with pytest.raises(FailedPrecondition, match="n2 already has a different host key"):
            await client.request(Method.MEMBER_KEY, [ids[1], STRANGER])
        (new, *_), _ = await client.request(Method.MEMBER_ADD, [[peer_url("n4")], True])
        with pytest.raises(FailedPrecondition, match="this host key is already registered for n2"):
            await client.request(Method.MEMBER_KEY, [new, key_of("n2")])
        with pytest.raises(InvalidArgument):
            await client.request(Method.MEMBER_KEY, [new, b"short"])
        await client.request(Method.REQUIRE_KEYS, [])
        for key in (ANN, STRANGER):  # a host that has not joined may try again
            await client.request(Method.MEMBER_KEY, [new, key])
        assert client.node.machine.members[new].key == STRANGER
        await client.request(Method.MEMBER_REMOVE, [[new]])
        assert client.node.machine.requires_keys

    play(scenario, requires_keys=False)


def test_a_host_whose_key_is_not_the_registered_one_warns() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        assert not cluster.nodes["n3"].warnings
        await cluster.kill("n3")
        cluster.hosts["n3"].settings.options["key"] = STRANGER
        await cluster.start("n3")
        await until(lambda: "--replace n3" in str(cluster.nodes["n3"].warnings))

    play(scenario)


def test_a_member_that_is_behind_never_refuses_a_registered_key_for_good() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        behind, other = cluster.followers()
        for name in (leader, other):
            cluster.network.cut(name, behind)
        await cluster.client(leader).write(Op.USER_KEY, ["ann", ANN, True])
        assert await status(cluster, behind, "ann", ANN) == 503
        assert await status(cluster, behind, "root", key_of(other)) == 200
        life_cycle = cluster.nodes[behind].life_cycle
        cluster.nodes[behind].readiness.has_caught_up = False
        assert await status(cluster, behind, "root", key_of(other)) == 200
        life_cycle.follow({State.REPLAYING: lambda: True})
        assert await status(cluster, behind, "root", key_of(other)) == 503, "S44: a replay may show a removed key"
        life_cycle.follow(conditions_of(cluster.nodes[behind]))
        cluster.nodes[behind].readiness.has_caught_up = True
        cluster.network.heal()
        await until(lambda: cluster.nodes[behind].readiness.why_not_ready() is None)
        assert [await status(cluster, behind, user, ANN) for user in ("ann", "root")] == [200, 403]
        cluster.network.slow(leader, behind, 0.2)
        await cluster.client(leader).write(Op.USER_KEY, ["ann", STRANGER, True])
        assert not cluster.nodes[behind].machine.has_key("ann", STRANGER)
        assert await status(cluster, behind, "ann", STRANGER) == 200

    play(scenario)


def test_a_member_that_was_down_learns_of_an_ended_key_before_it_judges() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        client = cluster.client(await cluster.leader())
        (down, _) = cluster.followers()
        await client.write(Op.USER_KEY, ["ann", ANN, True])
        await trio.sleep(5)
        await cluster.kill(down, power=False)
        await client.write(Op.USER_KEY, ["ann", ANN, False])
        cluster.network.slow(client.node.name, down, 0.05)
        await cluster.start(down)
        await until(lambda: cluster.nodes[down].machine.has_key("ann", ANN), each_s=0.0001)
        assert await status(cluster, down, "ann", ANN) == 403

    play(scenario)


def test_a_member_that_is_cut_off_keeps_no_change_of_another_host_for_later() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        (cut_off, other) = cluster.followers()
        for write in ((Op.USER_ADD, ["root", ""]), (Op.USER_GRANT, ["root", "root"]), (Op.AUTH_ENABLE, [True])):
            await cluster.client(leader).write(*write)
        await cluster.agree()
        client = cluster.client(cut_off)
        client.login = Login("root", key=key_of(other))
        await client.put(b"a", b"1")
        for name in (leader, other):
            cluster.network.cut(name, cut_off)
        await trio.sleep(3)
        with trio.fail_after(0.1):
            with pytest.raises(Unavailable):
                await client.put(b"a", b"2")
            with pytest.raises(Unavailable):
                await client.request(Method.MEMBER_ADD, [[peer_url("n4")], True])

    play(scenario)


def test_a_removal_closes_the_connections_of_that_host_alone() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        (gone, stays) = cluster.followers()
        cluster.nursery.start_soon(keys_at(cluster, leader).run)
        listener = cluster.hosts[leader].listener
        for name in (gone, stays, leader, "program"):
            await cluster.network.dial(name, client_url(leader), SUBPROTOCOL)
        await until(lambda: listener.connections == 4)
        await cluster.client(leader).request(Method.MEMBER_REMOVE, [[cluster.nodes[gone].member_id]])
        await trio.sleep(1)
        assert {link.peer for link in listener.links()} == {stays, leader, "program"}
        assert await status(cluster, leader, "root", key_of(gone)) == 403

    play(scenario)


def test_the_status_names_who_came_with_an_unregistered_key_within_an_hour(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        client = cluster.client(await cluster.leader())
        keys = keys_at(cluster, await cluster.leader())
        keys.node.dispatcher.add(Method.KEY_STATUS, keys.status)
        for user, key in (("ann", ANN), ("root", STRANGER), *(("root", key_of(name)) for name in NAMES)):
            await keys.check(user, key, "10.0.0.9:1")
        await client.request(Method.CLUSTER_VERSION, [0])
        await until(lambda: registered(cluster))
        await client.write(Op.USER_ADD, ["ann", ""])
        await client.write(Op.USER_KEY, ["ann", ANN, True])
        requires_keys, own, callers = await client.request(Method.KEY_STATUS, [])
        assert (requires_keys, own) == (False, key_of(keys.node.name))
        assert callers == [["root", "10.0.0.9", ANY]]
        assert callers[0][2] > 0
        cluster.network.keys["job"] = STRANGER
        await trio.sleep(6)
        await cluster.network.dial("job", client_url(keys.node.name), SUBPROTOCOL)
        await until(lambda: keys.listener.connections == 1)
        assert (await client.request(Method.KEY_STATUS, []))[2] == [["", "job", 0]]

    monkeypatch.setattr("coord.server.clients.client_keys.RECENT_S", 5)
    play(scenario, requires_keys=False)
