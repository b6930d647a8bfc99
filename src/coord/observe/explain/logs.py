"""The events of a cluster on one clock, and what the rules have found in them so far."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Iterable, Iterator
from heapq import merge
from math import inf
from operator import attrgetter
from typing import Final

from attrs import define, field

from coord.observe.explain.event import Event

AT: Final = attrgetter("at_s")
_BEGAN: Final = attrgetter("began_s")
_NOTICED_S: Final = 1.5
"""A symptom can seem to begin so much earlier than its cause, because an idle link is silent between its pings."""
_RECOVERY_S: Final = 2.5
"""After a fault, members need up to this time to dial each other again."""
_OVERLAPPING_MAX: Final = 32
_ENDS: Final = ("member_died", "member_restarted", "disk_rollback")


@define(eq=False)
class Finding:
    """What a rule has found. `ended_s` is infinite while it lasts.

    It explains the symptoms that involve one of `members`. Those in `away` could not help to form a quorum.
    """

    kind: str
    node: str | None
    began_s: float
    ended_s: float
    cause: str
    advice: str
    events: list[Event]
    members: frozenset[str] = frozenset()
    away: frozenset[str] = frozenset()
    costs: list[str] = field(factory=list)
    caused_by: Finding | None = None
    is_unwitnessed: bool = False
    """True for a death that only the next start shows. It came at an unknown time before `began_s`."""


class Logs:
    """`events` are in the order of their times."""

    def __init__(self, events: list[Event], nodes: Iterable[str]) -> None:
        self.nodes = frozenset(nodes)
        """The members whose log is there."""
        self.findings: list[Finding] = []
        self._about: dict[str, list[Finding]] = defaultdict(list)
        self._named: dict[str, list[Event]] = defaultdict(list)
        self._own: dict[str, list[Event]] = defaultdict(list)
        self._names: dict[str, str] = {}
        for event in events:
            self._named[event.name].append(event)
            self._own[event.node].append(event)
            name = event.node if event.name == "node.identity.loaded" else event.text("name")
            if name and (member := event.text("member")):
                self._names[member] = name
        self._voters = [
            event for event in self.named("raft.configuration.applied", "raft.election.started", "raft.state.restored")
            if event.texts("voters")
        ]  # fmt: skip

    def named(self, *names: str, since_s: float = -inf, until_s: float = inf) -> list[Event]:
        """Return the events with these names, in order."""
        return list(merge(*(_between(self._named[name], since_s, until_s) for name in names), key=AT))

    def has_logged(self, node: str, since_s: float, until_s: float) -> bool:
        """Return whether a node has logged an event in this time."""
        events = self._own[node]
        return bisect_left(events, since_s, key=AT) < bisect_right(events, until_s, key=AT)

    def name(self, member: str) -> str:
        """Return the name of the member with this id, or else the id."""
        return self._names.get(member, member)

    def other(self, event: Event) -> str:
        """Return the name of the member that an event is about."""
        return event.text("name") or self.name(event.text("member"))

    def voters(self, at_s: float) -> set[str]:
        """Return the names of the voters at a time. Without news of them, all members that the logs know."""
        if not self._voters:
            return {*self._names.values(), *self.nodes}
        event = self._voters[max(bisect_right(self._voters, at_s, key=AT) - 1, 0)]
        return {self.name(member) for member in event.texts("voters")}

    def is_removed(self, member: str, at_s: float) -> bool:
        """Return whether a member left the cluster at about this time, which is no fault."""
        near = self.named("cluster.member.removed", "node.membership.ended", since_s=at_s - 10, until_s=at_s + 2)
        return any(self.other(event) == member for event in near)

    def add(self, finding: Finding) -> None:
        """Keep a finding, so that later rules leave its symptoms alone."""
        insort(self.findings, finding, key=_BEGAN)
        for member in finding.members:
            insort(self._about[member], finding, key=_BEGAN)

    def process_end(self, member: str, at_s: float) -> float:
        """Return when the process ended that logged at this time, or infinity. One that dies ends no condition."""
        ends = (one for one in self._about[member] if one.kind in _ENDS and one.began_s > at_s - _NOTICED_S)
        return next((max(one.began_s, at_s) for one in ends if one.ended_s > at_s), inf)

    def end_of(self, run: list[Event]) -> float:
        """Return the time of the last event. If that begins a condition, it lasts as long as its process."""
        last = run[-1]
        return self.process_end(last.node, last.at_s) if last.line.get("began") is True else last.at_s

    def causes(self, members: Iterable[str], at_s: float) -> list[Finding]:
        """Return the findings that explain a symptom of one of these members at this time, the latest first."""
        found = []
        for member in members:
            end = bisect_right(about := self._about[member], at_s + _NOTICED_S, key=_BEGAN)
            found += [one for one in about[max(end - _OVERLAPPING_MAX, 0) : end] if at_s <= one.ended_s + _RECOVERY_S]
        return sorted(found, key=lambda one: (one.began_s <= at_s <= one.ended_s, one.began_s), reverse=True)


def _between(events: list[Event], since_s: float, until_s: float) -> list[Event]:
    return events[bisect_left(events, since_s, key=AT) : bisect_right(events, until_s, key=AT)]


def runs(events: Iterable[Event], gap_s: float, *, by_node: bool = True) -> Iterator[list[Event]]:
    """Yield the events in groups, between which nothing was logged for `gap_s`. A condition stays in one group."""
    current: dict[str, list[Event]] = {}
    for event in events:
        run = current.setdefault(key := event.node if by_node else "", [])
        if run and event.at_s - event.seconds("lasted_ms") - run[-1].at_s > gap_s:
            yield run
            run = current[key] = []
        run.append(event)
    yield from current.values()


def count_of(run: list[Event]) -> int:
    """Return how often an event happened, with the repeats that were only counted."""
    return int(sum(max(one.number("count") - 1, 0) if one.is_end else 1 + one.number("suppressed") for one in run))
