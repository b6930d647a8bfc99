"""A client belongs to the first cluster that lets it in, and not to the first that says hello."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
import trio
from attrs import define, evolve

import coord
from coord.client.connection.endpoints import Rotation, parse_endpoints
from coord.client.connection.reconnect import Reconnector
from coord.client.core.client_core import ClientCore
from coord.codec import decode, encode
from coord.errors import ApiError, ConnectionFailed, InvalidArgument, Kind, LockUnreachable, Unavailable
from coord.protocol import client_protocol as protocol
from coord.protocol.ops import Method
from tests.client.fake_node import FakeNode
from tests.client.threaded_fakes import listening
from tests.client.trio_fakes import Network, a_client, run

NAME = "n1:1"
LOGIN = {"user": "app", "password": "secret"}
WRONG_PASSWORD = InvalidArgument(f"etcdserver: {Kind.WRONG_PASSWORD.value}")


@define
class Guarded(FakeNode):
    """A node that answers each login with `error`, or with a token."""

    error: ApiError | None = None
    logins: int = 0

    def ask(self, method: int, arguments: list[Any]) -> Any:
        if method != Method.AUTHENTICATE:
            return super().ask(method, arguments)
        self.logins += 1
        if self.error is not None:
            raise self.error
        return f"token of {self.cluster_id}"


@pytest.mark.parametrize("follows_members", [False, True])
def test_a_refused_client_changes_to_another_cluster_and_then_stays(follows_members: bool) -> None:
    async def test(nursery: trio.Nursery) -> None:
        wrong = Guarded(cluster_id=1, error=WRONG_PASSWORD)
        right = Guarded(cluster_id=2)
        network = Network(nursery, {NAME: wrong})
        async with a_client(network, lazy=True, follow_members=follows_members, **LOGIN) as client:
            await trio.sleep(120)  # by now, a client that follows its members pauses for minutes between logins
            network.nodes[NAME] = right
            await trio.sleep(5)
            await client.put("k", b"")
            assert right.keys
            assert len(right.sessions[0].hello) == len(decode(protocol.hello("", 0))), "the hello has named no cluster"
            network.nodes[NAME] = other = Guarded(cluster_id=1)
            network.cut(NAME, is_down=False)
            with pytest.raises(ConnectionFailed, match="cluster ID mismatch"):
                await client.get("k")
            assert other.logins == 0

    run(test)


def test_two_clusters_that_refuse_the_password_each_keep_their_pause() -> None:
    async def test(nursery: trio.Nursery) -> None:
        nodes = {f"n{number}:1": Guarded(cluster_id=number, error=WRONG_PASSWORD) for number in (1, 2)}
        async with a_client(Network(nursery, dict(nodes)), lazy=True, follow_members=True, **LOGIN):
            await trio.sleep(60)
        assert [node.logins for node in nodes.values()] == [3, 3]

    run(test)


@pytest.mark.parametrize("error", [None, WRONG_PASSWORD])
def test_a_late_answer_of_another_cluster_to_a_login_changes_nothing(error: ApiError | None) -> None:
    async def test(nursery: trio.Nursery) -> None:
        slow = Guarded(cluster_id=1, error=error, is_silent=True)
        network = Network(nursery, {NAME: Guarded(cluster_id=2)})
        network.down.add(NAME)
        reconnectors = []
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Reconnector, "_start_standby", lambda self: reconnectors.append(self))
            async with a_client(network, lazy=True, **LOGIN) as client:
                network.nodes["slow:1"] = slow
                nursery.start_soon(lambda: reconnectors[0]._open(parse_endpoints("slow:1")[0], 60, is_standby=False))
                await trio.sleep(1)
                network.down.clear()
                await client.put("k", b"")
                slow.sessions[0].release()
                await trio.sleep(1)
                core = client._core
                assert (core.cluster_id, core.credentials.token, core.refusal) == (2, "token of 2", None)
                assert len(core.connections) == 1

    run(test)


def a_hello(cluster_id: int, **fields: Any) -> protocol.ServerHello:
    hello = protocol.decode_message(encode([0, 1, cluster_id, 7, "n1", "2.0.0", 1536 * 1024, 128, 1024]))
    return evolve(hello, **fields)


def test_what_the_hellos_of_another_cluster_have_said_is_forgotten() -> None:
    core = ClientCore(Rotation(parse_endpoints(NAME), Random(0)))
    core.on_restored = pytest.fail
    right = a_hello(2, choices=((8, 1),), first_revision=10)
    for hello in (right, a_hello(1, choices=((2, 5), (9, 5)), first_revision=99), a_hello(0)):
        assert not core.follow(hello)
    assert (core.cluster_id, core.own_cluster_id) == (1, 0)
    core.admitted(right)
    assert (core.own_cluster_id, core.choices, core.first_revision) == (2, {8: 1}, 10)


def test_health_names_a_cluster_that_refuses_the_login_and_a_lock_waits_for_it() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = Network(nursery, {NAME: Guarded(cluster_id=1, error=Unavailable("not yet"))})
        async with a_client(network, lazy=True, **LOGIN) as client:
            assert (await client.health(NAME)).cluster_id == 1
            began = trio.current_time()
            with pytest.raises(LockUnreachable):
                async with client.lock("l", wait=60):
                    pass
            assert trio.current_time() - began >= 60

    run(test)


def test_a_fork_does_not_tie_a_refused_client_to_the_cluster() -> None:
    with (
        listening(Guarded(cluster_id=1, error=WRONG_PASSWORD)) as (listener,),
        coord.connect_sync(listener.endpoint, **LOGIN) as client,
    ):
        with pytest.raises(InvalidArgument):
            client.get("k")
        assert client.health(listener.endpoint).cluster_id == 1
        client._driver.portal.close()  # the next call makes a new core from the old one, as after a fork
        listener.node = Guarded(cluster_id=2)
        client.put("k", b"")
        assert listener.node.keys
