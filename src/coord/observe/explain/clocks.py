"""Puts the events of all nodes on one clock, by events that two nodes log at the same moment."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence, Set
from itertools import accumulate, combinations, product
from math import inf
from operator import attrgetter, itemgetter
from statistics import median_low
from typing import Final

from coord.observe.explain.coverage import Coverage
from coord.observe.explain.event import LINK_UP, Event

_SAME_S: Final = 0.05
"""Two nodes see the same thing within this time. Clocks that agree so well are left alone."""
_NEAR_S: Final = 1.0
"""On a loaded host they need this time."""
_HELD_S_MAX: Final = 10.0
"""A cut or a short pause holds a message up for so long at most."""
_REPEATS_MAX: Final = 12
_DELAY_S_MAX: Final = 0.5
"""A message between distant members can take so long."""
_CAUSES: Final = ("raft.election.won", "raft.election.started", "peer.link.accepted")
"""The other events of their moments come one message later."""


def _moments(event: Event, other: str) -> Iterator[Hashable]:
    """Yield names for the moment of an event. Another node's event with one of these names happened at that moment."""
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


def _likeliest(found: list[tuple[float, Hashable, bool]]) -> tuple[bool, int, float]:
    """Return whether two clocks are seen to agree, how many moments support their difference, and that difference.

    A node that was away sees a moment late, and links open again and again. So clocks are taken to agree, unless
    several moments say otherwise, and more than say so.
    """
    found.sort(key=itemgetter(0))
    near = len({moment for one, moment, _ in found if abs(one) < _NEAR_S})
    agreeing, support, difference = _densest(found, _SAME_S)
    if agreeing > 1 and abs(difference) < _NEAR_S:
        return True, support, difference
    if agreeing < 2:
        # A loaded host logs late. This difference is rough, so any that a third node gives must outweigh it.
        (agreeing, _, difference) = _densest(found, _NEAR_S)
        support = 1
    if agreeing > max(near, 1) and abs(difference) >= _NEAR_S:
        return False, support, difference
    return near > 1, near, 0.0


