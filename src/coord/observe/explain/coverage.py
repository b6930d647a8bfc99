"""What the logs cover: the runs of each process, their clusters, and where lines are missing.

A process numbers its lines from 1, also those that its level hides. So `seq` shows every gap but one: nothing shows
whether a log goes on after its last line.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import pairwise
from math import inf
from operator import attrgetter, itemgetter
from typing import Final

from attrs import define, evolve, field

from coord.observe.explain.event import counted, listed, show_second

STRETCHES_MAX: Final = 10_000
"""Of one node."""
_CONCURRENT_MAX: Final = 8
_STARTING_S: Final = 60.0
_FIRST: Final = attrgetter("first_s", "first_seq")


@define
class Stretch:
    """Lines of one process without a gap. `cluster` is empty in the first lines of each process.

    The places count the node's lines in the order in which they were read.
    """

    cluster: str
    first_s: float
    first_seq: int
    last_s: float
    last_seq: int
    has_info: bool
    first_place: int
    last_place: int
    debug_lines: int
    """How many debug lines the process wrote just before the first line."""

    def follows(self, seq: int) -> bool:
        """Return whether only debug lines, which no rule needs, lie between the line `seq` and this stretch."""
        return self.first_seq - seq - 1 in (0, self.debug_lines)


@define(eq=False)
class Run:
    """The lines of one process. A gap may hide a restart."""

    node: str
    stretches: list[Stretch] = field(factory=list)
    cluster: str = ""
    is_mixed: bool = False
    """True if its first lines may be those of another process: a gap follows them, or two started under one name."""


class Numbering:
    """Collects the times and numbers of one node's lines, in any order."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._stretches: list[Stretch] = []
        self._count = 0

    def add(self, cluster: str, at_s: float, seq: int, is_info: bool, debug_lines: int) -> None:
        """Note a line."""
        self._count += 1
        self._stretches.append(Stretch(cluster, at_s, seq, at_s, seq, is_info, self._count, self._count, debug_lines))
        if len(self._stretches) > STRETCHES_MAX:
            self._stretches = self._joined()[-STRETCHES_MAX // 2 :]

    def _joined(self) -> list[Stretch]:
        joined: list[Stretch] = []
        latest: dict[str, Stretch] = {}
        for one in sorted(self._stretches, key=_FIRST):
            last = latest.get(one.cluster)
            if last and (
                (one.first_s <= last.last_s and last.first_seq <= one.first_seq <= last.last_seq)
                or (one.cluster and one.follows(last.last_seq))
            ):
                last.last_s = max(last.last_s, one.last_s)
                last.last_seq = max(last.last_seq, one.last_seq)
                last.last_place = max(last.last_place, one.last_place)
                last.has_info |= one.has_info
            else:
                latest[one.cluster] = evolve(one)
                joined.append(latest[one.cluster])
        return joined

    def runs(self) -> list[Run]:
        """Return the runs, the oldest first."""
        runs: list[Run] = []
        for one in self._joined():
            run = _continued(runs[-_CONCURRENT_MAX:], one)
            if run is None:
                runs.append(run := Run(self._node))
            elif not run.cluster and not one.follows(run.stretches[-1].last_seq):
                run.is_mixed = True
            run.stretches.append(one)
            run.cluster = one.cluster
        return runs


def _continued(runs: list[Run], one: Stretch) -> Run | None:
    """Return the run that a stretch continues."""
    fitting = [run for run in runs if run.cluster in ("", one.cluster)]
    exact = [run for run in fitting if one.follows(run.stretches[-1].last_seq)]
    if in_file := [run for run in exact if run.stretches[-1].last_place + 1 == one.first_place]:
        return in_file[-1]
    exact = [run for run in exact if not run.cluster]
    # A start that failed has left its last number behind. It is no rival of a later start.
    exact = [run for run in exact if run.stretches[-1].last_s >= exact[-1].stretches[0].first_s]
    if exact and (exact[-1] is runs[-1] or one.first_s < exact[-1].stretches[-1].last_s + _STARTING_S):
        for run in exact:
            run.is_mixed |= len(exact) > 1
        return exact[-1]
    latest = fitting[-1:] if one.cluster else [run for run in runs[-1:] if not run.cluster]
    return next((run for run in latest if run.stretches[-1].last_seq < one.first_seq), None)


Span = tuple[float, float]


class Coverage:
    """What the logs of one cluster cover. All times are those of the clock that the nodes share.

    Before `kept_since_s`, events were dropped for lack of room.
    """

    def __init__(self, runs: Iterable[Run], offsets: Mapping[str, float], kept_since_s: float) -> None:
        self._runs: dict[str, list[Run]] = defaultdict(list)
        self._offsets = offsets
        self._kept_since_s = kept_since_s
        self._running: dict[str, list[Span]] = defaultdict(list)
        self._whole: dict[str, list[Span]] = defaultdict(list)
        self._starts: dict[str, list[float]] = defaultdict(list)
        self._has_info: dict[str, bool] = {}
        self._hidden: dict[str, list[Span]] = defaultdict(list)
        for run in runs:
            self._add(run, offsets.get(run.node, 0.0))

    def _add(self, run: Run, offset_s: float) -> None:
        node = run.node
        seq = 0
        running = self._running[node]
        whole = self._whole[node]
        if running and run.stretches[-1].last_s - offset_s < running[-1][1]:
            return  # a second process, which ended while the first went on
        self._runs[node].append(run)
        self._starts[node].append(run.stretches[0].first_s - offset_s)
        for one in run.stretches:
            first_s = one.first_s - offset_s
            last_s = one.last_s - offset_s
            follows = one.follows(seq)
            running.append((running.pop()[0] if follows and seq else first_s, last_s))
            whole.append((whole.pop()[0] if follows and (seq or self._has_info.get(node)) else first_s, last_s))
            seq = one.last_seq
        self._has_info[node] = any(one.has_info for one in run.stretches)

    def add_gap(self, node: str, since_s: float, until_s: float) -> None:
        """Note that lines are missing between two times, although their numbers may fit."""
        if since_s < until_s and self.is_whole(node, since_s, until_s):
            self._hidden[node].append((since_s, until_s))
            for spans in (self._running[node], self._whole[node]):
                place = bisect_right(spans, since_s, key=itemgetter(0)) - 1
                first_s, last_s = spans[place]
                if last_s >= until_s:
                    spans[place : place + 1] = (first_s, since_s), (until_s, last_s)

    def whole_until(self, node: str, at_s: float) -> float:
        """Return up to when no line of a node is missing from this time on."""
        return _end_of(self._whole[node], at_s) if at_s > self._kept_since_s else -inf

    def is_whole(self, node: str, since_s: float, until_s: float) -> bool:
        """Return whether all lines of a node in this time are there. Infinity stands for the end of its log."""
        if until_s == inf and self._has_info.get(node):
            until_s = self.last_s(node)
        return self.whole_until(node, since_s) >= until_s

    def has_no_gap(self, node: str, since_s: float, until_s: float) -> bool:
        """As `is_whole`, but the time may reach before a log that begins with line 1, and beyond its end."""
        place = bisect_right(self._starts[node], until_s)
        if place == 1 and self._runs[node][0].stretches[0].first_seq == 1:
            since_s = max(since_s, self._starts[node][0])
        return self.is_whole(node, since_s, min(until_s, self.last_s(node)))

    def is_in_gap(self, node: str, at_s: float) -> bool:
        """Return whether a log of the level info has lines before and after this time, and lacks some between."""
        is_within = self.has_info(node) and self._starts[node][0] < at_s < self.last_s(node)
        return is_within and not self.is_whole(node, at_s, at_s)

    def ran_since(self, node: str, at_s: float) -> float:
        """Return since when no line is missing of the last process up to this time: ever, if its first is there."""
        place = bisect_right(self._running[node], at_s, key=itemgetter(0))
        first_s = self._running[node][place - 1][0] if place else inf
        run = bisect_right(self._starts[node], at_s) - 1
        is_all = place and self._starts[node][run] == first_s and self._runs[node][run].stretches[0].first_seq == 1
        return -inf if is_all else first_s

    def has_info(self, node: str) -> bool:
        """Return whether a log would show a start. If not, the numbers of two processes can fit by chance."""
        return self._has_info.get(node, False)

    def ran_until(self, node: str, at_s: float) -> float:
        """Return up to when the process that ran at this time is known to have gone on."""
        return _end_of(self._running[node], at_s)

    def run_at(self, node: str, at_s: float) -> Span:
        """Return when the first line of the run at this time was logged, and the first of the next run."""
        starts = self._starts[node]
        place = bisect_right(starts, at_s)
        return starts[place - 1] if place else -inf, starts[place] if place < len(starts) else inf

    def last_s(self, node: str) -> float:
        """Return the time of a node's last line."""
        return self._whole[node][-1][1] if self._whole[node] else -inf

    def gaps(self, nodes: Iterable[str]) -> Iterator[str]:
        """Yield sentences about the lines that the logs of these nodes lack."""
        quiet = []
        for node in sorted(nodes):
            runs = [run for run in self._runs[node] if any(one.has_info for one in run.stretches)]
            if not self._runs[node]:
                yield f"The lines of {node} have no numbers (seq), so gaps cannot be found."
            elif len(runs) < len(self._runs[node]):
                quiet.append(node)
            yield from self._gaps_of(node, runs)
        if quiet:
            yield f"Lines of the level info are missing for {listed(quiet)}. They show starts, stops and elections."

    def _gaps_of(self, node: str, runs: list[Run]) -> Iterator[str]:
        offset_s = self._offsets.get(node, 0.0)
        if runs and (first := runs[0].stretches[0]).first_seq > 1:
            lines = counted(first.first_seq - 1, "earlier line")
            yield f"The log of {node} begins at {show_second(first.first_s - offset_s)}, without {lines}."
        gaps = [
            (before.last_s - offset_s, after.first_s - offset_s, after.first_seq - 1 - seq)
            for (run, before), (later, after) in pairwise((run, one) for run in runs for one in run.stretches)
            if not after.follows(seq := before.last_seq if run is later else 0)
        ]
        if gaps:
            lines = counted(sum(gap[2] for gap in gaps), "line")
            yield f"The log of {node} lacks {lines} between {show_second(gaps[0][0])} and {show_second(gaps[-1][1])}."
        if hidden := sorted(self._hidden[node]):
            when = f"between {show_second(hidden[0][0])} and {show_second(hidden[-1][1])}"
            yield f"The log of {node} may lack lines {when}: it does not fit what other lines tell."


def _end_of(spans: list[Span], at_s: float) -> float:
    place = bisect_right(spans, at_s, key=itemgetter(0))
    return spans[place - 1][1] if place and spans[place - 1][1] >= at_s else -inf
