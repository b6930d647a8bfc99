"""Puts the lines of all nodes on one timeline, by the clock offsets that the nodes have measured and logged.

Each process gets an offset of its own, because a clock may be set while its node is down.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from math import inf
from statistics import median_low
from typing import Final, NamedTuple

from coord.explain.clusters import Cluster
from coord.explain.coverage import Run
from coord.explain.jumps import STEP_S, Jump, moved
from coord.observe.clock_offset import Offset
from coord.observe.event_spec import CLOCK_JUMP_S, parse_time

MEASUREMENTS: Final = ("peer.clock.measured", "peer.clock.skewed")
_SAME_S: Final = 0.05
"""Offsets up to this size are not corrected."""
_DRIFT: Final = 1e-4
"""The largest assumed drift between two clocks that nobody adjusts, as a fraction of the elapsed time."""


class Alignment(NamedTuple):
    """`offsets` says by how many seconds a node's clock is ahead of the median clock of its group.

    Within each of the `groups` of nodes the clocks have been compared. `jumps` are those of all clocks.
    """

    offsets: dict[str, float]
    groups: list[frozenset[str]]
    jumps: list[Jump]


class _Reading(NamedTuple):
    """The lines of the process `other` have times that are `ahead_s` ahead of those of `own`."""

    own: Run
    other: Run
    ahead_s: float
    is_rough: bool
    is_covered: bool
    """False if the log of `other` does not reach the time of the measurement. Its clock may have been set since."""


def _first_s(run: Run) -> float:
    return run.stretches[0].first_s


def _last_s(run: Run) -> float:
    return run.stretches[-1].last_s


def _run_at(runs: list[Run], at_s: float) -> Run:
    return runs[max(bisect_right(runs, at_s, key=_first_s) - 1, 0)]


def _without_jumps(shown_s: float, jumps: Sequence[Jump]) -> list[float]:
    """Return the corrected times of the moments at which a clock showed `shown_s`. After a jump back there are two."""
    edges = [-inf, *(one.at_s for one in jumps), inf]
    times = (shown_s + sum(one.by_s for one in jumps[place:]) for place in range(len(jumps) + 1))
    return [at_s for at_s, (since_s, until_s) in zip(times, pairwise(edges), strict=True) if since_s <= at_s < until_s]


def _readings(cluster: Cluster, runs: dict[str, list[Run]], jumps: Sequence[Jump]) -> Iterator[_Reading]:
    """Yield the measurements between the processes that have a log, newest first."""
    names = {one.text("member"): one.node for one in cluster.events if one.name == "node.identity.loaded"}
    for event in reversed(cluster.events):
        if event.name not in MEASUREMENTS:
            continue
        least_ms, most_ms = event.line.get("least_ms"), event.line.get("most_ms")
        other = event.text("name") or names.get(event.text("member"), "")
        if not (isinstance(least_ms, int | float) and isinstance(most_ms, int | float)):
            continue
        offset = Offset(least_ms, most_ms)
        age_s = event.seconds("age_ms")
        shown_s = (parse_time(event.line.get("ts")) or 0) - age_s + offset.ahead_ms / 1000
        times = _without_jumps(shown_s, [one for one in jumps if one.node == other])
        if offset.is_precise and len(times) == 1 and event.node in runs and other in runs:
            run = _run_at(runs[other], times[0])
            is_covered = _first_s(run) <= times[0] <= _last_s(run) + CLOCK_JUMP_S
            ahead_s = times[0] - (event.logged_s - age_s)
            is_rough = most_ms - least_ms > 1000 * _SAME_S
            yield _Reading(_run_at(runs[event.node], event.logged_s), run, ahead_s, is_rough, is_covered)


def _compare(runs: dict[str, list[Run]], readings: list[_Reading]) -> dict[Run, dict[Run, float]]:
    """Return the group of each process: the processes whose clocks can be compared with it, with their offsets."""
    groups = {run: {run: 0.0} for own in runs.values() for run in own}

    def join(own: Run, other: Run, ahead_s: float) -> None:
        if len(groups[own]) < len(groups[other]):
            own, other, ahead_s = other, own, -ahead_s
        if (group := groups[own]) is not (joining := groups[other]):
            shift_s = group[own] + ahead_s - joining[other]
            for run, offset_s in joining.items():
                group[run], groups[run] = offset_s + shift_s, group

    for one in readings:
        if one.is_covered:
            join(one.own, one.other, one.ahead_s)
    # Where no measurement spans a restart, as after a power cut, most clocks are taken to have kept their time.
    restarts: dict[tuple[int, int], list[tuple[Run, Run]]] = defaultdict(list)
    for old, new in (pair for own in runs.values() for pair in pairwise(own)):
        restarts[id(groups[old]), id(groups[new])].append((old, new))
    for pairs in sorted(restarts.values(), key=len, reverse=True):
        pairs.sort(key=lambda pair: groups[pair[0]][pair[0]] - groups[pair[1]][pair[1]])
        join(*pairs[len(pairs) // 2], 0.0)
    for one in readings:
        join(one.own, one.other, one.ahead_s)
    return groups


def align(cluster: Cluster, known: Sequence[Jump]) -> Alignment:
    """Compare the nodes' clocks, and move the lines of each node's earlier processes to the clock of its newest.

    `known` are the jumps that the nodes' own logs show, which have been taken out already.
    """
    runs: dict[str, list[Run]] = defaultdict(list)
    for run in sorted(cluster.runs, key=_first_s):
        runs[run.node].append(run)
    groups = _compare(runs, sorted(_readings(cluster, runs, known), key=lambda one: one.is_rough))
    alignment = Alignment({}, [], [])
    for node, own in sorted(runs.items()):
        group = groups[own[-1]]
        nodes = frozenset(run.node for run in group)
        if nodes not in alignment.groups:
            alignment.groups.append(nodes)
        offset_s = group[own[-1]] - median_low(group[runs[name][-1]] for name in nodes)
        if abs(offset_s) > _SAME_S:
            alignment.offsets[node] = offset_s
        jumps = {one.at_s: one.by_s for one in known if one.node == node}
        for old, new in pairwise(own):
            at_s = _first_s(new)
            by_s = min(group[new] - group[old], max(at_s - _last_s(old) - STEP_S, 0))
            if abs(by_s) >= (_SAME_S if at_s in jumps else CLOCK_JUMP_S + _DRIFT * (_last_s(new) - _first_s(old))):
                cluster.events = moved(cluster.events, own, node, by_s, at_s)
                jumps = {when_s + by_s * (when_s < at_s): size_s for when_s, size_s in jumps.items()}
                jumps[at_s] = jumps.get(at_s, 0) + by_s
        alignment.jumps.extend(Jump(node, *one) for one in sorted(jumps.items()) if abs(one[1]) >= CLOCK_JUMP_S)
    return alignment
