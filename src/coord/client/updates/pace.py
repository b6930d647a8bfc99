"""When a client that writes one key without pause takes a rest, so that slower clients get their writes in. Pure.

A compare-and-set succeeds only if nobody writes between its read and its write. A client that is far away, or whose
`change` is slow, therefore needs a moment in which *all* busy clients are quiet. Random pauses hardly ever give it one,
and it cannot ask for one, because a failed compare leaves no trace that others could see.

So busy clients agree on such moments by the one thing that they all see, the revision. They rest when it passes a
multiple of a power of two, and they choose the smallest power whose multiples are at least `BUSY_S` apart. Clients that
choose different powers still meet at the multiples of the larger one. A client rests only between two calls, so every
call that is under way, however long it has been losing, soon has the key to itself.
"""

from __future__ import annotations

import math
from typing import Final

from attrs import define, field

BUSY_S: Final = 0.8
"""Rests are between once and twice this far apart, so that a call with the default timeout meets at least two."""
REST_S: Final = 0.2
"""The shortest rest. A rival that needs half of this for one try is sure to succeed in it."""
_REST_S_MAX: Final = 0.7
_RIVALS: Final = 8
"""A rest begins with one round for each rival that still has to finish its call. It is longer by this many rounds."""
_CREDIT_S_MAX: Final = 0.25
_REVISION_BITS: Final = 64


@define
class Pace:
    """How one client has lately used one key."""

    round_s: float = 0.0
    """How long one try of the last successful call took."""
    rest_from: float = -math.inf
    rest_s: float = 0.0
    _lost_at: float = -math.inf
    _revision: int = 0
    _passed_at: list[float] = field(factory=list)
    """For each power of two, when the revision last passed one of its multiples."""
    _changed_at: float = -math.inf
    """When the client last began or ceased to use the key."""
    _credit_s: float = 0.0
    """The time in calls less the time between them. While this stays positive, the client counts as busy."""

    def resume(self, now: float) -> None:
        """Note that a call begins while no other one is under way."""
        self._credit_s -= max(now - max(self._changed_at, self.rest_from + self.rest_s), 0.0)
        self._changed_at = now
        if self._credit_s < 0:
            self._credit_s = 0.0
            self._revision = 0
            self._passed_at = [now] * _REVISION_BITS

    def pause(self, now: float) -> None:
        """Note that the last call has ended."""
        self._credit_s = min(self._credit_s + now - self._changed_at, _CREDIT_S_MAX)
        self._changed_at = now

    def is_contended(self, now: float) -> bool:
        """Return whether the client has lately lost a race for the key."""
        return now - self._lost_at < 2 * BUSY_S

    def note_write(self, revision: int, tries: int, took_s: float, now: float) -> None:
        """Note a call that has succeeded at `revision`, and begin a rest if one is due."""
        self.round_s = took_s / tries
        if tries > 1:
            self._lost_at = now
        powers = (self._revision ^ revision).bit_length() if self._revision else 0
        self._revision = revision
        if powers and now - self._passed_at[powers - 1] >= BUSY_S:
            rivals = _RIVALS if self.is_contended(now) else 0
            self.rest_from = now
            self.rest_s = min(REST_S + rivals * self.round_s, _REST_S_MAX)
        self._passed_at[:powers] = [max(now, self.rest_from + self.rest_s)] * powers
