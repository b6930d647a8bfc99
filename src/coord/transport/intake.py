"""Handles what a client sends in turns, so that one read with thousands of requests holds up nobody else.

Nearly every read is handled at once, within the poller's call. If the time is up first, the task of the link does the
rest. Meanwhile the link is not read, so nothing piles up. Such links take their turns one at a time, so that a crowd
of them pauses the loop no longer than one.

A decoded message can take thirty times the memory of its bytes. So large messages are handled one after the other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

import trio
from attrs import define, field

from coord.limits import INTAKE_TURN_S, SEND_BUFFER_HIGH_BYTES, SHORT_MESSAGE_BYTES
from coord.transport.link import Link, LinkClosed

LARGE_MESSAGE_BYTES: Final = 16 * SHORT_MESSAGE_BYTES

Steps = Iterator["float | Steps | None"]
"""Work that yields None where it may pause, or the seconds for which it must.

For a message above `LARGE_MESSAGE_BYTES`, it yields the steps of that message, and goes on when these have run.
"""


@define
class _Unfinished(Exception):
    """Ends `Link.deliver`, and so the reading."""

    steps: Steps
    waits_for: float | Steps


@define
class _Turns:
    """What the links of one event loop share."""

    lock: trio.Lock = field(factory=trio.Lock)
    large_lock: trio.Lock = field(factory=trio.Lock)
    """Held from the first step of a large message to the last. Its holder never waits for its client."""
    busy_until: float = float("-inf")
    """A turn has just used up its time. Until then, long reads wait for a turn of their own."""

    def turn(self, steps: Steps, done: Callable[[], None], deadline: float = 0.0) -> None:
        """Run steps until the time is up. Raises `_Unfinished` if some are left."""
        for waits_for in steps:
            now = trio.current_time()
            deadline = deadline or now + INTAKE_TURN_S
            if waits_for is not None or now > deadline:
                done()
                if now > deadline:
                    self.busy_until = trio.current_time() + INTAKE_TURN_S
                raise _Unfinished(steps, waits_for or 0.0)
        done()

    async def next_turn(self, steps: Steps, done: Callable[[], None]) -> None:
        """Wait for a turn, and take it."""
        async with self.lock:
            self.turn(steps, done, trio.current_time() + INTAKE_TURN_S)

    async def run_large(self, steps: Steps, done: Callable[[], None]) -> None:
        """Wait for earlier large messages, and run all steps of this one in turns."""
        async with self.large_lock:
            while True:
                with suppress(_Unfinished):
                    return await self.next_turn(steps, done)


_TURNS: Final[trio.lowlevel.RunVar[_Turns | None]] = trio.lowlevel.RunVar("coord.transport.intake")


def run_at_once(steps: Steps) -> None:
    """Run steps without a pause."""
    for waits_for in steps:
        if isinstance(waits_for, Iterator):
            run_at_once(waits_for)


async def read_in_turns(link: Link, steps_for: Callable[[list[bytes]], Steps], done: Callable[[], None]) -> LinkClosed:
    """Run the steps for the messages of each read until the link ends, and return how. `done` ends each turn."""
    # A message that waits for its turn must go with its link, because the budget no longer counts it.
    with trio.CancelScope() as scope:
        link.on_abort = scope.cancel  # type: ignore[misc]  # `Link` has no slots, its subclasses do
        return await _read(link, steps_for, done)
    assert link.closed is not None
    return link.closed


async def _read(link: Link, steps_for: Callable[[list[bytes]], Steps], done: Callable[[], None]) -> LinkClosed:
    turns = _TURNS.get(None) or _Turns()
    _TURNS.set(turns)

    def handle(messages: list[bytes]) -> None:
        if sum(map(len, messages)) > SHORT_MESSAGE_BYTES and trio.current_time() < turns.busy_until:
            raise _Unfinished(steps_for(messages), 0.0)
        turns.turn(steps_for(messages), done)

    rest: _Unfinished | None = None
    while True:
        try:
            if rest is not None:
                if isinstance(rest.waits_for, Iterator):
                    await turns.run_large(rest.waits_for, done)
                else:
                    await trio.sleep(rest.waits_for)
                await link.wait_drained(SEND_BUFFER_HIGH_BYTES)
                await turns.next_turn(rest.steps, done)
                rest = None
            # While a client does not read its answers, nothing is read from it either.
            return await link.deliver(handle, SEND_BUFFER_HIGH_BYTES)
        except _Unfinished as unfinished:
            rest = unfinished
        except LinkClosed as end:
            return end
