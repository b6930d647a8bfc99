"""Corrects a node's log timestamps for jumps of its wall clock, so that one offset fits all its lines.

`SteadyClock` finds the jumps that are visible in the node's own log, while the log is read. The older timestamps are
shifted and the newest are kept, because those can be compared with the current time.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping
from math import inf
from typing import Final, NamedTuple

from attrs import define, evolve, field

from coord.explain.coverage import Run
from coord.explain.event import DOWNTIME, STARTED, Event, show_second, span
from coord.explain.fields import read_fields
from coord.observe.event_spec import CLOCK_JUMP_S

JUMPED: Final = "node.clock.jumped"
REMEMBERED_MAX: Final = 2_000
"""This many of a node's newest lines are recognized if they are read again."""
_START_LINES: Final = 32
"""A process logs its boot number and its downtime within its first this many lines."""
_IN_ORDER_MIN: Final = 3
"""A backward step in time is taken for a clock jump only after at least this many lines were read in sequence. In
shuffled input, the line numbers of two processes can line up by chance."""
_JUMPS_MAX: Final = 16
"""At most this many clock jumps are recorded from each node's own log."""
STEP_S: Final = 0.001
"""When a clock jump is removed, the lines on either side of it are left this far apart if the real interval is unknown.
That preserves their order."""


class Jump(NamedTuple):
    """A jump of a node's wall clock by `by_s` seconds, which is negative for a jump backwards.

    `at_s` is the time of the first log line after the jump.
    """

    node: str
    at_s: float
    by_s: float

    def note(self, offset_s: float) -> str:
        """Return the sentence that describes this clock jump in the report."""
        how = f"{'ahead' if self.by_s > 0 else 'back'} by about {span(abs(self.by_s))}"
        return f"The clock of {self.node} jumped {how}, before {show_second(self.at_s - offset_s)}."


class Line(NamedTuple):
    """A log line of which only the event name, timestamp, cluster id and sequence number are parsed.

    `fields` is still raw.
    """

    name: str
    at_s: float
    cluster: str
    seq: int
    fields: Mapping[str, object]


@define
class SteadyClock:
    """Computes the timestamps that one node's log lines would have had if its clock had never jumped.

    Timestamps also go backwards when an older log file is read after a newer one, or the log of a cloned member. So a
    backward step counts as a jump only if the line provably is the next one that the node wrote.
    """

    node: str
    jumps: list[Jump] = field(factory=list)
    ahead_s: float = 0.0
    """How far the raw timestamp of the newest line is ahead of its corrected one, which is the net effect of the jumps
    before it."""
    _shift_s: float = 0.0
    _shifts_s: OrderedDict[tuple[float, int, str], float] = field(factory=OrderedDict)
    """The correction that each recent line got, by its raw timestamp, its sequence number and its event."""
    _newest_s: float = -inf
    _last: Line | None = None
    _in_order: int = 0
    """How many consecutive lines, up to the latest, had the expected sequence number (the previous one plus 1, or 1
    after a restart)."""
    _start: Line | None = None
    _held: list[Line] = field(factory=list)
    """The first lines of a process that appears to start before the previous one ended. They are held back until their
    boot number shows whether the clock jumped back."""

    def take(self, line: Line) -> Iterator[tuple[Line, float]]:
        """Take the next log line, and yield each line whose corrected time is now known, with that time."""
        if self._held and (line.seq <= self._held[-1].seq or len(self._held) >= _START_LINES):
            yield from self.flush()
        if self._held or (line.seq == 1 and self._goes_back(line)):
            self._held.append(line)
        else:
            yield line, self._time_of(line, is_next=False)

    def flush(self) -> Iterator[tuple[Line, float]]:
        """Yield the lines that were held back, each with its corrected time."""
        is_next = self._holds_next_boot()
        held = self._held
        self._held = []
        for line in held:
            yield line, self._time_of(line, is_next=is_next and line is held[0])

    def _goes_back(self, line: Line) -> bool:
        return self._last is not None and line.at_s <= self._last.at_s - CLOCK_JUMP_S

    def _holds_next_boot(self) -> bool:
        start = next((one for one in self._held if one.name == STARTED), None)
        if start is None or self._start is None:
            return False
        old = _event(self._start)
        new = _event(start)
        # A process started on a copy of a running member's data directory also has the next boot number. It is
        # recognized by its report that the previous process was still serving.
        is_copy = any(one.name == DOWNTIME and one.fields.get("state") == "serving" for one in self._held)
        is_copy &= start.at_s > self._start.at_s
        is_same = old.text("incarnation") == new.text("incarnation")
        return is_same and new.number("boot") == old.number("boot") + 1 and not is_copy

    def _time_of(self, line: Line, *, is_next: bool) -> float:
        last = self._last
        if not line.seq:
            return line.at_s - self._shift_s
        key = line.at_s, line.seq, line.name
        if key in self._shifts_s:
            # Two log files overlap. The repeated line has an older timestamp, and may by chance have the next
            # sequence number, but it is no jump.
            self._shift_s = self._shifts_s[key]
        elif last is not None and line.name == JUMPED and line.seq > last.seq:
            told = _event(line)
            self._jump(line, told.seconds() * (-1 if told.text("direction") == "back" else 1))
        elif last is not None and self._goes_back(line):
            is_next |= line.seq == last.seq + 1 and last.cluster in ("", line.cluster)
            if is_next and self._in_order >= _IN_ORDER_MIN:
                self._jump(line, line.at_s - last.at_s - STEP_S)
            else:
                self._shift_s = 0.0
        self._shifts_s[key] = self._shift_s
        if len(self._shifts_s) > REMEMBERED_MAX:
            self._shifts_s.popitem(last=False)
        self._in_order = self._in_order + 1 if last is not None and line.seq in (1, last.seq + 1) else 0
        self._last = line
        if line.name == STARTED:
            self._start = line
        at_s = line.at_s - self._shift_s
        if at_s >= self._newest_s:
            self._newest_s = at_s
            self.ahead_s = self._shift_s
        return at_s

    def _jump(self, line: Line, by_s: float) -> None:
        self._shift_s += by_s
        if (jump := Jump(self.node, line.at_s - self._shift_s, by_s)) not in self.jumps:
            self.jumps = [*self.jumps, jump][-_JUMPS_MAX:]


def _event(line: Line) -> Event:
    return Event(line.name, "", line.at_s, line.at_s, read_fields(line.name, line.fields), line.cluster, line.seq)


def moved(events: Iterable[Event], runs: Iterable[Run], node: str, by_s: float, until_s: float = inf) -> list[Event]:
    """Shift the timestamps of a node's lines before `until_s` by `by_s`, and return all events, sorted.

    `runs` are changed in place. Events are copied instead, because a later analysis reads the originals again.
    """
    for one in (stretch for run in runs if run.node == node for stretch in run.stretches):
        one.first_s += by_s * (one.first_s < until_s)
        one.last_s += by_s * (one.last_s < until_s)
    later = (
        evolve(one, logged_s=one.logged_s + by_s) if one.node == node and one.logged_s < until_s else one
        for one in events
    )
    return sorted(later, key=lambda event: (event.logged_s, event.node, event.seq))
