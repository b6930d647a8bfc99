"""One timer for all links: for pings, incomplete messages, stalled writes and closing links.

A deadline for each message would need a cancel scope. Here, a link only notes the number of the current tick.
A node has thousands of idle links, so those sleep until their next ping is due.
"""

from __future__ import annotations

import math
from typing import Final, Protocol
from weakref import WeakKeyDictionary, ref

from coord.runtime.current import current_loop
from coord.runtime.loop import Loop

TICK_S: Final = 0.5
"""Half of the shortest time that a link counts."""


def ticks(seconds: float) -> int:
    """Return how many ticks are at least `seconds`."""
    return math.ceil(seconds / TICK_S)


class Ticked(Protocol):
    """A link, or the budget of their buffers."""

    def on_tick(self, tick: int) -> None:
        """Check what is overdue at `tick`."""


class LinkTimer:
    """Calls each link that is awake once a tick.

    Time is counted in ticks, not read from a clock. After a pause of this process, only one tick has passed. So no link
    is given up while its data waits unread in the socket (S11).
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
        """Stop calling `link`. Unknown ones are ignored."""
        self._links.pop(link, None)
        self._end_sleep(link)

    def sleep(self, link: Ticked, until: int) -> None:
        """Do not call `link` before a later tick, unless it is added again."""
        self.remove(link)
        self._sleeping[link] = until
        self._waking.setdefault(until, {})[link] = None

    def wake_all(self) -> None:
        """Call all links at the next tick."""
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
"""A timer refers to its event loop, so a strong value would keep its key for good. Its links and its task keep it."""


def current_link_timer() -> LinkTimer:
    """Return the timer of this run of the event loop, and create it if needed."""
    loop = current_loop()
    run = loop.run()
    known = _TIMERS.get(run)
    if known is None or (timer := known()) is None:
        timer = LinkTimer(loop)
        _TIMERS[run] = ref(timer)
    return timer
