"""Decides when a client that competes for a key nonstop must pause ("rest"), so that slower clients can write. Pure.

A compare-and-set succeeds only if nobody writes between its read and its write. A client that is far away, or whose
`change` is slow, therefore needs a moment in which *all* busy clients are quiet. Random pauses hardly ever give it one,
and it cannot ask for one, because a failed compare leaves no trace that others could see. The leader's turns help only
the clients that ask for them, which those of release 2.0 do not, and neither does an `increment`.

So busy clients synchronize their pauses through the one thing that they all see, the revision. They rest when it passes
a multiple of a power of two, and they choose the smallest power whose multiples are at least `BUSY_S` apart. Clients
that choose different powers still meet at the multiples of the larger one. A client rests only between two calls, so
every call in progress, however long it has been losing, soon has the key to itself.

A client rests only if it has recently lost a race for the key, because most busy clients have no rival at all. The
price is that a single nonstop writer, which never loses, can starve a slower one.
"""

from __future__ import annotations

import math
from typing import Final

from attrs import define, field

BUSY_S: Final = 0.8
"""A client that updates a key nonstop pauses at intervals of one to two times this many seconds, so that slower clients
can write.

A slow client's update with the default timeout therefore gets at least two such chances."""
REST_S: Final = 0.2
"""A pause that lets slower clients write takes at least this long, but never more than a quarter of the call's timeout.
That leaves another client time for a failed compare-and-set and its retry, if each takes at most half as long."""
_REST_S_MAX: Final = 0.7
_RIVALS: Final = 8
"""The pause that lets slower clients write is extended by the time of this many compare-and-set attempts.

At the start of a pause, each of the other busy clients still finishes its current update, which takes one attempt
each."""
_CREDIT_S_MAX: Final = 0.25
_REVISION_BITS: Final = 64


@define
class Pace:
    """Tracks how busily one client has been updating one key, and when it must pause to let other clients write."""

    round_s: float = 0.0
    """The average duration of one compare-and-set attempt in the last successful call."""
    rest_from: float = -math.inf
    rest_s: float = 0.0
    _lost_at: float = -math.inf
    _revision: int = 0
    _passed_at: list[float] = field(factory=list)
    """At index n: the time at which the key's revision last crossed a multiple of 2**n."""
    _changed_at: float = -math.inf
    """When the client last switched between having calls in progress for this key and having none."""
    _credit_s: float = 0.0
    """The time spent in calls minus the idle time between them, capped. While it is positive, the client counts as
    busy."""

    def resume(self, now: float) -> None:
        """Record that a call for the key begins after an idle period. A long idle period resets the pacing."""
        self._credit_s -= max(now - max(self._changed_at, self.rest_from + self.rest_s), 0.0)
        self._changed_at = now
        if self._credit_s < 0:
            self._credit_s = 0.0
            self._revision = 0
            self._passed_at = [now] * _REVISION_BITS

    def pause(self, now: float) -> None:
        """Record that the client's last call in progress for this key has ended."""
        self._credit_s = min(self._credit_s + now - self._changed_at, _CREDIT_S_MAX)
        self._changed_at = now

    def is_contended(self, now: float) -> bool:
        """Return whether this client has recently lost a race for the key, or has met a rival at the leader."""
        return now - self._lost_at < 2 * BUSY_S

    def note_rival(self, now: float) -> None:
        """Record that another client competes for the key."""
        self._lost_at = now

    def note_write(self, revision: int, tries: int, took_s: float, now: float) -> None:
        """Record a call that succeeded at `revision`, and start a pause for other clients' sake if one is due."""
        self.round_s = took_s / tries
        if tries > 1:
            self._lost_at = now
        powers = (self._revision ^ revision).bit_length() if self._revision else 0
        self._revision = revision
        if powers and now - self._passed_at[powers - 1] >= BUSY_S and self.is_contended(now):
            self.rest_from = now
            self.rest_s = min(REST_S + _RIVALS * self.round_s, _REST_S_MAX)
        self._passed_at[:powers] = [max(now, self.rest_from + self.rest_s)] * powers
