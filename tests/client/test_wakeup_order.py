"""A caller that was answered runs before many watchers, so that its next request is sent first."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from attrs import define, field

from coord.client import driver as driver_module
from coord.client.client import Client
from coord.client.connection.endpoints import Endpoint, Rotation
from coord.client.driver import FAN_OUT_BYTES
from coord.client.watch import Watch
from coord.codec import encode
from coord.protocol.ops import ServerMessage

from .fake_node import FakeNode, Session
from .trio_fakes import Network, a_client, a_network, run, run_until_idle

ONE = "n1:1"
LARGE_VALUE = bytes(FAN_OUT_BYTES)
"""A value so large that its notification may be for many watches."""


@define(eq=False)
class Scenario:
    """A client with a watch of `k` and two calls that the node has not answered yet."""

    network: Network
    node: FakeNode
    client: Client
    watch: Watch
    happened: list[str] = field(factory=list)

    @property
    def session(self) -> Session:
        """The connection that serves the watch."""
        return next(session for session in self.node.sessions if session.watches)

    async def call_twice(self) -> None:
        await self.client.put("other", b"1")
        self.happened.append("answered")
        await self.client.put("other", b"2")

    async def follow(self) -> None:
        async for _ in self.watch:
            self.happened.append("watched")

    def answer(self) -> None:
        """Release the answers that the node holds back."""
        self.node.is_silent = False
        self.session.release()


@asynccontextmanager
async def a_scenario(nursery: trio.Nursery) -> AsyncIterator[Scenario]:
    network = a_network(nursery, ONE)
    async with a_client(network) as client, client.watch("k") as watch:
        await client.put("other", b"0")
        scenario = Scenario(network, network.nodes[ONE], client, watch)
        scenario.node.is_silent = True
        async with trio.open_nursery() as inner:
            inner.start_soon(scenario.call_twice)
            inner.start_soon(scenario.call_twice)
            await run_until_idle()
            yield scenario
            await run_until_idle()
            inner.cancel_scope.cancel()


def note_sends(scenario: Scenario) -> None:
    """Record each message that the client sends."""
    for _, wire in scenario.network.wires:

        def send(message: bytes, honest: object = wire.client.send) -> None:
            scenario.happened.append("sent")
            honest(message)  # type: ignore[operator]

        wire.client.send = send  # type: ignore[method-assign]


def test_events_are_not_held_back_if_no_caller_was_answered() -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with a_scenario(nursery) as scenario, trio.open_nursery() as watching:
            watching.start_soon(scenario.follow)
            await run_until_idle()
            driver = scenario.client._driver
            channel = next(channel for channel in driver._channels.values() if channel.connection.subscriptions)
            messages: list[bytes] = []
            scenario.session.send = messages.append
            for _ in range(3):
                scenario.node.put(b"k", LARGE_VALUE)
            for message in messages:
                driver._receive(channel, [message])
                assert not channel.held
                await run_until_idle()
            assert scenario.happened == ["watched"] * 3
            watching.cancel_scope.cancel()

    run(test)


@pytest.mark.parametrize("size", ["many", "few"])
def test_the_next_call_is_sent_before_many_watchers_are_woken(size: str) -> None:
    async def test(nursery: trio.Nursery) -> None:
        # Trio runs tasks that wake together in random order, hence the repetitions.
        for _ in range(20):
            async with a_scenario(nursery) as scenario, trio.open_nursery() as watching:
                watching.start_soon(scenario.follow)
                await run_until_idle()
                note_sends(scenario)
                scenario.answer()
                scenario.node.put(b"k", LARGE_VALUE if size == "many" else b"")
                await run_until_idle()
                watching.cancel_scope.cancel()
                order = [what for what in scenario.happened if what != "answered"]
                assert order == (["sent", "watched"] if size == "many" else ["watched", "sent"])

    run(test)


def test_messages_behind_held_events_keep_their_order() -> None:
    """S30: a progress answer promises that every earlier event was delivered, so it is handled after them."""

    async def test(nursery: trio.Nursery) -> None:
        async with a_scenario(nursery) as scenario, trio.open_nursery() as asking:
            asked: list[int] = []

            async def ask() -> None:
                asked.append(await scenario.watch.request_progress())
                asked.extend(batch.revision for batch in scenario.watch.take())

            asking.start_soon(ask)
            await run_until_idle()
            progress = scenario.session.withheld.pop()
            scenario.answer()
            scenario.node.put(b"k", LARGE_VALUE)
            revision = scenario.node.revision
            progress[1:] = [revision, revision]
            scenario.session.send_replies([progress])
            scenario.node.put(b"k", LARGE_VALUE)
            await run_until_idle()
            assert asked == [revision, revision, revision, revision + 1]

    run(test)


def test_messages_that_arrive_while_events_are_held_keep_their_order() -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with a_scenario(nursery) as scenario:
            driver = scenario.client._driver
            messages = list[bytes]()
            channel = next(channel for channel in driver._channels.values() if channel.connection.subscriptions)
            scenario.session.send = messages.append
            scenario.answer()
            for _ in range(2):
                scenario.node.put(b"k", LARGE_VALUE)
            last = scenario.node.revision
            replies, *events = messages
            driver._receive(channel, [replies])
            driver._receive(channel, [events[0]])
            assert channel.held == [events[0]]
            driver._receive(channel, [events[1]])
            await run_until_idle()
            assert [batch.revision for batch in scenario.watch.take()] == [last - 1, last]

    run(test)


def test_events_that_came_before_the_end_of_the_connection_are_seen() -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with a_scenario(nursery) as scenario:
            scenario.network.down.add(ONE)
            scenario.answer()
            scenario.node.put(b"k", LARGE_VALUE)
            for _, wire in scenario.network.wires:
                wire.server.close()
            await run_until_idle()
            assert [batch.revision for batch in scenario.watch.take()] == [scenario.node.revision]

    run(test)


def test_malformed_events_end_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with a_scenario(nursery) as scenario:
            dialed = len(scenario.network.dialed)
            whys: list[str] = []
            failed = Rotation.failed

            def note(self: Rotation, endpoint: Endpoint, why: str, *, is_standby: bool = False) -> None:
                whys.append(why)
                failed(self, endpoint, why, is_standby=is_standby)

            monkeypatch.setattr(Rotation, "failed", note)
            node = scenario.node
            kind = int(ServerMessage.NOTIFICATIONS)
            session = scenario.session
            scenario.answer()
            session.send(encode([kind, node.cluster_id, node.member_id, 3, 0, [[0, 7, LARGE_VALUE]]]))
            await trio.sleep(5)
            assert [why for why in whys if "not valid in the protocol coord.v1" in why]
            assert len(scenario.network.dialed) > dialed
            scenario.node.put(b"k", b"")
            await run_until_idle()
            assert [batch.revision for batch in scenario.watch.take()] == [scenario.node.revision]

    run(test)


def test_events_do_not_wait_for_a_node_that_does_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with a_scenario(nursery) as scenario:
            # With this limit, the send buffer always counts as full.
            monkeypatch.setattr(driver_module, "SEND_BUFFER_HIGH_BYTES", -1)
            scenario.answer()
            scenario.node.put(b"k", LARGE_VALUE)
            for _ in range(2):
                await run_until_idle()
                assert len(scenario.watch.take()) == 1
                scenario.node.put(b"k", LARGE_VALUE)

    run(test)


def test_nothing_more_is_sent_to_a_node_that_does_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """Law 4: neither one frame nor several may be sent, however short they are."""

    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client:
            await client.put("k", b"")
            # Make two calls at once. After a single call, the next one would be sent without the pump.
            async with trio.open_nursery() as calling:
                for _ in range(2):
                    calling.start_soon(client.get, "k")
            sent = len(network.nodes[ONE].frames)
            monkeypatch.setattr(driver_module, "SEND_BUFFER_HIGH_BYTES", -1)
            async with trio.open_nursery() as calling:
                calling.start_soon(client.put, "k", b"1")
                calling.start_soon(client.get, "k")
                await run_until_idle()
                assert len(network.nodes[ONE].frames) == sent
                calling.cancel_scope.cancel()

    run(test)
