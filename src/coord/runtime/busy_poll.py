"""Busy polling: decides, by how closely messages follow each other, when the poller does not sleep.

A sleeping CPU needs 30 to 60 µs to wake up, which is longer than the work for many messages. If a few callers
wait for each other's answers, the next message arrives within about a millisecond, and busy polling finds it at once.

The kernel often puts the receiver of a message on the sender's CPU, where it must wait until the sender sleeps.
So in such an exchange, the sender yields its CPU after each message.

With many connections, a sleep collects several messages. Polling and yielding would then only take CPU time from
others.
"""

from __future__ import annotations

import os
from typing import Final

BUSY_POLL_S: Final = 0.0015
"""How long to poll for the next message, if the average time between messages is not longer. On a slow processor, the
leader and a client work for about 1 ms between a follower's answer and its next entry."""
SINGLE_SOCKET_PASSES: Final = 3
"""Polling starts after this many passes in a row with one readable socket, out of the same two."""
DISPLACED_S: Final = 0.001
"""If one poll takes this long, another process needs the CPU."""
SHARED_S: Final = 0.00003
"""If one poll takes this long, another process had a turn on this CPU."""
SHARED_POLLS: Final = 1
"""After more such polls the poller sleeps. A process that never sleeps stays on its CPU, even if others are idle,
and so does the next one that is woken there."""
DISPLACED_GAP_S: Final = 1.0
"""Counts as the time to the next message after such a case. Busy polling ends, and is tried again some fifty messages
later."""
GAP_WEIGHT: Final = 1 / 8
"""The weight of the last time in the average time between messages."""


class BusyPoll:
    """Knows which sockets were read last, and the time between messages."""

    __slots__ = ("_gap_s", "_last", "_last_but_one", "_single_passes", "is_active")

    def __init__(self) -> None:
        self._last = self._last_but_one = -1
        self._single_passes = 0
        self._gap_s = DISPLACED_GAP_S
        self.is_active = False
        """True if busy polling is worthwhile, because two sides answer each other closely."""

    def found(self, found: list[tuple[int, int]]) -> None:
        """Note the events of a pass, as pairs of descriptor and events."""
        fd = found[0][0]
        if len(found) > 1 or (fd != self._last and fd != self._last_but_one):
            self._single_passes = 0
        else:
            self._single_passes += 1
        if fd != self._last:
            self._last, self._last_but_one = fd, self._last
        self.is_active = self._single_passes >= SINGLE_SOCKET_PASSES and self._gap_s <= BUSY_POLL_S

    def sent(self) -> None:
        """Yield the CPU to the receiver of a message, if it is the only one at work."""
        if self.is_active:
            os.sched_yield()

    def waited(self, gap_s: float) -> None:
        """Note how long it took until something was readable."""
        self._gap_s += (gap_s - self._gap_s) * GAP_WEIGHT

    def displaced(self) -> None:
        """Note that other processes need the CPU."""
        self._gap_s = DISPLACED_GAP_S
        self.is_active = False
