"""Bounds the log lines that clients cause by what they do. Pure: the clock is an argument.

Each line takes a token from three buckets: that of its user, that of its program, and that of the thing that it is
about. So a program that clears one prefix all day silences neither its user's other programs nor its own other deletes.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable

from attrs import define, field

from coord.limits import LINE_BUCKETS_MAX, LINES_OF_PROGRAM, LINES_OF_SUBJECT, LINES_OF_USER
from coord.node.core.ports import Log
from coord.types import program_of


@define(eq=False)
class LineRates:
    """Each bucket is stored as the time at which it will be full again."""

    log: Log
    clock: Callable[[], float]
    _full_at: OrderedDict[Hashable, float] = field(factory=OrderedDict)

    def admits(self, kind: str, user: str | None, client: str | None, subject: Hashable) -> bool:
        """Return whether a line may be written. Otherwise it is counted, as a repeat of `log.rate.reached`."""
        now = self.clock()
        program = program_of(client or "")
        buckets = {
            (kind, user or "", program, hash(subject)): LINES_OF_SUBJECT,
            (kind, user or "", program): LINES_OF_PROGRAM,
            (kind, user or ""): LINES_OF_USER,
        }
        full_at = {key: max(self._full_at.get(key, now), now) + each_s for key, (_, each_s) in buckets.items()}
        if any(full_at[key] - now > burst * each_s for key, (burst, each_s) in buckets.items()):
            self.log("log.rate.reached", kind=kind, user=user or None, client=client or None)
            return False
        for key, at in full_at.items():
            self._full_at[key] = at
            self._full_at.move_to_end(key)
        while len(self._full_at) > LINE_BUCKETS_MAX:
            self._full_at.popitem(last=False)
        return True
