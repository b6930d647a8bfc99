"""Estimates the offsets between the nodes' clocks, so that all their log lines can be put on one timeline.

The estimate uses *moments*: occurrences, such as an election or a new connection, that two nodes both log at
practically the same time.
"""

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
from coord.observe.explain.event import LINK_UP, ROLLBACK_CODES, Event
from coord.observe.explain.uncoded_reasons import quotes

_SAME_S: Final = 0.05
"""Two nodes normally log the same occurrence within this time of each other. Clock offsets no larger than this are not
corrected."""
_NEAR_S: Final = 1.0
"""On a heavily loaded host, two nodes can log the same occurrence up to this far apart."""
_HELD_S_MAX: Final = 10.0
"""The longest time for which a network partition or a short pause is assumed to delay a message."""
_REPEATS_MAX: Final = 12
_DELAY_S_MAX: Final = 0.5
"""A message between distant members can take this long, so only a larger time difference is by itself proof of a clock
offset."""
_CAUSES: Final = ("raft.election.won", "raft.election.started", "peer.link.accepted")
"""Events that cause the matching event on another node, which therefore happens one network message later. If the
timestamps show the opposite order, the two clocks differ."""


def _refuses_rollback(event: Event) -> bool:
    """Return whether the event is one end of a handshake in which a member was refused for its rolled-back disk."""
    return event.text("code") in ROLLBACK_CODES and not event.is_end


def _moments(event: Event, other: str) -> Iterator[Hashable]:
    """Yield keys that identify the occurrence which `event` records, such as the election of one term.

    Events of two nodes that share a key happened at about the same time. `other` is the name of the member that the
    event is about.
    """
    match event.name:
        case "raft.election.won" | "raft.leader.found":
            yield "leader", event.term
        case "raft.election.started" | "raft.vote.granted" if event.line.get("pre") is False:
            yield "vote", event.term
        case "peer.link.opened":
            yield "link", event.node, other
        case "peer.link.accepted":
            yield "link", other, event.node
        case "peer.link.refused" if _refuses_rollback(event):
            yield event.text("code"), event.node, other
        case "peer.hello.refused" if _refuses_rollback(event):
            yield event.text("code"), other, event.node
        case "peer.process.gone":
            yield "gone", other
        case "node.shutdown.finished":
            yield "gone", event.node
        case "alarm.disk.full" | "alarm.disk.cleared":
            yield event.name, event.text("member")


def _likeliest(found: list[tuple[float, Hashable, bool]]) -> tuple[bool, int, float]:
    """Estimate the offset between two nodes' clocks from the time differences of events that both logged.

    Return whether the clocks were seen to agree, how much evidence supports the estimate, and the offset. Single
    differences can mislead, because a node that was unreachable logs an occurrence late, and links are opened
    repeatedly. So a large offset is accepted only if several occurrences support it, and more than support an offset
    near zero.
    """
    found.sort(key=itemgetter(0))
    near = len({moment for one, moment, _ in found if abs(one) < _NEAR_S})
    agreeing, support, difference = _densest(found, _SAME_S)
    if agreeing > 1 and abs(difference) < _NEAR_S:
        return True, support, difference
    if agreeing < 2:
        # Fewer than two occurrences agree closely on the clock offset. Retry with a wider tolerance, because a loaded
        # host logs late. The result is rough, so it gets the lowest weight, and any estimate by way of a third node
        # wins over it.
        (agreeing, _, difference) = _densest(found, _NEAR_S)
        support = 1
    if agreeing > max(near, 1) and abs(difference) >= _NEAR_S:
        return False, support, difference
    if agreeing > 1 and not any(is_sure for one, _, is_sure in found if abs(one) < _NEAR_S):
        # A link that is opened again can by chance have the timestamp of an earlier link on a clock that is ahead. Such
        # pairs do not refute sure ones, so leave the decision to a third node.
        return False, 0, 0.0
    return near > 1, near, 0.0


