"""What one read can cost at coord's own routers, whatever is in it. Work is counted: each reply takes a millisecond."""

from __future__ import annotations

from itertools import groupby, product
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from coord.codec import array_head, decode, encode
from coord.errors import DecodeError, InvalidArgument
from coord.limits import (
    CBOR_ITEMS_MAX,
    INTAKE_TURN_S,
    PEER_HELLO_BYTES_MAX,
    REQUESTS_OPEN_PER_CONNECTION,
    SHORT_MESSAGE_BYTES,
)
from coord.mvcc.auth.store import Login, user_empty
from coord.node.peers.replicator import _frames
from coord.protocol.ops import PEER_SUBPROTOCOL, Method
from coord.protocol.peer.frames import check_call, decode_frame, encode_frame
from coord.protocol.peer.messages import Call, PeerMessage
from coord.protocol.server_protocol import Refused, decode_message
from coord.server.clients.connection import Connection
from coord.testing.memory_links import MemoryWire
from coord.transport.intake import LARGE_MESSAGE_BYTES, Steps, read_in_turns
from coord.transport.link import CLOSE_TOO_BIG, LinkClosed
from tests.server.clients.test_connection import ConnectionRig, rig, with_rig
from tests.server.fake_node import get
from tests.server.peers.test_peer_listener import members
from tests.transport.helpers import open_link

COUNT = 500
FLOODS = {
    "requests": [encode([1, [[number, 20, 0, [b"k"]] for number in range(1, COUNT + 1)]])],
    "malformed requests": [encode([1, [None] * COUNT])],
    "messages": [get(b"k", number) for number in range(1, COUNT + 1)],
    "malformed messages": [b""] * COUNT,
    "refused writes": [encode([2, 0, 0, [[number, 0] for number in range(1, COUNT + 1)], b"\xff"])],
}


