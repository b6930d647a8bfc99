"""The connection below HTTP/2: a quiet client is pinged, and its answer keeps the connection open."""

from __future__ import annotations

import socket

import pytest
import trio
import trio.testing

from coord.etcd.link import ByteLink
from coord.limits import PING_IDLE_S, PING_TIMEOUT_S
from coord.transport.budget import BufferBudget
from coord.transport.http2.frames import ACK, PING, frame
from coord.transport.timer import TICK_S, current_link_timer


def test_an_idle_client_is_pinged_and_stays_as_long_as_it_answers() -> None:
    async def main() -> None:
        near, far = socket.socketpair()
        near.setblocking(False)
        link = ByteLink(near)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.deliver, lambda messages: None)
            await trio.testing.wait_all_tasks_blocked()
            for _ in range(3):
                with trio.fail_after(PING_TIMEOUT_S):
                    data = await trio.to_thread.run_sync(far.recv, 100)
                assert data == frame(PING, 0, 0, bytes(8))
                far.send(frame(PING, ACK, 0, bytes(8)))
            assert link.closed is None
            far.close()
        link.abort()

    trio.run(main, clock=trio.testing.MockClock(rate=50))


@pytest.mark.parametrize("cause", ["nothing", "input", "full socket", "no leader"])
def test_the_timer_visits_an_idle_link_only_when_something_is_due(cause):
    async def main():
        near, far = socket.socketpair()
        near.setblocking(False)
        link = ByteLink(near)
        visits = []
        link.budget = BufferBudget(print)
        link.each_tick = lambda: visits.append(trio.current_time())
        with far:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(link.deliver, lambda messages: None)
                await trio.sleep(2.1)
                if cause == "input":
                    far.send(b"x")
                elif cause == "full socket":
                    link.send(bytes(1 << 20))
                elif cause == "no leader":
                    current_link_timer().wake_all()
        assert visits[:2] == [TICK_S, PING_IDLE_S + TICK_S if cause == "nothing" else 2.5]
        assert cause != "nothing" or trio.current_time() == PING_TIMEOUT_S + TICK_S

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
