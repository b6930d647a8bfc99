"""Time limits of a link: pings, incomplete messages and stalled writes. Also what must not end a link (S45)."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from coord.limits import KIB, MESSAGE_COMPLETE_TIMEOUT_S, MIB, PING_IDLE_S, PING_TIMEOUT_S, WRITE_STALL_TIMEOUT_S
from coord.transport.link import LinkClosed, LinkEnd
from coord.transport.websocket.link import WebSocketLink
from tests.transport.helpers import (
    BINARY,
    CLOSE,
    PING,
    PONG,
    close_payload,
    frame,
    pass_time,
    receive_all,
    run,
    server_and_raw,
    socket_pair,
)


def test_an_idle_link_is_pinged_and_a_dead_one_times_out() -> None:
    clock = MockClock()

    async def main() -> None:
        link, raw = server_and_raw()
        async with trio.open_nursery() as nursery:

            async def read() -> None:
                with pytest.raises(LinkClosed) as ended:
                    await link.recv_many()
                assert ended.value.end is LinkEnd.SILENT
                assert ended.value.silent_ms == link.closed.silent_ms > 0

            nursery.start_soon(read)
            await pass_time(clock, PING_IDLE_S)
            with pytest.raises(BlockingIOError):
                raw.recv(100)
            await pass_time(clock, 1)
            assert raw.recv(100) == bytes((0x80 | PING, 0))
            await pass_time(clock, PING_TIMEOUT_S - PING_IDLE_S - 1)
            assert link.closed is None
            await pass_time(clock, 1)
            assert link.closed is not None
        raw.close()

    run(main, clock)


def test_pong_keeps_a_link_alive() -> None:
    clock = MockClock()

    async def main() -> None:
        link, raw = server_and_raw()
        async with trio.open_nursery() as nursery:

            async def read() -> None:
                with pytest.raises(LinkClosed):
                    await link.recv_many()

            nursery.start_soon(read)
            for _ in range(5):
                await pass_time(clock, PING_IDLE_S + 1)
                assert raw.recv(100) == bytes((0x80 | PING, 0))
                raw.send(frame(PONG, b""))
            assert link.closed is None
            link.abort()
        raw.close()

    run(main, clock)


def test_a_stall_of_this_process_times_out_no_link() -> None:
    clock = MockClock()

    async def main() -> None:
        link, raw = server_and_raw()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.recv)
            await wait_all_tasks_blocked()
            clock.jump(1000)
            await wait_all_tasks_blocked()
            assert link.closed is None
            raw.send(frame(BINARY, b"still here"))
        link.abort()
        raw.close()

    run(main, clock)


def test_a_link_does_not_time_out_while_its_owner_does_not_read() -> None:
    clock = MockClock()

    async def main() -> None:
        link, raw = server_and_raw()
        await pass_time(clock, 3 * PING_TIMEOUT_S)
        assert link.closed is None
        link.abort()
        raw.close()

    run(main, clock)


@pytest.mark.parametrize(
    "start", [frame(BINARY, b"x" * 100)[:50], frame(BINARY, b"x", fin=False)], ids=["half frame", "fragment"]
)
def test_message_must_be_completed_in_time(start: bytes) -> None:
    clock = MockClock()

    async def main() -> None:
        link, raw = server_and_raw()
        async with trio.open_nursery() as nursery:

            async def read() -> None:
                with pytest.raises(LinkClosed) as ended:
                    await link.recv_many()
                assert (ended.value.code, ended.value.end) == (1008, LinkEnd.MISUSED)

            nursery.start_soon(read)
            raw.send(start)
            for _ in range(int(MESSAGE_COMPLETE_TIMEOUT_S)):
                await pass_time(clock, 1)
                assert link.closed is None
                # Neither single bytes nor pings extend the time.
                raw.send(b"x" if len(start) == 50 else frame(PING, b""))
            await pass_time(clock, 1)
            assert link.closed is not None
        link.abort()
        raw.close()

    run(main, clock)


def test_message_that_follows_a_whole_one_must_be_completed_in_time_too() -> None:
    clock = MockClock()

    async def main() -> None:
        link, raw = server_and_raw()
        async with trio.open_nursery() as nursery:
            ends: list[LinkClosed] = []

            async def read() -> None:
                try:
                    while True:
                        await link.recv_many()
                except LinkClosed as end:
                    ends.append(end)

            nursery.start_soon(read)
            raw.send(frame(BINARY, b"whole") + frame(BINARY, b"half")[:-2])
            await wait_all_tasks_blocked()
            for _ in range(3):
                # The other side completes each message in time, and each has its own time limit.
                await pass_time(clock, MESSAGE_COMPLETE_TIMEOUT_S - 1)
                raw.send(frame(BINARY, b"half")[-2:] + frame(BINARY, b"half")[:-2])
                await wait_all_tasks_blocked()
            assert not ends
            await pass_time(clock, MESSAGE_COMPLETE_TIMEOUT_S + 1)
            await wait_all_tasks_blocked()
            assert "a partly received message has made almost no progress" in ends[0].reason
        link.abort()
        raw.close()

    run(main, clock)


def test_a_peer_that_reads_nothing_times_out() -> None:
    clock = MockClock()

    async def main() -> None:
        link, raw = server_and_raw()
        link.send(b"x" * 2_000_000)
        await pass_time(clock, WRITE_STALL_TIMEOUT_S)
        assert link.closed is None
        raw.recv(1_000_000)  # it takes some data, so the time starts again
        await pass_time(clock, WRITE_STALL_TIMEOUT_S)
        assert link.closed is None
        await pass_time(clock, 1)
        assert link.closed is not None
        assert link.closed.end is LinkEnd.SILENT
        assert link.buffered_bytes == 0
        raw.close()

    run(main, clock)


def test_a_closed_link_is_freed_even_if_its_owner_does_not_free_it() -> None:
    clock = MockClock()

    async def main() -> None:
        link, raw = server_and_raw()
        link.close()
        await pass_time(clock, 5)
        assert await receive_all(raw) == bytes((0x80 | CLOSE, 2)) + close_payload(1000)
        raw.close()

    run(main, clock)


def test_round_trips_are_measured_one_at_a_time() -> None:
    clock = MockClock()

    async def main() -> None:
        link, raw = server_and_raw()
        times: list[float] = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.deliver, list)
            link.measure_round_trips(times.append)
            for count in range(3):
                ping = raw.recv(100)
                assert (ping[0], len(ping)) == (0x80 | PING, 2 + ping[1])
                raw.send(frame(PONG, b"to another ping"))
                await pass_time(clock, 0.5)
                assert len(times) == count
                raw.send(frame(PONG, ping[2:]))
                await pass_time(clock, 4.5)
            assert len(times) == 3
            link.abort()
        raw.close()

    run(main, clock)


def test_a_long_message_passes_a_narrow_proxy_that_has_taken_all_of_it() -> None:
    clock = MockClock()

    async def main() -> None:
        (receiver, far) = server_and_raw()
        (sock, near) = socket_pair()
        sender = WebSocketLink(sock, is_client=True, subprotocol="test")
        held = bytearray()
        received = list[bytes]()
        partials = list[float]()
        receiver.on_partial = lambda: partials.append(trio.current_time())
        with near, far:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(sender.deliver, list)
                nursery.start_soon(receiver.deliver, received.extend)
                sender.send(bytes(MIB))
                for _ in range(40):
                    with suppress(BlockingIOError):
                        held += near.recv(MIB)
                    with suppress(BlockingIOError):
                        near.send(far.recv(MIB))
                    del held[: far.send(held[: 32 * KIB])]
                    await pass_time(clock, 1)
                assert (sender.closed, receiver.closed, received) == (None, None, [bytes(MIB)])
                assert len(partials) > 25
                sender.abort()
                receiver.abort()

    run(main, clock)


def test_a_client_sees_the_start_of_a_message_that_has_arrived_in_part() -> None:
    async def main() -> None:
        sock, raw = socket_pair()
        with raw:
            for received, start in ((b"\x82\x7e\x10", b""), (b"\x82\x7e\x10\x00abc", b"ab"), (b"\x02\x03xyz", b"xy")):
                link = WebSocketLink(sock.dup(), is_client=True, subprotocol="test", received=received)
                assert link.peek(2) == start
                link.abort()
        sock.close()

    run(main, MockClock())


def test_a_reader_that_says_nothing_lives_while_it_empties_the_kernels_buffer() -> None:
    clock = MockClock()

    async def main() -> None:
        link, raw = server_and_raw()
        with raw:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(link.deliver, list)
                for _ in range(40):
                    link.send(bytes(3 * KIB))
                assert not link.buffered_bytes
                for _ in range(2 * int(PING_TIMEOUT_S)):
                    raw.recv(4 * KIB)
                    await pass_time(clock, 1)
                assert link.closed is None
                await pass_time(clock, PING_TIMEOUT_S + 1)
                assert link.closed is not None

    run(main, clock)
