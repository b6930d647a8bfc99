"""Tracks on every member how long the last leader lasted. The next leader plans its checkpoints by that (S23)."""

from __future__ import annotations

from attrs import define, field


@define
class Term:
    """What this member saw of a term."""

    number: int
    applied_index: int
    """This member's, when it first heard the leader."""
    led_s: float = 0.0


@define
class Terms:
    """The last two terms in which a leader was heard. A process begins with one of no length: it may restart often."""

    current: Term
    gap_s_max: float
    """A longer silence counts only as this much, because the leader may have been stalled or dead."""
    previous: Term = field(init=False)
    _heard_at: float = 0.0

    def __attrs_post_init__(self) -> None:
        self.previous = self.current

    def heard(self, term: int, applied_index: int, now: float) -> None:
        """Note that the leader of `term` runs."""
        if term == self.current.number:
            self.current.led_s += min(now - self._heard_at, self.gap_s_max)
        else:
            self.previous, self.current = self.current, Term(term, applied_index)
        self._heard_at = now
