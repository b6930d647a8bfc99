"""One memory budget for the buffers of all clients of a node, like `maxmemory-clients` of Redis.

Each link reports how many bytes it buffers: partly received messages, and output that its client has not read. The
larger the total, the harder the node reacts:

- Above half of the limit, it builds no large reply in memory, and closes connections that make no progress.
- Above the limit, it treats every client as a slow reader, so watchers and range reads wait.
- Above 1.5 times the limit, it closes connections immediately, because incoming requests and the replies to writes
  cannot be held back.

A connection makes progress when its buffers shrink. A client that trickles bytes into a message that never ends
therefore makes no progress.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from itertools import accumulate
from typing import Final, NamedTuple, Protocol

from attrs import define, field

from coord.limits import CLIENT_BUFFERS_BYTES_MAX, CLIENT_BUFFERS_STALL_S
from coord.transport.timer import current_link_timer, ticks

_STALL_TICKS: Final = ticks(CLIENT_BUFFERS_STALL_S)


class Holder(Protocol):
    """The part of a link's interface that `BufferBudget` needs to flush or evict the link."""

    peer: str

    def send_buffered(self) -> None:
        """Write as much buffered output as the socket accepts without blocking."""

    def abort(self) -> None:
        """Drop the connection, free its buffers, and report a size of zero to the budget."""


class _Held(NamedTuple):
    size_bytes: int
    since: int
    """The timer tick at which the link's buffers last shrank. If they never did, the tick at which it began to
    buffer."""
    has_progressed: bool


@define(eq=False)
class BufferBudget:
    """Adds up the bytes that client links buffer, and evicts links when the total is too large.

    `on_evicted(peer, held_bytes, total_bytes)` is called for each link that is closed for that reason.
    """

    on_evicted: Callable[[str, int, int], None]
    limit_bytes: int = CLIENT_BUFFERS_BYTES_MAX
    total_bytes: int = field(default=0, init=False)
    is_tight: bool = field(default=False, init=False)
    """True while `total_bytes` is above half of `limit_bytes`."""
    is_full: bool = field(default=False, init=False)
    """True while `total_bytes` is above `limit_bytes`."""
    _held: dict[Holder, _Held] = field(factory=dict, init=False)

    def update(self, link: Holder, size_bytes: int) -> None:
        """Record that `link` now buffers `size_bytes`. If the total is too large, this may evict any link."""
        timer = current_link_timer()
        before = self._held.pop(link, None) or _Held(0, timer.tick, False)
        if size_bytes >= before.size_bytes:
            self._held[link] = _Held(size_bytes, before.since, before.has_progressed)
        elif size_bytes:
            self._held[link] = _Held(size_bytes, timer.tick, True)
        self.total_bytes += size_bytes - before.size_bytes
        self.is_tight = self.total_bytes > self.limit_bytes // 2
        self.is_full = self.total_bytes > self.limit_bytes
        if self.is_tight:
            timer.add(self)
        # Evict now instead of at the next timer tick: many clients together can send hundreds of megabytes between two
        # ticks.
        if size_bytes > before.size_bytes and self.total_bytes > self.limit_bytes * 3 // 2:
            self._evict(sorted(self._large_holders(), key=self._eviction_order), self.total_bytes - self.limit_bytes)

    def on_tick(self, tick: int) -> None:
        """Evict the stalled links with the largest buffers, while the total is above half of the limit."""
        for link in tuple(self._held):
            # Try to write now, so that a slow reader's progress is noticed. The kernel reports a socket as writable
            # only when a third of its buffer is free, which can take a long time.
            link.send_buffered()
        stalled = [link for link, held in self._held.items() if tick - held.since > _STALL_TICKS]
        stalled.sort(key=lambda link: -self._held[link].size_bytes)
        stalled_bytes = sum(self._held[link].size_bytes for link in stalled)
        # Stalled links may keep a quarter of the limit between them. Below that, they are not the cause of the
        # shortage.
        self._evict(stalled, min(self.total_bytes - self.limit_bytes // 2, stalled_bytes - self.limit_bytes // 4))
        if not self.is_tight:
            current_link_timer().remove(self)

    def _large_holders(self) -> list[Holder]:
        """Return the links that are worth evicting.

        The smallest links, which together buffer at most a quarter of the limit, are left out, because closing them
        would free little memory.
        """
        links = sorted(self._held, key=lambda link: self._held[link].size_bytes)
        totals = list(accumulate(self._held[link].size_bytes for link in links))
        return links[bisect_right(totals, self.limit_bytes // 4) :]

    def _eviction_order(self, link: Holder) -> tuple[int, int]:
        held = self._held[link]
        return held.since if held.has_progressed else -1, -held.size_bytes

    def _evict(self, links: list[Holder], excess_bytes: int) -> None:
        for link in links:
            if excess_bytes <= 0:
                return
            size_bytes = self._held[link].size_bytes
            excess_bytes -= size_bytes
            self.on_evicted(link.peer, size_bytes, self.total_bytes)
            link.abort()
