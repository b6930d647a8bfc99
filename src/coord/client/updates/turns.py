"""The turns that the callers of one client take at a key. Pure.

Without turns, n concurrent updates cost about n²/2 writes, because each round of compare-and-set has only one winner.
A turn only saves calls, and the compare-and-set still decides. So nothing breaks when a turn is taken away.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NamedTuple

from attrs import define, field

from coord.client.updates.pace import Pace
from coord.types import KeyValue

TURN_S: Final = 1.0
"""After this time the next caller goes ahead. The holder's `change` may be slow, or may itself wait for a turn."""
IDLE_LINES_MAX: Final = 128
"""The client remembers its pace at this many keys that nobody is updating."""
_IDLE_VALUE_BYTES_MAX: Final = 64
_WAIT_SHARE_MAX: Final = 0.25
"""A rest, or the wait for one slow holder, takes at most this share of a caller's timeout."""


class Seen(NamedTuple):
    """The state of a key. An absent key has no value, and revision 0."""

    value: bytes | None
    mod_revision: int

    @staticmethod
    def of(pair: KeyValue | None) -> Seen:
        """Return the state that a read has found."""
        return Seen(None, 0) if pair is None else Seen(pair.value, pair.mod_revision)


@define(eq=False)
class Turn:
    """One caller's place in the line for a key."""

    key: bytes
    timeout: float
    wake: Callable[[], object] = lambda: None
    """Tells the caller to try `Line.take` again."""
    line: Line | None = None
    number: int = 0
    """Its position among all turns that have joined the line."""
    joined_before: int = 0
    """The turns up to this number had joined when this one began."""
    began: float = math.inf
    tries: int = 0
    revision: int = 0
    """That of its successful write."""
    written: Seen | None = None

    def note_success(self, value: bytes | None, revision: int) -> None:
        """Note the write that has ended the caller's work."""
        self.revision = revision
        self.written = Seen(value, 0 if value is None else revision)


@define(eq=False)
class Line:
    """The callers that want to change one key, in the order of their arrival."""

    pace: Pace = field(factory=Pace)
    holder: Turn | None = None
    waiting: OrderedDict[Turn, None] = field(factory=OrderedDict)
    joined: int = 0
    written: Seen | None = None
    """What the last turn has written."""
    written_for: int = 0
    """The turns up to this number had joined before that write was sent."""

    @property
    def first(self) -> Turn | None:
        """The caller that is next."""
        return next(iter(self.waiting), None)

    def due(self, turn: Turn) -> float:
        """Return when a waiting turn may begin, unless it is woken before."""
        if turn is not self.first:
            return math.inf
        rested = self.pace.rest_from + min(self.pace.rest_s, turn.timeout * _WAIT_SHARE_MAX)
        if self.holder is None:
            return rested
        # The holder's timeout counts too, because its `change` may be the caller that waits here.
        turn_s = min(TURN_S, min(turn.timeout, self.holder.timeout) * _WAIT_SHARE_MAX)
        return max(rested, self.holder.began + turn_s)

    def take(self, turn: Turn, now: float) -> bool:
        """Begin a waiting turn if it is due, and return whether it was."""
        if now < self.due(turn):
            return False
        del self.waiting[turn]
        self.holder = turn
        turn.began = now
        turn.joined_before = self.joined
        self.wake_first()
        return True

    def wake_first(self) -> None:
        """Tell the next caller that its time has changed."""
        if (first := self.first) is not None:
            first.wake()

    def guess(self, now: float) -> Seen | None:
        """Return what the key probably holds, or None if the next turn should read it.

        If other clients write the key too, the winner of a race has to read. That gives the losers a head start.
        """
        return None if self.pace.is_contended(now) else self.written

    def known_to(self, turn: Turn, now: float) -> Seen | None:
        """Return the `guess` if the key has held it during the turn's call, so that it is as good as a read."""
        return self.guess(now) if turn.number <= self.written_for else None


@define
class Lines:
    """The lines of one client. There is one for each key that is being changed, and a few for earlier keys."""

    active: OrderedDict[bytes, Line] = field(factory=OrderedDict)
    idle: OrderedDict[bytes, Line] = field(factory=OrderedDict)

    def join(self, turn: Turn, now: float) -> Line:
        """Put a turn at the end of the line for its key."""
        self._end_overdue_turn(now)
        line = self.active.get(turn.key)
        if line is None:
            line = self.idle.pop(turn.key, None) or Line()
            line.pace.resume(now)
            self.active[turn.key] = line
        line.joined += 1
        line.waiting[turn] = None
        turn.number = line.joined
        turn.line = line
        return line

    def leave(self, turn: Turn, now: float) -> None:
        """End a turn or the wait for it. A second call does nothing."""
        line = turn.line
        if line is None:
            return
        turn.line = None
        if turn.written is not None:
            line.pace.note_write(turn.revision, turn.tries, now - turn.began, now)
        if line.holder is turn:
            line.holder = None
            line.written = turn.written
            line.written_for = turn.joined_before
        line.waiting.pop(turn, None)
        line.wake_first()
        self._retire_if_empty(turn.key, line, now)

    def _retire_if_empty(self, key: bytes, line: Line, now: float) -> None:
        if line.holder is not None or line.waiting or self.active.get(key) is not line:
            return
        line.pace.pause(now)
        if line.written is not None and len(line.written.value or b"") > _IDLE_VALUE_BYTES_MAX:
            line.written = None
        self.idle[key] = self.active.pop(key)
        if len(self.idle) > IDLE_LINES_MAX:
            self.idle.popitem(last=False)

    def _end_overdue_turn(self, now: float) -> None:
        """Look at one line for each caller that joins, because Ctrl-C or a killed thread can skip `leave`."""
        if self.active:
            key, line = next(iter(self.active.items()))
            self.active.move_to_end(key)
            if line.holder is not None and now >= line.holder.began + TURN_S:
                line.holder = None
                line.written = None
                self._retire_if_empty(key, line, now)
