"""Puts the events of all nodes on one clock, by events that two nodes log at the same moment."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from itertools import combinations, product
from math import inf
from operator import itemgetter
from statistics import median_low
from typing import Final

from coord.observe.explain.coverage import Coverage
from coord.observe.explain.event import Event

_SAME_S: Final = 0.05
"""Two nodes see the same thing within this time. Clocks that agree so well are left alone."""
_NEAR_S: Final = 1.0
"""On a loaded host they need this time."""
_REPEATS_MAX: Final = 12


def _moments(event: Event) -> Iterator[Hashable]:
    """Yield names for the moment of an event. Another node's event with one of these names happened at that moment."""
    other = event.text("name")
    match event.name:
        case "raft.election.won" | "raft.leader.found":
            yield "leader", event.term
        case "raft.election.started" | "raft.vote.granted" if event.line.get("pre") is False:
            yield "vote", event.term
        case "peer.link.opened":
            yield "link", event.node, other
        case "peer.link.accepted":
            yield "link", other, event.node
        case "peer.process.gone":
            yield "gone", other
        case "node.shutdown.finished":
            yield "gone", event.node
        case "alarm.disk.full" | "alarm.disk.cleared":
            yield event.name, event.text("member")


def _likeliest(found: list[tuple[float, Hashable, bool]]) -> tuple[int, float]:
    """Return the difference that most moments agree on, after how many do.

    A node that was away sees a moment late, and links open again and again. So clocks are taken to agree, unless
    several moments say otherwise, and more than say so. One of them must be sure: no gap can hide its true partner.
    """
    found.sort(key=itemgetter(0))
    differences = [difference for difference, _, _ in found]
    runs = [(bisect_left(differences, one - _SAME_S), bisect_right(differences, one + _SAME_S)) for one in differences]
    first, end = max(runs, key=lambda run: (run[1] - run[0], -abs(differences[run[0]])))
    difference = differences[(first + end) // 2]
    agreeing = len({moment for _, moment, _ in found[first:end]})
    near = len({moment for one, moment, _ in found if abs(one) < _NEAR_S})
    is_sure = any(is_sure for _, _, is_sure in found[first:end])
    if not is_sure or agreeing < 2 or (abs(difference) >= _NEAR_S and agreeing <= near):
        return near, 0.0
    return end - first, difference


def find_offsets(events: Sequence[Event], coverage: Coverage) -> dict[str, float]:
    """Return by how many seconds each node's clock is ahead of the clock in the middle. `coverage` has no offsets."""
    seen: dict[Hashable, dict[str, list[Event]]] = defaultdict(lambda: defaultdict(list))
    starts: dict[str, tuple[float, float]] = {}
    gone_s: dict[tuple[str, str], float] = {}
    own_boot: dict[Event, float] = {}
    traced: set[Event] = set()  # links whose log is whole since one of their two processes began
    for event in events:
        node, at_s, pair = event.node, event.logged_s, (event.node, event.text("name"))
        if event.name == "node.identity.loaded":
            starts[node] = at_s, event.number("boot")
        elif event.name == "peer.process.gone":
            gone_s[pair] = at_s
        for moment in _moments(event):
            seen[moment][node].append(event)
            started_s, boot = starts.get(node, (-inf, 0))
            own_boot[event] = boot if coverage.is_whole(node, started_s, at_s) else 0
            if event.number("boot") and (own_boot[event] or coverage.is_whole(node, gone_s.get(pair, -inf), at_s)):
                traced.add(event)

    def is_sure(one: Event, other: Event) -> bool:
        is_vote = one.line.get("pre") is False  # a term has one election
        return is_vote or (traced >= {one, other} and bool(own_boot[one] or own_boot[other]))

    def means(one: Event, other: Event) -> bool:
        return not own_boot[other] or one.number("boot") in (0, own_boot[other])

    differences: dict[tuple[str, str], list[tuple[float, Hashable, bool]]] = defaultdict(list)
    for moment, times in seen.items():
        for one, other in combinations(sorted(times), 2):
            for our, their in product(times[one][-_REPEATS_MAX:], times[other][-_REPEATS_MAX:]):
                if means(our, their) and means(their, our):
                    differences[one, other].append((their.logged_s - our.logged_s, moment, is_sure(our, their)))
    return _offsets(differences)


def _offsets(differences: dict[tuple[str, str], list[tuple[float, Hashable, bool]]]) -> dict[str, float]:
    """Join the clocks, first by the pairs that most moments support."""
    groups = {node: {node: 0.0} for pair in differences for node in pair}
    edges = sorted(((*_likeliest(found), pair) for pair, found in differences.items()), reverse=True)
    for _, difference, (one, other) in edges:
        if (group := groups[one]) is not (joining := groups[other]):
            shift = group[one] + difference - joining[other]
            for node, offset in joining.items():
                group[node], groups[node] = offset + shift, group
    offsets = {node: group[node] - median_low(group.values()) for node, group in groups.items()}
    return {node: offset for node, offset in offsets.items() if abs(offset) > _SAME_S}
