"""One memory budget for the buffers of all clients of a node, like `maxmemory-clients` of Redis.

Each link reports what it holds: incomplete messages, and output that its client has not read. The more all hold
together, the harder the node reacts:

| above | the node |
| --- | --- |
| half of the limit | collects no large reply, and closes connections that make no progress |
| the limit | takes every client for a slow one: watchers and ranges wait |
| 1.5 times the limit | closes connections at once, because requests and the replies to writes cannot wait |

A connection makes progress when it holds less than before. So bytes that trickle into a message that never ends are no
progress.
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
    """A link, as the budget sees it."""

    peer: str

    def send_buffered(self) -> None:
        """Give the socket what it takes now."""

    def abort(self) -> None:
        """Drop the link and its buffers, and report that it holds nothing."""


class _Held(NamedTuple):
    size_bytes: int
    since: int
    """The tick of the last progress, or of the first byte."""
    has_progressed: bool


@define(eq=False)
class BufferBudget:
    """Adds up what links hold. `on_evicted(peer, held_bytes, total_bytes)` is called for each one that it closes."""

    on_evicted: Callable[[str, int, int], None]
    limit_bytes: int = CLIENT_BUFFERS_BYTES_MAX
    total_bytes: int = field(default=0, init=False)
    is_tight: bool = field(default=False, init=False)
    """True above half of the limit."""
    is_full: bool = field(default=False, init=False)
    """True above the limit."""
    _held: dict[Holder, _Held] = field(factory=dict, init=False)

    def update(self, link: Holder, size_bytes: int) -> None:
        """Note that `link` now holds `size_bytes`. This can close any link."""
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
        # This cannot wait for the timer: a crowd sends hundreds of megabytes between two ticks.
        if size_bytes > before.size_bytes and self.total_bytes > self.limit_bytes * 3 // 2:
            self._evict(sorted(self._large_holders(), key=self._eviction_order), self.total_bytes - self.limit_bytes)

    def on_tick(self, tick: int) -> None:
        """Close the stalled links that hold the most, while the budget is tight."""
        for link in tuple(self._held):
            # A socket becomes writable only when a third of its buffer is free, which takes a slow reader long.
            link.send_buffered()
        stalled = [link for link, held in self._held.items() if tick - held.since > _STALL_TICKS]
        stalled.sort(key=lambda link: -self._held[link].size_bytes)
        stalled_bytes = sum(self._held[link].size_bytes for link in stalled)
        # Links that hold little together are not the cause, so they stay.
        self._evict(stalled, min(self.total_bytes - self.limit_bytes // 2, stalled_bytes - self.limit_bytes // 4))
        if not self.is_tight:
            current_link_timer().remove(self)

    def _large_holders(self) -> list[Holder]:
        """Return all links but the smallest. These hold little together, so to close them would not help."""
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