@pytest.mark.parametrize("name", FLOODS)
def test_other_tasks_run_while_a_flood_of_requests_from_one_read_is_answered(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = MockClock()
    reply = Connection.reply
    replies = []

    def slowly(connection: Connection, data: bytes) -> None:
        clock.jump(0.001)
        replies.append(decode(data)[0])
        reply(connection, data)

    async def main() -> None:
        async with rig() as made:
            made.client.send_many(FLOODS[name])
            longest = 0
            while (before := len(replies)) < COUNT:
                await trio.lowlevel.checkpoint()
                longest = max(longest, len(replies) - before)
            assert longest <= 10 * 1000 * INTAKE_TURN_S
            assert replies == sorted(replies)
            while len(replies) == COUNT:
                await made.replies(get(b"k", COUNT + 1))

    monkeypatch.setattr(Connection, "reply", slowly)
    trio.run(main, clock=clock)


def test_flooded_links_take_their_turns_one_at_a_time() -> None:
    clock = MockClock()
    done = []

    def steps(messages: list[bytes]) -> Steps:
        yield None
        clock.jump(0.1)
        done.append(messages)
        yield None

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for wire in [MemoryWire() for _ in range(20)]:
                nursery.start_soon(read_in_turns, wire.server, steps, lambda: None)
                wire.client.send(bytes(SHORT_MESSAGE_BYTES + 1))
            while (before := len(done)) < 20:
                await trio.lowlevel.checkpoint()
                assert len(done) - before <= 3
            nursery.cancel_scope.cancel()

    trio.run(main, clock=clock)


def test_large_messages_are_decoded_one_after_the_other_and_hold_up_no_others() -> None:
    clock = MockClock()
    order = []

    def decoding(name: int) -> Steps:
        for _ in range(50 if name else 3):
            clock.jump(0.1)
            order.append(name)
            yield None

    def steps(messages: list[bytes]) -> Steps:
        name = messages[0][0]
        yield from (decoding(name),) if name else decoding(name)
        order.append(name)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for name, wire in enumerate([MemoryWire() for _ in range(5)]):
                nursery.start_soon(read_in_turns, wire.server, steps, lambda: None)
                wire.client.send(bytes([name]))
            while len(order) < 4 * 51 + 4:
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()

    trio.run(main, clock=clock)
    ends = {name: place for place, name in enumerate(order)}
    large = [name for place, name in enumerate(order) if name and place != ends[name]]
    assert [len(list(run)) for _, run in groupby(large)] == [50] * 4
    assert ends[0] == min(ends.values())


@with_rig
async def test_a_large_message_is_decoded_only_in_its_own_steps_and_keeps_its_place(rig: ConnectionRig) -> None:
    large = get(bytes(LARGE_MESSAGE_BYTES), 2)
    assert not isinstance(next(Connection._handle_messages(Mock(), [large])), float | None)
    rig.client.send_many([get(b"k", 1), large])
    replies = await rig.replies(get(b"k", 3))
    while len(replies) < 3:
        replies += decode(await rig.client.recv())[5]
    assert [reply[0] for reply in replies] == [1, 2, 3]


def refuse(login: Login) -> None:
    raise user_empty()


@with_rig
async def test_long_writes_without_a_login_are_refused_unread(rig: ConnectionRig) -> None:
    rig.node.is_auth_on = True
    rig.node.logins = SimpleNamespace(admit=refuse)  # type: ignore[attr-defined]
    [[request_id, _, _, error]] = await rig.replies(encode([2, 0, 0, [[7, 0]], b"\xff" * (SHORT_MESSAGE_BYTES + 1)]))
    assert (request_id, error[1]) == (7, user_empty().text)


@pytest.mark.parametrize("kind", ["requests", "writes"])
def test_too_many_ids_get_one_answer(kind: str) -> None:
    count = 2 * REQUESTS_OPEN_PER_CONNECTION + 1
    message = decode_message(encode([1, [None] * count] if kind == "requests" else [2, 0, 0, [[1, 0]] * count, b""]))
    assert isinstance(message, Refused)
    assert not message.ids
    assert f"but this one has {count}: split it" in message.error.text


def test_a_map_with_colliding_key_hashes_is_not_built() -> None:
    # Python gives -1 and -2 the same hash, and so all of these arrays.
    keys = [encode(key) + b"\0" for key in product((-1, -2), repeat=11)]
    with pytest.raises(DecodeError, match="maps are not part"):
        decode(b"\xb9" + len(keys).to_bytes(2, "big") + b"".join(keys))


@pytest.mark.parametrize(
    "data",
    [
        b"\x9b" + b"\x7f" * 8,
        (b"\x9a" + b"\x7f" * 4) * 399,
        b"\x5b" + b"\x7f" * 8,
        b"\xc2" * 100_000,
        array_head(1) * 100_000,
    ],
    ids=["long array", "long arrays", "long bytes", "tags", "depth"],
)
def test_a_message_that_only_declares_a_large_size_is_refused(data: bytes) -> None:
    assert isinstance(decode_message(data), Refused)


def test_calls_at_a_follower_never_make_a_frame_that_the_leader_refuses() -> None:
    arguments: list[Any] = [[1] * (CBOR_ITEMS_MAX - 20)]
    check_call(arguments)
    calls: list[PeerMessage] = [Call(1, 2, number, Method.LEASE_KEEP_ALIVE, 0, arguments, "") for number in (1, 2)]
    assert [call for frame in _frames(calls) for call in decode_frame(encode_frame(frame))] == calls
    for wrong in ([[1] * (CBOR_ITEMS_MAX - 10)], [[{}]]):
        with pytest.raises(InvalidArgument, match="cannot be forwarded to the leader"):
            check_call(wrong)


def test_an_unknown_caller_at_the_peer_port_cannot_have_a_long_message_buffered() -> None:
    async def main() -> None:
        async with members(1) as (one,):
            async with await open_link(one.url.host, one.url.port, subprotocol=PEER_SUBPROTOCOL) as link:
                link.send(bytes(PEER_HELLO_BYTES_MAX + 1))
                with pytest.raises(LinkClosed) as caught:
                    await link.recv()
            assert caught.value.code == CLOSE_TOO_BIG

    trio.run(main)
