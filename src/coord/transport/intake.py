"""Handles what a client sends in turns, so that one read with thousands of requests holds up nobody else.

Nearly every read is handled at once, within the hub's call. If the time is up first, the task of the link does the
rest. Meanwhile the link is not read, so nothing piles up.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

import trio
from attrs import define

from coord.limits import INTAKE_TURN_S, SEND_BUFFER_HIGH_BYTES
from coord.transport.link import Link, LinkClosed

Steps = Iterator[float | None]
"""Work that yields None where it may pause, or the seconds for which it must."""


@define
class _Unfinished(Exception):
    """Ends `Link.deliver`, and so the reading."""

    steps: Steps
    pause_s: float


async def take_in_turns(link: Link, steps_for: Callable[[list[bytes]], Steps], done: Callable[[], None]) -> LinkClosed:
    """Run the steps for the messages of each read until the link ends, and return how. `done` ends each turn."""

    def turn(steps: Steps) -> None:
        ends = 0.0
        for pause_s in steps:
            now = trio.current_time()
            ends = ends or now + INTAKE_TURN_S
            if pause_s is not None or now > ends:
                done()
                raise _Unfinished(steps, pause_s or 0.0)
        done()

    rest: _Unfinished | None = None
    while True:
        try:
            if rest is not None:
                await trio.sleep(rest.pause_s)
                await link.wait_drained(SEND_BUFFER_HIGH_BYTES)
                turn(rest.steps)
                rest = None
            # While a client does not read its answers, nothing is read from it either.
            return await link.deliver(lambda messages: turn(steps_for(messages)), SEND_BUFFER_HIGH_BYTES)
        except _Unfinished as unfinished:
            rest = unfinished
        except LinkClosed as end:
            return end
