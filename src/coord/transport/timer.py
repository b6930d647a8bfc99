"""One timer for all links: for pings, incomplete messages, stalled writes and closing links.

A deadline for each message would need a cancel scope. Here, a link only notes the number of the current tick.
"""

from __future__ import annotations

import math
from typing import Final, Protocol
from weakref import WeakKeyDictionary

from coord.runtime.current import current_loop
from coord.runtime.loop import Loop

TICK_S: Final = 0.5


def ticks(seconds: float) -> int:
    """Return how many ticks are at least `seconds`."""
    return math.ceil(seconds / TICK_S)


class Kept(Protocol):
    """A link, as the keeper sees it."""

    def on_tick(self, tick: int) -> None:
        """Check what is overdue at `tick`."""


class LinkTimer:
    """Calls every link once a tick.

    Time is counted in ticks, not read from a clock. After a pause of this process, only one tick has passed. So no link
    is given up while its data waits unread in the socket (S11).
    """

    def __init__(self, loop: Loop) -> None:
        self.tick = 0
        self._loop = loop
        self._kept: dict[Kept, None] = {}
        self._is_running = False

    def add(self, kept: Kept) -> None:
        """Call `kept` at each tick until it is removed."""
        self._kept[kept] = None
        if not self._is_running:
            self._is_running = True
            self._loop.spawn(self._run, name="coord.transport.timer")

    def remove(self, kept: Kept) -> None:
        """Stop calling `kept`. Unknown ones are ignored."""
        self._kept.pop(kept, None)

    async def _run(self) -> None:
        try:
            while self._kept:
                await self._loop.sleep(TICK_S)
                self.tick += 1
                for kept in tuple(self._kept):
                    kept.on_tick(self.tick)
        finally:
            self._is_running = False


_KEEPERS: Final[WeakKeyDictionary[object, LinkTimer]] = WeakKeyDictionary()


def current_link_timer() -> LinkTimer:
    """Return the keeper of this run of the event loop, and create it if needed."""
    loop = current_loop()
    run = loop.run()
    keeper = _KEEPERS.get(run)
    if keeper is None:
        keeper = _KEEPERS[run] = LinkTimer(loop)
    return keeper
