"""Decides, from how closely messages follow each other, when the poller should busy-poll instead of sleeping.

A sleeping CPU needs 30 to 60 µs to wake up, which is longer than the work for many messages. If a few callers wait for
each other's answers, the next message arrives within about a millisecond, and busy polling finds it at once.

The kernel often schedules the receiver of a message on the sender's CPU, where it must wait until the sender sleeps. So
in such an exchange, the sender yields its CPU after each message.

With many connections, several messages arrive during one sleep. Polling and yielding would then only take CPU time from
other processes.
"""

from __future__ import annotations

import os
from typing import Final

BUSY_POLL_S: Final = 0.0015
"""How long to busy-poll for the next message. Busy polling is used only while the average gap between messages is at
most this long. The value covers a slow processor, on which the leader and a client work for about 1 ms between a
follower's answer and its next entry."""
SINGLE_SOCKET_PASSES: Final = 3
"""Busy polling starts after this many polls in a row that each found a single readable socket, which was one of the two
sockets read most recently. That pattern indicates a ping-pong exchange."""
DISPLACED_S: Final = 0.001
"""If one iteration of busy polling takes this long, the process was preempted, so another process needs the CPU."""
SHARED_S: Final = 0.00003
"""If one iteration of busy polling takes this long, another process has briefly run on this CPU in between."""
SHARED_POLLS: Final = 1
"""The poller stops spinning and sleeps once more than this many polls have shown that it shares its CPU. A process that
never sleeps stays on its CPU even if other CPUs are idle, and so does the next process that is woken there."""
DISPLACED_GAP_S: Final = 1.0
"""The value to which the average gap between messages is set when another process needs the CPU. That turns busy
polling off until the average has decayed, about fifty messages later."""
GAP_WEIGHT: Final = 1 / 8
"""The weight of the newest sample in the moving average of the gap between messages."""


class BusyPoll:
    """Decides whether to busy-poll, from which sockets were read last and the average gap between messages."""

    __slots__ = ("_gap_s", "_last", "_last_but_one", "_single_passes", "is_active")

    def __init__(self) -> None:
        self._last = self._last_but_one = -1
        self._single_passes = 0
        self._gap_s = DISPLACED_GAP_S
        self.is_active = False
        """True if busy polling is worthwhile, because this process and its peer answer each other in quick
        succession."""

    def found(self, found: list[tuple[int, int]]) -> None:
        """Record the `(descriptor, events)` pairs that one poll returned, and update `is_active`."""
        fd = found[0][0]
        if len(found) > 1 or (fd != self._last and fd != self._last_but_one):
            self._single_passes = 0
        else:
            self._single_passes += 1
        if fd != self._last:
            self._last, self._last_but_one = fd, self._last
        self.is_active = self._single_passes >= SINGLE_SOCKET_PASSES and self._gap_s <= BUSY_POLL_S

    def sent(self) -> None:
        """Yield the CPU after a message was sent, if busy polling is active, so that the receiver can run at once."""
        if self.is_active:
            os.sched_yield()

    def waited(self, gap_s: float) -> None:
        """Add the time that the poller waited for a readable socket to the moving average."""
        self._gap_s += (gap_s - self._gap_s) * GAP_WEIGHT

    def displaced(self) -> None:
        """Turn busy polling off for a while, because another process needs the CPU."""
        self._gap_s = DISPLACED_GAP_S
        self.is_active = False