def _densest(found: list[tuple[float, Hashable, bool]], within_s: float) -> tuple[int, int, float]:
    """Return how many moments, and pairs of events, lie around the most frequent difference, and that difference.

    No moment counts unless one of them is sure: no gap can hide its true partner. `found` is sorted.
    """
    seconds = [difference for difference, _, _ in found]
    runs = [(bisect_left(seconds, one - within_s), bisect_right(seconds, one + within_s)) for one in seconds]
    # A cut holds up a vote and the news of its winner together. Two sure moments outweigh these two.
    sure = [0, *accumulate(is_sure for _, _, is_sure in found)]
    first, end = max(runs, key=lambda run: (run[1] - run[0], sure[run[1]] - sure[run[0]], -abs(seconds[run[0]])))
    moments = {moment for _, moment, _ in found[first:end] if sure[first] < sure[end]}
    return len(moments), end - first, seconds[(first + end) // 2]


class _Partners:
    """Knows which events of two nodes can be of one moment, and which must be."""

    def __init__(self, events: Sequence[Event], coverage: Coverage) -> None:
        self._names = {one.text("member"): one.text("name") for one in events if one.name == LINK_UP[1]}
        self._process: dict[Event, tuple[str, float]] = {}  # the id and the boot of the one that logged it
        self._first_links: set[Event] = set()  # of their two processes
        self._prompt_votes: set[tuple[str, int]] = set()
        self._follow_links(events, coverage)
        asked_s: dict[tuple[str, int], float] = {}
        for event in (one for one in events if one.line.get("pre") is False):
            election = event.node, event.term
            if event.name == "raft.election.started":
                asked_s[election] = event.logged_s
                self._prompt_votes.add(election)
            elif event.name == "raft.vote.received" and event.logged_s < asked_s.get(election, -inf) + _SAME_S:
                self._prompt_votes.add((self._names.get(event.text("voter"), ""), event.term))

    def _follow_links(self, events: Sequence[Event], coverage: Coverage) -> None:
        starts: dict[str, Event] = {}
        ids: dict[str, str] = {}
        gone_s: dict[tuple[str, str], float] = {}
        links: set[Hashable] = set()
        for event in events:
            node = event.node
            at_s = event.logged_s
            if event.name in ("node.identity.loaded", "node.arrival.joined"):
                ids[node] = event.text("member")
                self._names[ids[node]] = node
                starts |= {node: event} if event.number("boot") else {}
            elif event.name == "peer.process.gone":
                gone_s[node, self.other(event)] = at_s
            elif event.name in LINK_UP and event.number("boot"):
                since_s = gone_s.get((node, self.other(event)), -inf)
                if (start := starts.get(node)) and coverage.ran_until(node, start.logged_s) >= at_s:
                    self._process[event] = (ids[node], start.number("boot"))
                    since_s = start.logged_s
                link = node, since_s, event.name, event.text("member"), event.number("boot")
                if link not in links and coverage.ran_until(node, since_s) >= at_s:
                    self._first_links.add(event)
                links.add(link)

    def other(self, event: Event) -> str:
        """Return whom an event is about. A new member has no name yet where it is dialed."""
        return event.text("name") or self._names.get(event.text("member"), "")

    def may_be(self, one: Event, other: Event) -> bool:
        """Return False if one of them tells of another process than that which logged the other."""
        return all(
            not our.number("boot") or self._process.get(their) in (None, (our.text("member"), our.number("boot")))
            for our, their in ((one, other), (other, one))
        )

    def are_sure(self, one: Event, other: Event) -> bool:
        """Return whether neither a gap nor a delay explains the difference of their times."""
        if one.line.get("pre") is False:  # a term has one election
            earlier, later = sorted((one, other), key=attrgetter("logged_s"))
            return (later.node, later.term) in self._prompt_votes or later.logged_s > earlier.logged_s + _HELD_S_MAX
        return self._first_links >= {one, other} and (one in self._process or other in self._process)


def first_links(events: Sequence[Event], coverage: Coverage) -> Iterator[tuple[Event, Event]]:
    """Yield the two events of each link that is the first of two processes, however far their times are apart."""
    partners = _Partners(events, coverage)
    ends: dict[tuple[str, str, str], list[Event]] = defaultdict(list)
    for event in events:
        if event.name in LINK_UP:
            ends[event.name, event.node, partners.other(event)].append(event)
    for (name, node, other), opened in ends.items():
        accepted = ends.get((LINK_UP[1], other, node), []) if name == LINK_UP[0] else []
        for our, their in product(opened[-_REPEATS_MAX:], accepted[-_REPEATS_MAX:]):
            if partners.are_sure(our, their) and partners.may_be(our, their):
                yield our, their


def find_offsets(events: Sequence[Event], coverage: Coverage) -> dict[str, float]:
    """Return by how many seconds each node's clock is ahead of the clock in the middle. `coverage` has no offsets."""
    partners = _Partners(events, coverage)
    seen: dict[Hashable, dict[str, list[Event]]] = defaultdict(lambda: defaultdict(list))
    for event in events:
        for moment in _moments(event, partners.other(event)):
            seen[moment][event.node].append(event)
    differences: dict[tuple[str, str], list[tuple[float, Hashable, bool]]] = defaultdict(list)
    ahead: set[tuple[str, str]] = set()
    for moment, times in seen.items():
        for one, other in combinations(sorted(times), 2):
            for our, their in product(times[one][-_REPEATS_MAX:], times[other][-_REPEATS_MAX:]):
                if partners.may_be(our, their):
                    difference = their.logged_s - our.logged_s
                    differences[one, other].append((difference, moment, partners.are_sure(our, their)))
                    earlier, later = (our, their) if difference > 0 else (their, our)
                    if later.name in _CAUSES and earlier.name not in _CAUSES and 0 < abs(difference) < _NEAR_S:
                        ahead.add((later.node, earlier.node))
    return _offsets(differences, ahead)


def _offsets(
    differences: dict[tuple[str, str], list[tuple[float, Hashable, bool]]], ahead: Set[tuple[str, str]] = frozenset()
) -> dict[str, float]:
    """Join the clocks by the pairs that most moments support. Moments count twice if they say that clocks agree.

    A small difference may be the delay of a link. It counts only for a pair in `ahead`, whose first node has logged a
    cause later than the second has logged its effect.
    """
    groups = {node: {node: 0.0} for pair in differences for node in pair}
    edges = [(*_likeliest(found), pair) for pair, found in differences.items()]
    edges.sort(key=lambda edge: (edge[1] * (1 + edge[0]), edge), reverse=True)
    for _, support, difference, (one, other) in edges:
        if support and (group := groups[one]) is not (joining := groups[other]):
            is_proven = abs(difference) > _DELAY_S_MAX or ((other, one) if difference > 0 else (one, other)) in ahead
            shift = group[one] + (difference if is_proven else 0.0) - joining[other]
            for node, offset in joining.items():
                group[node], groups[node] = offset + shift, group
    offsets = {node: group[node] - median_low(group.values()) for node, group in groups.items()}
    return {node: offset for node, offset in offsets.items() if abs(offset) > _SAME_S}
