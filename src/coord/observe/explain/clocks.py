"""Puts the events of all nodes on one clock, by events that two nodes log at the same moment."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from itertools import combinations, product
from operator import itemgetter
from statistics import median_low
from typing import Final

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


def _likeliest(found: list[tuple[float, Hashable]]) -> tuple[int, float]:
    """Return the difference that most moments agree on, after how many do.

    A node that was away sees a moment late, and links open again and again. So clocks are taken to agree, unless
    several moments say otherwise, and more than say so.
    """
    found.sort(key=itemgetter(0))
    differences = [difference for difference, _ in found]
    runs = [(bisect_left(differences, one - _SAME_S), bisect_right(differences, one + _SAME_S)) for one in differences]
    first, end = max(runs, key=lambda run: (run[1] - run[0], -abs(differences[run[0]])))
    difference = differences[(first + end) // 2]
    agreeing = len({moment for _, moment in found[first:end]})
    near = len({moment for one, moment in found if abs(one) < _NEAR_S})
    if agreeing < 2 or (abs(difference) >= _NEAR_S and agreeing <= near):
        return near, 0.0
    return end - first, difference


def find_offsets(events: Sequence[Event]) -> dict[str, float]:
    """Return by how many seconds each node's clock is ahead of the clock in the middle."""
    seen: dict[Hashable, dict[str, list[Event]]] = defaultdict(lambda: defaultdict(list))
    boots: dict[str, float] = {}
    own_boot: dict[Event, float] = {}
    for event in events:
        if event.name == "node.identity.loaded":
            boots[event.node] = event.number("boot")
        for moment in _moments(event):
            seen[moment][event.node].append(event)
            own_boot[event] = boots.get(event.node, 0)

    def means(one: Event, other: Event) -> bool:
        return not own_boot[other] or one.number("boot") in (0, own_boot[other])

    differences: dict[tuple[str, str], list[tuple[float, Hashable]]] = defaultdict(list)
    for moment, times in seen.items():
        for one, other in combinations(sorted(times), 2):
            for our, their in product(times[one][-_REPEATS_MAX:], times[other][-_REPEATS_MAX:]):
                if means(our, their) and means(their, our):
                    differences[one, other].append((their.logged_s - our.logged_s, moment))
    groups = {node: {node: 0.0} for pair in differences for node in pair}
    edges = sorted(((*_likeliest(found), pair) for pair, found in differences.items()), reverse=True)
    for _, difference, (one, other) in edges:
        if (group := groups[one]) is not (joining := groups[other]):
            shift = group[one] + difference - joining[other]
            for node, offset in joining.items():
                group[node], groups[node] = offset + shift, group
    offsets = {node: group[node] - median_low(group.values()) for node, group in groups.items()}
    return {node: offset for node, offset in offsets.items() if abs(offset) > _SAME_S}
