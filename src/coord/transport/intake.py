"""Processes a client's input in time slices ("turns"), so that a burst of requests does not block other clients.

Nearly every read is processed completely inside the poller's callback. If the time slice runs out first, the link's own
task processes the rest in further slices. The link is not read meanwhile, so no input piles up. Such links take their
slices one at a time, so any number of such links stall the event loop no longer than a single one does.

A decoded message can take thirty times as much memory as its bytes, so only one large message is processed at a time.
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
"""A generator that does work in steps. It yields None where it may be paused, or a number of seconds for which it must
be paused.

For a message above `LARGE_MESSAGE_BYTES`, it yields a nested generator that processes this message, and it is resumed
when the nested one has finished."""


@define
class _Unfinished(Exception):
    """Raised when a time slice ends with work left.

    It propagates out of `Link.deliver`, which stops reading the link.
    """

    steps: Steps
    waits_for: float | Steps


@define
class _Turns:
    """The state that all links of one event loop share, so that they take their time slices one at a time."""

    lock: trio.Lock = field(factory=trio.Lock)
    large_lock: trio.Lock = field(factory=trio.Lock)
    """Held while a large message is processed, so that only one is in memory in decoded form. The holder never waits
    for its client, so a slow client cannot block the others."""
    busy_until: float = float("-inf")
    """Until this time, the event loop counts as busy with client input. It is set shortly ahead whenever a link uses up
    its time slice. Meanwhile, a large amount of input from any link is not processed immediately, but queues for a time
    slice of its own."""

    def turn(self, steps: Steps, done: Callable[[], None], deadline: float = 0.0) -> None:
        """Run `steps`, a generator that processes a client's input, for one time slice, and then call `done`.

        Raises `_Unfinished` if the time runs out, or if the generator asks to wait.
        """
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
        """Wait until no other link is using a time slice, and then run `steps` for one slice."""
        async with self.lock:
            self.turn(steps, done, trio.current_time() + INTAKE_TURN_S)

    async def run_large(self, steps: Steps, done: Callable[[], None]) -> None:
        """Wait until earlier large messages are finished, and then run all `steps` of this message, slice by slice."""
        async with self.large_lock:
            while True:
                with suppress(_Unfinished):
                    return await self.next_turn(steps, done)


_TURNS: Final[trio.lowlevel.RunVar[_Turns | None]] = trio.lowlevel.RunVar("coord.transport.intake")


def run_at_once(steps: Steps) -> None:
    """Run all `steps`, including nested ones, to the end, ignoring any pauses that they ask for."""
    for waits_for in steps:
        if isinstance(waits_for, Iterator):
            run_at_once(waits_for)


async def read_in_turns(link: Link, steps_for: Callable[[list[bytes]], Steps], done: Callable[[], None]) -> LinkClosed:
    """Process the link's incoming messages in time slices until the link closes, and return why it closed.

    `steps_for` returns the work for the messages of one read. `done` is called at the end of each slice.
    """
    # Cancel the processing when the link is aborted. That frees any message that still waits for a time slice, whose
    # memory the buffer budget no longer counts.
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
