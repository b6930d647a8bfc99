"""Works out which time spans the logs cover for each process, and where lines are missing.

Each line names its process in the field `run`, and has a number in `seq`, which also counts the lines that the log
level hides. So a jump in `seq` reveals every gap, except at the end: nothing shows whether more lines followed the last
one that was read.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import pairwise
from math import inf
from operator import attrgetter, itemgetter
from typing import Final

from attrs import define, evolve, field

from coord.explain.event import counted, listed, show_second

STRETCHES_MAX: Final = 10_000
"""At most this many stretches of consecutive log lines are kept for each node. Beyond that they are merged, and the
oldest are dropped."""
_SILENCE_S: Final = 0.25
_FIRST: Final = attrgetter("first_s", "first_seq")
Span = tuple[float, float]


@define
class Stretch:
    """A sequence of consecutive log lines of one process, with no line missing.

    `run` is empty if the lines do not name their process. `cluster` is empty for the first lines of a process, which
    does not know its cluster id yet. `first_place` and `last_place` are positions among the node's lines, in the order
    in which they were read.
    """

    run: str
    cluster: str
    first_s: float
    first_seq: int
    last_s: float
    last_seq: int
    has_info: bool
    first_place: int
    last_place: int
    debug_lines: int
    """How many debug lines the process wrote just before the first line of this stretch."""
    silence: Span = (-inf, -inf)
    """The times of the last two neighbouring lines that are more than `_SILENCE_S` apart."""

    def follows(self, seq: int) -> bool:
        """Return whether this stretch directly follows line number `seq`, ignoring debug lines."""
        return self.first_seq - seq - 1 in (0, self.debug_lines)


@define(eq=False)
class Run:
    """The log lines of one process of a node, as a list of gap-free stretches.

    If the lines do not name their process, a gap between two stretches may hide a restart.
    """

    node: str
    stretches: list[Stretch] = field(factory=list)
    cluster: str = ""

    @property
    def is_one_process(self) -> bool:
        """True if no restart can hide among these lines, because they name their process or have no gap."""
        return bool(self.stretches[0].run) or all(b.follows(a.last_seq) for a, b in pairwise(self.stretches))


class Numbering:
    """Collects the timestamps and sequence numbers of one node's log lines, and groups them into processes.

    The lines can be added in any order.
    """

    def __init__(self, node: str) -> None:
        self._node = node
        self._stretches: list[Stretch] = []
        self._count = 0

    def add(self, run: str, cluster: str, at_s: float, seq: int, is_info: bool, debug_lines: int) -> None:
        """Record the time and the sequence number of one log line."""
        place = self._count = self._count + 1
        self._stretches.append(Stretch(run, cluster, at_s, seq, at_s, seq, is_info, place, place, debug_lines))
        if len(self._stretches) > STRETCHES_MAX:
            self._stretches = self._joined()[-STRETCHES_MAX // 2 :]

    def _joined(self) -> list[Stretch]:
        joined: list[Stretch] = []
        latest: dict[tuple[str, str], Stretch] = {}
        for one in sorted(self._stretches, key=_FIRST):
            last = latest.get(key := (one.run, one.cluster))
            if last and (
                (one.first_s <= last.last_s and last.first_seq <= one.first_seq <= last.last_seq)
                or (any(key) and one.follows(last.last_seq))
            ):
                if one.first_s > last.last_s + _SILENCE_S:
                    last.silence = last.last_s, one.first_s
                last.silence = max(last.silence, one.silence)
                last.last_s = max(last.last_s, one.last_s)
                last.last_seq = max(last.last_seq, one.last_seq)
                last.last_place = max(last.last_place, one.last_place)
                last.has_info |= one.has_info
            else:
                latest[key] = evolve(one)
                joined.append(latest[key])
        return joined

    def runs(self) -> list[Run]:
        """Return the node's lines grouped into one `Run` per process, oldest first."""
        runs: list[Run] = []
        latest: dict[str, Run] = {}
        stretches = self._joined()
        # Where clusters share a name, lines without a `run` are told apart only by their places in the input.
        by_place = len({one.cluster for one in stretches} - {""}) > 1
        before: dict[int, Run] = {}
        for one in stretches:
            is_placed = by_place and not one.run
            run = before.get(one.first_place - 1) if is_placed else latest.get(one.run)
            if run is None or run.cluster not in ("", one.cluster) or not _continues(one, run, is_placed):
                runs.append(run := Run(self._node))
            run.stretches.append(one)
            run.cluster = one.cluster
            # A line that was read twice has two places.
            latest[one.run] = before[one.first_place] = before[one.last_place] = run
        return runs


