"""Handles what a client sends in turns, so that one read with thousands of requests holds up nobody else.

Nearly every read is handled at once, within the hub's call. If the time is up first, the task of the link does the
rest. Meanwhile the link is not read, so nothing piles up. Such links take their turns one at a time, so that a crowd
of them pauses the loop no longer than one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import trio
from attrs import define, field

from coord.limits import INTAKE_TURN_S, SEND_BUFFER_HIGH_BYTES, SHORT_MESSAGE_BYTES
from coord.transport.link import Link, LinkClosed

Steps = Iterator[float | None]
"""Work that yields None where it may pause, or the seconds for which it must."""


@define
class _Unfinished(Exception):
    """Ends `Link.deliver`, and so the reading."""

    steps: Steps
    pause_s: float


@define
class _Queue:
    """What the links of one event loop share."""

    lock: trio.Lock = field(factory=trio.Lock)
    busy_until: float = float("-inf")
    """A turn has just used up its time. Until then, long reads wait for a turn of their own."""


_QUEUE: Final[trio.lowlevel.RunVar[_Queue | None]] = trio.lowlevel.RunVar("coord.transport.intake")


async def take_in_turns(link: Link, steps_for: Callable[[list[bytes]], Steps], done: Callable[[], None]) -> LinkClosed:
    """Run the steps for the messages of each read until the link ends, and return how. `done` ends each turn."""
    queue = _QUEUE.get(None) or _Queue()
    _QUEUE.set(queue)

    def take(messages: list[bytes]) -> None:
        if sum(map(len, messages)) > SHORT_MESSAGE_BYTES and trio.current_time() < queue.busy_until:
            raise _Unfinished(steps_for(messages), 0.0)
        turn(steps_for(messages))

    def turn(steps: Steps, ends: float = 0.0) -> None:
        for pause_s in steps:
            now = trio.current_time()
            ends = ends or now + INTAKE_TURN_S
            if pause_s is not None or now > ends:
                done()
                if now > ends:
                    queue.busy_until = trio.current_time() + INTAKE_TURN_S
                raise _Unfinished(steps, pause_s or 0.0)
        done()

    rest: _Unfinished | None = None
    while True:
        try:
            if rest is not None:
                await trio.sleep(rest.pause_s)
                await link.wait_drained(SEND_BUFFER_HIGH_BYTES)
                async with queue.lock:
                    turn(rest.steps, trio.current_time() + INTAKE_TURN_S)
                rest = None
            # While a client does not read its answers, nothing is read from it either.
            return await link.deliver(take, SEND_BUFFER_HIGH_BYTES)
        except _Unfinished as unfinished:
            rest = unfinished
        except LinkClosed as end:
            return end