def _densest(found: list[tuple[float, Hashable, bool]], within_s: float) -> tuple[int, int, float]:
    """Find the time difference that has the most sure pairs, and then the most pairs, within `within_s` of it.

    Return the number of distinct occurrences in that group, the number of event pairs in it, and its median difference.
    The first number is 0 unless at least one pair is sure, which means that neither a gap in the logs nor a delay could
    explain it. `found` must be sorted.
    """
    seconds = [difference for difference, _, _ in found]
    runs = [(bisect_left(seconds, one - within_s), bisect_right(seconds, one + within_s)) for one in seconds]
    # A partition can delay a vote and the news of the election's winner by the same amount, so that two pairs of events
    # agree on a false clock offset. A third pair can join them by chance. So the "sure" pairs count first, whose time
    # difference no delay or gap in the logs could explain.
    sure = [0, *accumulate(is_sure for _, _, is_sure in found)]
    first, end = max(runs, key=lambda run: (sure[run[1]] - sure[run[0]], run[1] - run[0], -abs(seconds[run[0]])))
    moments = {moment for _, moment, _ in found[first:end] if sure[first] < sure[end]}
    return len(moments), end - first, seconds[(first + end) // 2]


def _repeated_boots(events: Sequence[Event]) -> Iterator[tuple[str, float]]:
    """Yield each member id and boot number that more than one process has had.

    A rolled-back disk also loses its saved events, so the earlier process may be known only from the logs of others.
    """
    started_s: dict[tuple[str, float], float] = {}
    running: dict[str, tuple[str, float]] = {}
    linked: dict[tuple[str, str], float] = {}
    gone: set[tuple[str, str, float]] = set()
    for event in events:
        member = event.text("member")
        boot = event.number("boot")
        if event.name == "node.identity.loaded":
            running[event.node] = member, boot
            if started_s.setdefault((member, boot), event.logged_s) != event.logged_s:
                yield member, boot
        elif event.name == "peer.link.refused" and event.text("code") == "old-boot" and event.node in running:
            if not event.line.get("is_own"):
                yield running[event.node]
        elif event.name == "peer.process.gone" and (event.node, member) in linked:
            gone.add((event.node, member, linked[event.node, member]))
        elif event.name in LINK_UP:
            linked[event.node, member] = boot
            if (event.node, member, boot) in gone:
                yield member, boot


class _Partners:
    """Decides whether two events from different nodes may record the same occurrence, or certainly do."""

    def __init__(self, events: Sequence[Event], coverage: Coverage) -> None:
        self._names = {one.text("member"): one.text("name") for one in events if one.name == LINK_UP[1]}
        # For each link event, the member id and boot number of the process that logged it.
        self._process: dict[Event, tuple[str, float]] = {}
        self._first_links: set[Event] = set()  # The events that record the first link between two particular processes.
        self._renewed_links: set[Event] = set()  # The links to a member whose earlier process was linked before.
        self._prompt_votes: set[tuple[str, int]] = set()
        self._refusals = list(filter(_refuses_rollback, events))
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
        linked_boots: dict[Hashable, set[float]] = defaultdict(set)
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
                boots = linked_boots[node, since_s, event.name, event.text("member")]
                if event.number("boot") not in boots and coverage.ran_until(node, since_s) >= at_s:
                    self._first_links.add(event)
                if boots:
                    self._renewed_links.add(event)
                boots.add(event.number("boot"))
        # A process on a rolled-back or copied disk repeats a boot number. The other members cannot tell it from the
        # earlier process with that number, so its first link would be paired with a link from another time.
        repeated = set(_repeated_boots(events))
        self._first_links = {
            one
            for one in self._first_links
            if repeated.isdisjoint([self._process.get(one), (one.text("member"), one.number("boot"))])
        }

    def other(self, event: Event) -> str:
        """Return the name of the other member that an event is about.

        A node that dials a new member does not know its name yet, so the name is then looked up by the member id.
        """
        return event.text("name") or self._names.get(event.text("member"), "")

    def may_be(self, one: Event, other: Event) -> bool:
        """Return whether two events can be the two ends of one occurrence.

        They cannot if one of them names a different process than the one that logged the other event, or if a dialer
        quotes another reason than the one that the refusing node gave.
        """
        if _refuses_rollback(one):
            refuser, dialer = (one, other) if one.name == "peer.hello.refused" else (other, one)
            return quotes(dialer.text("reason"), refuser.text("reason"))
        return all(
            not our.number("boot") or self._process.get(their) in (None, (our.text("member"), our.number("boot")))
            for our, their in ((one, other), (other, one))
        )

    def are_sure(self, one: Event, other: Event) -> bool:
        """Return whether the time difference between two matching events must be due to the nodes' clocks.

        That is the case if neither a gap in the logs nor a delayed message could explain it.
        """
        # Apart from pre-votes, a candidate campaigns only once in a term, so the two nodes' events are about the same
        # election. Only a delayed message or a clock offset could then explain the difference between their timestamps.
        if one.line.get("pre") is False:
            earlier, later = sorted((one, other), key=attrgetter("logged_s"))
            return (later.node, later.term) in self._prompt_votes or later.logged_s > earlier.logged_s + _HELD_S_MAX
        if _refuses_rollback(one):
            return self._is_only_occasion(one if one.name == "peer.hello.refused" else other)
        # A process whose start is not in the logs has no known boot number. It saw its partner's predecessor end, so it
        # can only be the first process of its member that the partner was linked to.
        known = [end for end in (one, other) if end in self._process]
        is_same = len(known) == 2 or any(end not in self._renewed_links for end in known)
        return self._first_links >= {one, other} and is_same

    def _is_only_occasion(self, refusal: Event) -> bool:
        """Return whether the reason for a refusal belongs to one moment, as far as any of the logs shows.

        A rolled-back member repeats a boot number, so none of its links is sure, and only its refusal is left. The
        reason names the boot number or the last log index, which tells most rollbacks apart. The reason for "returning"
        is the same in all of them.
        """
        times_s: dict[str, list[float]] = defaultdict(list)
        for event in self._refusals:
            if quotes(event.text("reason"), refusal.text("reason")):
                times_s[event.node].append(event.logged_s)
        return refusal.text("code") != "returning" and all(max(one) - min(one) < _NEAR_S for one in times_s.values())


def first_links(events: Sequence[Event], coverage: Coverage) -> Iterator[tuple[Event, Event]]:
    """Yield the pair of "opened" and "accepted" events for the first link between each two processes.

    The events are matched by process identity, so it does not matter how far apart their timestamps are.
    """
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
    """Return by how many seconds each node's clock is ahead of the median clock.

    Nodes with a negligible offset are omitted. `coverage` must have been built without offsets.
    """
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
    """Combine the pairwise clock differences into one offset per node, using the best supported pairs first.

    Evidence that two clocks agree counts twice. A small difference may merely be network delay, so it is used only for
    a pair in `ahead`, whose first node logged a cause with a later timestamp than the second node logged its effect.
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
