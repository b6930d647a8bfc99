"""One timer that drives the timeouts of all links: for pings, incomplete messages, stalled writes and closing.

A deadline for each message would need a cancel scope, which is expensive. Instead, a link only records the number of
the current tick. A node has thousands of idle links, so the timer skips an idle link until its next ping is due.
"""

from __future__ import annotations

import math
from typing import Final, Protocol
from weakref import WeakKeyDictionary, ref

from coord.loops.current import current_loop
from coord.loops.loop import Loop

TICK_S: Final = 0.5
"""The interval between timer ticks. It is half of the shortest timeout that a link uses."""


def ticks(seconds: float) -> int:
    """Convert `seconds` to a number of timer ticks, rounding up."""
    return math.ceil(seconds / TICK_S)


class Ticked(Protocol):
    """An object that `LinkTimer` calls at each tick: a link, or the `BufferBudget`."""

    def on_tick(self, tick: int) -> None:
        """Handle any timeouts that have expired by tick number `tick`."""


class LinkTimer:
    """Calls `on_tick` of every registered link once per tick, except for links that were put to sleep.

    Time is counted in ticks, not read from a clock. However long this process is paused, only one tick passes. A link
    is therefore never closed as silent while its data waits unread in the socket (S11).
    """

    def __init__(self, loop: Loop) -> None:
        self.tick = 0
        self._loop = loop
        self._links: dict[Ticked, None] = {}
        self._sleeping: dict[Ticked, int] = {}
        self._waking: dict[int, dict[Ticked, None]] = {}
        """The sleeping links, by the tick at which they wake."""
        self._is_running = False

    def add(self, link: Ticked) -> None:
        """Call `link` at each tick until it is removed or sleeps."""
        self._end_sleep(link)
        self._links[link] = None
        if not self._is_running:
            self._is_running = True
            self._loop.spawn(self._run, name="link timer")

    def remove(self, link: Ticked) -> None:
        """Stop calling `link`. Do nothing if it is not registered."""
        self._links.pop(link, None)
        self._end_sleep(link)

    def sleep(self, link: Ticked, until: int) -> None:
        """Stop calling `link` until tick number `until`, or until it is passed to `add` again."""
        self.remove(link)
        self._sleeping[link] = until
        self._waking.setdefault(until, {})[link] = None

    def wake_all(self) -> None:
        """Wake all sleeping links, so that every link is called at the next tick."""
        for link in tuple(self._sleeping):
            self.add(link)

    def _end_sleep(self, link: Ticked) -> None:
        if link in self._sleeping:
            del self._waking[self._sleeping.pop(link)][link]

    async def _run(self) -> None:
        try:
            while self._links or self._sleeping:
                await self._loop.sleep(TICK_S)
                self.tick += 1
                for link in self._waking.pop(self.tick, ()):
                    del self._sleeping[link]
                    self._links[link] = None
                for link in tuple(self._links):
                    link.on_tick(self.tick)
        finally:
            self._is_running = False


_TIMERS: Final[WeakKeyDictionary[object, ref[LinkTimer]]] = WeakKeyDictionary()
"""The timer of each run of an event loop. The values are weak references too: a timer refers to its event loop, so a
strong reference would keep the key alive forever. A timer is kept alive by its links and its task."""


def current_link_timer() -> LinkTimer:
    """Return the timer of this run of the event loop, and create it if needed."""
    loop = current_loop()
    run = loop.run()
    known = _TIMERS.get(run)
    if known is None or (timer := known()) is None:
        timer = LinkTimer(loop)
        _TIMERS[run] = ref(timer)
    return timer
