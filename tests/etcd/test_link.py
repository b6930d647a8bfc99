"""The connection below HTTP/2: a quiet client is pinged, and its answer keeps the connection open."""

from __future__ import annotations

import socket

import trio
import trio.testing

from coord.etcd.link import ByteLink
from coord.limits import PING_TIMEOUT_S
from coord.transport.http2.frames import ACK, PING, frame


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