def _continues(one: Stretch, run: Run, needs_next: bool) -> bool:
    last = run.stretches[-1]
    return one.run == last.run and (one.follows(last.last_seq) if needs_next else one.first_seq > last.last_seq)


class Coverage:
    """Answers in which time spans each node's log is complete, and when each of its processes ran.

    All times are on the cluster's common clock, that is, corrected by `offsets`. No log counts as complete before
    `kept_since_s`, because older events were dropped to limit memory.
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
        self._silences: dict[tuple[str, float], Span] = {}
        for run in runs:
            self._add(run, offsets.get(run.node, 0.0))

    def _add(self, run: Run, offset_s: float) -> None:
        node = run.node
        seq = 0
        running = self._running[node]
        whole = self._whole[node]
        if running and run.stretches[-1].last_s - offset_s < running[-1][1]:
            return  # Ignore a duplicate process that exited while the first one kept running.
        self._runs[node].append(run)
        self._starts[node].append(run.stretches[0].first_s - offset_s)
        for one in run.stretches:
            first_s = one.first_s - offset_s
            last_s = one.last_s - offset_s
            follows = one.follows(seq)
            running.append((running.pop()[0] if follows and seq else first_s, last_s))
            whole.append((whole.pop()[0] if follows and (seq or self._has_info.get(node)) else first_s, last_s))
            self._silences[node, last_s] = one.silence[0] - offset_s, one.silence[1] - offset_s
            seq = one.last_seq
        self._has_info[node] = any(one.has_info for one in run.stretches)

    def add_gap(self, node: str, since_s: float, until_s: float) -> None:
        """Mark a node's log as incomplete between two times, even though its sequence numbers show no gap.

        No line can be missing unnoticed before the last line of a process that names itself.
        """
        place = bisect_right(self._starts[node], since_s)
        if place and (last := self._runs[node][place - 1].stretches[-1]).run:
            since_s = max(since_s, last.last_s - self._offsets.get(node, 0.0))
        if since_s < until_s and self.is_whole(node, since_s, until_s):
            self._hidden[node].append((since_s, until_s))
            for spans in (self._running[node], self._whole[node]):
                place = bisect_right(spans, since_s, key=itemgetter(0)) - 1
                first_s, last_s = spans[place]
                if last_s >= until_s:
                    spans[place : place + 1] = (first_s, since_s), (until_s, last_s)

    def whole_until(self, node: str, at_s: float) -> float:
        """Return the time up to which the node's log has no missing line, starting from `at_s`.

        Return minus infinity if the log does not cover `at_s`.
        """
        return _end_of(self._whole[node], at_s) if at_s > self._kept_since_s else -inf

    def last_silence(self, node: str, last_s: float) -> Span:
        """Return when the node was last silent, in the part of its log that ends at `last_s`.

        `last_s` is a result of `whole_until`. Both times are minus infinity if no silence is known.
        """
        return self._silences.get((node, last_s), (-inf, -inf))

    def is_whole(self, node: str, since_s: float, until_s: float) -> bool:
        """Return whether the node's log has no missing line between `since_s` and `until_s`.

        An `until_s` of infinity means up to the end of the log.
        """
        if until_s == inf and self._has_info.get(node):
            until_s = self.last_s(node)
        return self.whole_until(node, since_s) >= until_s

    def has_no_gap(self, node: str, since_s: float, until_s: float) -> bool:
        """Like `is_whole`, but allow the time span to extend past the ends of the node's log.

        It may extend past the last line, and may start before the first line if that is line number 1.
        """
        place = bisect_right(self._starts[node], until_s)
        if place == 1 and self._runs[node][0].stretches[0].first_seq == 1:
            since_s = max(since_s, self._starts[node][0])
        return self.is_whole(node, since_s, min(until_s, self.last_s(node)))

    def is_in_gap(self, node: str, at_s: float) -> bool:
        """Return whether `at_s` falls into a gap in the middle of the node's log.

        This is always False for a log that has no lines of level info.
        """
        is_within = self.has_info(node) and self._starts[node][0] < at_s < self.last_s(node)
        return is_within and not self.is_whole(node, at_s, at_s)

    def ran_since(self, node: str, at_s: float) -> float:
        """Return the time from which the log is complete for the node's latest process at or before `at_s`.

        Return minus infinity if it is complete from that process's very first line.
        """
        place = bisect_right(self._running[node], at_s, key=itemgetter(0))
        first_s = self._running[node][place - 1][0] if place else inf
        run = bisect_right(self._starts[node], at_s) - 1
        is_all = place and self._starts[node][run] == first_s and self._runs[node][run].stretches[0].first_seq == 1
        return -inf if is_all else first_s

    def has_info(self, node: str) -> bool:
        """Return whether the node's log includes lines of level info, and so would show a process start.

        If it does not, the sequence numbers of two different processes can line up by chance.
        """
        return self._has_info.get(node, False)

    def ran_until(self, node: str, at_s: float) -> float:
        """Return the time up to which the node's process that ran at `at_s` is known to have kept running.

        Return minus infinity if the log does not show a process running at `at_s`.
        """
        return _end_of(self._running[node], at_s)

    def run_at(self, node: str, at_s: float) -> Span:
        """Return the times of the first log line of the node's process at `at_s`, and of its next process."""
        starts = self._starts[node]
        place = bisect_right(starts, at_s)
        return starts[place - 1] if place else -inf, starts[place] if place < len(starts) else inf

    def last_s(self, node: str) -> float:
        """Return the time of a node's last line."""
        return self._whole[node][-1][1] if self._whole[node] else -inf

    def gaps(self, nodes: Collection[str]) -> Iterator[str]:
        """Yield sentences for the report that describe which lines are missing from the logs of these nodes."""
        quiet = []
        for node in sorted(nodes):
            runs = [run for run in self._runs[node] if any(one.has_info for one in run.stretches)]
            if not self._runs[node]:
                yield f"The log lines of {node} have no sequence numbers (seq), so missing lines cannot be detected."
            elif len(runs) < len(self._runs[node]):
                quiet.append(node)
            yield from self._gaps_of(node, runs)
        if unnamed := sorted(node for node in nodes if not all(run.stretches[0].run for run in self._runs[node])):
            yield f"Some log lines of {listed(unnamed)} do not name their process (run), so a restart may be missed."
        if quiet:
            yield (
                f"Info-level log lines are missing for {listed(quiet)}, so starts, stops and elections may not be "
                "visible."
            )

    def _gaps_of(self, node: str, runs: list[Run]) -> Iterator[str]:
        offset_s = self._offsets.get(node, 0.0)
        if runs and (first := runs[0].stretches[0]).first_seq > 1:
            lines = counted(first.first_seq - 1, "earlier line")
            yield f"The log of {node} begins at {show_second(first.first_s - offset_s)}, and is missing {lines}."
        gaps = [
            (before.last_s - offset_s, after.first_s - offset_s, after.first_seq - 1 - seq)
            for (run, before), (later, after) in pairwise((run, one) for run in runs for one in run.stretches)
            if not after.follows(seq := before.last_seq if run is later else 0)
        ]
        if gaps:
            lines = counted(sum(gap[2] for gap in gaps), "line")
            yield (
                f"The log of {node} is missing {lines} between {show_second(gaps[0][0])} and "
                f"{show_second(gaps[-1][1])}."
            )
        if hidden := sorted(self._hidden[node]):
            when = f"between {show_second(hidden[0][0])} and {show_second(hidden[-1][1])}"
            yield f"The log of {node} may be missing lines {when}: it is inconsistent with other log lines."


def _end_of(spans: list[Span], at_s: float) -> float:
    place = bisect_right(spans, at_s, key=itemgetter(0))
    return spans[place - 1][1] if place and spans[place - 1][1] >= at_s else -inf
