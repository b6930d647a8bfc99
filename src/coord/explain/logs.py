"""`Logs`, which holds a cluster's events on a common clock, and `Finding`, which rules derive from them."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from copy import copy
from heapq import merge
from math import inf
from operator import attrgetter
from typing import Final, NamedTuple

from attrs import define, field

from coord.explain.clusters import Cluster
from coord.explain.coverage import Coverage
from coord.explain.event import DOWNTIME, Event, listed, show_second
from coord.explain.fact_wording import advice_of, summary_of
from coord.explain.facts import Facts
from coord.explain.rules.times import ROUNDING_S
from coord.observe.event_spec import LONG_STALL_S
from coord.observe.events import CONDITIONS
from coord.reasons import ReasonCode

AT: Final = attrgetter("at_s")
_ORDER: Final = attrgetter("order")
_BEGAN: Final = attrgetter("began_s")
_NOTICED_S: Final = 1.5
"""A symptom can appear to begin this much earlier than its cause. It is dated from the last message on a link, and an
idle link is silent between its pings."""
_RECOVERY_S: Final = 2.5
"""After a fault has ended, members need up to this long to reconnect. Symptoms within this time are still attributed to
the fault."""
_OVERLAPPING_MAX: Final = 32
_NEWS_MAX: Final = 100
_DISMISSED: Final = ("local", ReasonCode.MEMBER_REMOVED)
ENDS: Final = ("member_died", "member_restarted", "member_upgraded", "disk_rollback", "disk_lost")


class Interval(NamedTuple):
    """An uninterrupted period of time."""

    began_s: float
    ended_s: float


def joined(intervals: Iterable[Interval]) -> tuple[Interval, ...]:
    """Return the intervals sorted, with overlapping ones merged."""
    found: list[Interval] = []
    for one in sorted(intervals):
        if found and one.began_s <= found[-1].ended_s:
            found[-1] = Interval(found[-1].began_s, max(found[-1].ended_s, one.ended_s))
        else:
            found.append(one)
    return tuple(found)


class RiskyAdvice(str):
    """A string of advice that can lose data if it is followed by mistake.

    The report tells the user to verify the problem first, unless the cluster's live status has confirmed it.
    """

    __slots__ = ()


@define(eq=False, kw_only=True)
class Finding:
    """A fault or change that a rule has found. `ended_s` is infinite if the logs show no end.

    The fault may have been present at any time from `began_s` to `ended_s`, but is only known to have been present
    during its `intervals`. So it can explain symptoms throughout that whole period, but the length of an outage is
    taken only from an interval.

    It explains the symptoms that involve one of `members`. The members in `away` were unable to take part in a quorum.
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
    elections: list[Event] = field(factory=list)
    """The election events that support the leader changes described in `costs`. They are kept apart from `events`,
    because the nodes that logged them did not necessarily observe the fault itself."""
    caused_by: Finding | None = None
    is_unwitnessed: bool = False
    """True if no node observed the process's death, which is known only from its next start. `began_s` is then the last
    time at which the process was known to be alive, or else the time of that start."""
    lasting: str = ""
    remedy: str = ""
    """`lasting` (above) and `remedy` are used only if the fault is known to be still ongoing. `lasting` is then added
    to the summary, and `remedy` replaces `advice`."""
    alarm: str = ""
    is_down: bool = False
    """True if the process of `node` did not run."""
    is_beyond_repair: bool = False
    """True for a lost quorum that cannot be regained unless dead members come back."""
    is_change: bool = False
    is_minor: bool = False
    links: frozenset[frozenset[str]] = frozenset()
    """The pairs of members that could not communicate with each other."""
    witnesses: frozenset[str] = frozenset()
    """For a break of unknown cause, the members that have logged it and have not logged its end."""
    length: str = ""
    """A sentence on how long the fault lasted or how often it recurred. The summary shows it after `cause`."""
    times: tuple[Interval, ...] = ()
    """The separate periods in which a recurring fault was present. Empty for kinds of faults that do not recur."""
    facts: Facts | None = None
    """What happened to locks, services or keys, for a finding about those."""

    @staticmethod
    def of(kind: str, facts: Facts, events: list[Event], began_s: float, caused_by: Finding | None = None) -> Finding:
        """Return the finding that states `facts`."""
        return Finding(
            kind=kind,
            node=caused_by.node if caused_by else None,
            began_s=began_s,
            ended_s=facts.losses[-1].at_s,
            cause=summary_of(facts),
            advice=advice_of(facts),
            events=events,
            caused_by=caused_by,
            facts=facts,
        )

    @property
    def is_undated(self) -> bool:
        """True for a death that no node observed, of a process that saved no "still alive" timestamp.

        `began_s` is then the time of the next start, or of the last line of a process that had been cut off.
        """
        return self.is_unwitnessed and not any(one.name == DOWNTIME for one in self.events)

    @property
    def intervals(self) -> tuple[Interval, ...]:
        """The periods in which the fault is known to have been present.

        They do not include repeats that a node only counted, because the times of those are unknown.
        """
        return self.times or (Interval(self.began_s, self.ended_s),)

    @property
    def is_repeated(self) -> bool:
        """True if the fault occurred in several separate periods."""
        return len(self.times) > 1


class Logs:
    """One cluster's log events, sorted by time and indexed for the rules, and the findings made so far."""

    def __init__(self, name: str, cluster: Cluster, coverage: Coverage, offsets: Mapping[str, float]) -> None:
        self.cluster = name
        self.replaced_s = cluster.replaced_s
        self.coverage = coverage
        self.offsets = offsets
        self.clock_groups: list[frozenset[str]] = []
        """The sets of nodes whose clocks have been compared with each other."""
        self.events = sorted(cluster.events, key=_ORDER)
        self.nodes = frozenset({run.node for run in cluster.runs} | {event.node for event in self.events})
        """The names of the members for which a log was provided."""
        self.has_quorum_now: bool | None = None
        """Whether the cluster has a quorum right now according to the running nodes, or None if they were not
        queried."""
        self.answering_now: frozenset[str] = frozenset()
        """The members that have just answered the command. Empty if the running nodes were not queried."""
        self.unhealthy_now: frozenset[str] = frozenset()
        """Those of `answering_now` that have a problem."""
        self.compact_revision = 0
        """The highest revision up to which the logs show that the history has been compacted."""
        self.findings: list[Finding] = []
        self._about: dict[str, list[Finding]] = defaultdict(list)
        self._named: dict[str, list[Event]] = defaultdict(list)
        self._own: dict[str, list[Event]] = defaultdict(list)
        self._names: dict[str, str] = {}
        self._joined_s: dict[str, float] = {}
        self._starts: dict[Event, Event] = {}
        begun: dict[tuple[str, str, float], Event] = {}
        for event in self.events:
            self._named[event.name].append(event)
            self._own[event.node].append(event)
            self._learn_member(event)
        for event in cluster.events:
            if event.line.get("began") is True and not event.is_end:
                begun[event.node, event.name, event.seq] = event
            elif event.is_end and (start := begun.pop((event.node, event.name, event.number("began_seq")), None)):
                self._starts[event] = start
        self._ends = {start: end for end, start in self._starts.items()}
        self._voters: list[Event] = []
        told = self.named("raft.configuration.applied", "raft.election.started", "raft.state.restored")
        self._own_voters = [event for event in told if event.texts("voters")]
        for event in self._own_voters:
            if not self._voters or self._is_newer(event, self._voters[-1]):
                self._voters.append(event)
        self._removals: dict[str, dict[str, float]] = defaultdict(dict)
        for event in self.named("cluster.member.removed", "node.membership.ended", "peer.link.lost"):
            if event.name != "peer.link.lost" or (event.text("end"), event.reason_code) == _DISMISSED:
                self._removals[self.other(event)].setdefault(event.text("member"), event.at_s)
        for dial in ("peer.link.failed", "peer.process.gone"):
            self._named[dial] = [one for one in self._named[dial] if not self._is_about_predecessor(one)]

    def _is_newer(self, news: Event, known: Event) -> bool:
        """Return whether the list of voters in the event `news` supersedes the one in `known`.

        A later timestamp is not enough, because a member that was unreachable or replays its log has an old list.
        Within one term, the list of an election counts only if a gap in the log could hide a change of the voters.
        """
        if news.term != known.term:
            return news.term > known.term
        if news.name == "raft.election.started":
            return not self.coverage.is_whole(known.node, known.at_s, news.at_s)
        return news.name == "raft.configuration.applied" and news.number("as_of_index") >= known.number("as_of_index")

    def _is_about_predecessor(self, event: Event) -> bool:
        """Return whether a failed dial was aimed at a removed member whose name has since been reused.

        A member that replays its log dials members that were removed long ago. Such failures say nothing about the
        current member with that name.
        """
        name = self.other(event)
        removed_s = self._removals[name].get(event.text("member"), inf)
        return name == event.node or (removed_s <= event.at_s + _NOTICED_S and not self.is_removed(name, event.at_s))

    def _learn_member(self, event: Event) -> None:
        member = event.text("member")
        # Do not learn a member's id and name from this event if the id is missing, as it is at first on a joining node.
        # Do not learn them from a refused hello either, because that peer may not be a member of this cluster.
        if member in ("", "0") or event.name == "peer.hello.refused":
            return
        if name := event.node if event.name in ("node.identity.loaded", "node.arrival.joined") else event.text("name"):
            self._names[member] = name
        if event.name in ("peer.link.opened", "peer.link.accepted", "peer.link.lost") or (
            event.name == "cluster.member.published" and event.text("incarnation") != "0"
        ):
            self._joined_s.setdefault(member, event.at_s)

    def unseen(self) -> Iterator[str]:
        """Yield sentences about what the logs do not cover."""
        members = {*self.voters(inf), *(self.name(member) for member in self._joined_s)}
        if missing := sorted(name for name in members - self.nodes if not self.is_removed(name, inf)):
            yield f"There is no log of {listed(missing)}, so this report may be incomplete."
        yield from self.coverage.gaps(self.nodes)
        linked_s = {self.other(event): event.at_s for event in self.named("peer.link.opened", "peer.link.accepted")}
        for node in sorted(self.nodes):
            if -inf < (last_s := self.coverage.last_s(node)) < linked_s.get(node, -inf) - _RECOVERY_S:
                yield f"The log of {node} ends at {show_second(last_s)}, but {node} was still running after that."
        if len(self.clock_groups) > 1:
            most = max(self.clock_groups, key=len)
            others = listed(sorted(frozenset.union(*self.clock_groups) - most))
            yield (
                f"The clocks have not been compared{f' with {others}' if len(most) > 1 else ''}, because the logs "
                "have no measurement. If they differ, a fault may be listed twice, or with a wrong length or cause."
            )

    def on_clock_of(self, node: str) -> frozenset[str]:
        """Return the nodes whose times can be compared with those of `node`, which is one of them."""
        return next((group for group in self.clock_groups if node in group), frozenset({node}))

    def named(self, *names: str, since_s: float = -inf, until_s: float = inf) -> list[Event]:
        """Return the events that have one of these names and lie in the given period, in time order."""
        return list(merge(*(_between(self._named[name], since_s, until_s) for name in names), key=_ORDER))

    def narrowed(self, names: Iterable[str], events: Iterable[Event]) -> Logs:
        """Return a copy in which `named` finds only the given `events` for the event types in `names`.

        The copy shares all other events, and all findings, with the original.
        """
        narrowed = copy(self)
        narrowed._named = defaultdict(list, self._named | {name: [] for name in names})
        for event in events:
            narrowed._named[event.name].append(event)
        return narrowed

    def events_of(self, node: str, since_s: float = -inf, until_s: float = inf) -> list[Event]:
        """Return what a node has logged, in order."""
        return _between(self._own[node], since_s, until_s)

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
        """Return the names of the voting members at `at_s`.

        If no event lists the voters, return all members that appear in the logs and had not been removed.
        """
        if not self._voters:
            return {name for name in (*self._names.values(), *self.nodes) if not self.is_removed(name, at_s)}
        event = self._voters[max(bisect_right(self._voters, at_s, key=AT) - 1, 0)]
        return {self.name(member) for member in event.texts("voters")}

    def knows_voters(self, at_s: float, *, among: str = "") -> bool:
        """Return whether the voters at `at_s` are known for certain, because no gap could hide a change.

        If `among` is given, that member id must also be one of the voters.
        """
        news = self._voters[: bisect_right(self._voters, at_s, key=AT)][-1:]
        news = [event for event in news if among in ("", *event.texts("voters"))]
        # The latest logged list of voters may come from a member that was replaying old membership changes. So trust it
        # only if some node's log is complete since then, and the latest voters that this node logged itself, if any,
        # are the same.
        own = {one.node: set(one.texts("voters")) for one in _between(self._own_voters, -inf, at_s)[-_NEWS_MAX:]}
        return any(
            self.coverage.is_whole(node, event.at_s, at_s) and own.get(node) in (None, set(event.texts("voters")))
            for event in news
            for node in self.nodes
        )

    def joined_s(self, member: str) -> float:
        """Return when the member with this id is first known to have run, or infinity."""
        return self._joined_s.get(member, inf)

    def is_removed(self, name: str, at_s: float, *, slack_s: float = _NOTICED_S) -> bool:
        """Return whether the member `name` had been removed by `at_s + slack_s`, and its name not reused."""
        gone = {member for member, removed_s in self._removals[name].items() if removed_s <= at_s + slack_s}
        return bool(gone) and not any(
            self.name(member) == name and member not in gone and joined_s <= at_s
            for member, joined_s in self._joined_s.items()
        )

    def was_ever_removed(self, name: str) -> bool:
        """Return whether any member of this name was removed."""
        return bool(self._removals[name])

    def is_starting(self, event: Event) -> bool:
        """Return whether the process that logged `event` is known to have been still starting, and not serving."""
        # Find the start of the process that logged `event`. With a coarse clock, the node's next process can start with
        # the same timestamp as `event`, so search from just before it.
        before_s = event.at_s - 1e-6 * bool(event.text("role"))
        since_s = self.coverage.run_at(event.node, before_s)[0]
        steps = self.named("node.process.started", "node.service.ready", since_s=since_s, until_s=before_s)
        last = next((one for one in reversed(steps) if one.node == event.node), None)
        if last is None or event.line.get("role") == "":
            return "role" in event.line and (not event.text("role") or event.reason_code == ReasonCode.WRONG_SETTING)
        # If a gap hides the rest of a later process, its start seems to lie within the run of one that has served.
        if any((one.node, one.name) == (event.node, "node.service.ready") and one.seq < event.seq for one in steps):
            return False
        until_s = event.at_s if event.seq else last.at_s
        return last.name == "node.process.started" and self.coverage.ran_until(event.node, last.at_s) >= until_s

    def is_unbroken(self, events: list[Event]) -> bool:
        """Return whether the log that has the last of `events` is complete since the first of them.

        Only then can the events be taken for one continuous state, because a gap could hide a recovery in between.
        """
        last = events[-1]
        return self.coverage.is_whole(last.node, events[0].at_s, last.at_s)

    def would_show_end(self, finding: Finding, until_s: float = inf) -> bool:
        """Return whether the end of a finding would be visible in the logs, had it ended before `until_s`.

        That requires a node that observed the fault, and whose log is complete from its last event about it up to
        `until_s` (by default, up to the end of that log).
        """
        latest = {event.node: event.at_s for event in sorted(finding.events, key=AT) if event.seq}
        return not latest or any(
            self.known_until_s(node, at_s) >= min(until_s, self.coverage.last_s(node))
            for node, at_s in latest.items()
            if self.coverage.is_whole(node, at_s, until_s)
        )

    def known_until_s(self, node: str, at_s: float) -> float:
        """Return the time up to which the node's log, from `at_s` on, shows all that the node saw.

        A power cut loses the last unsynced lines without leaving a gap in the numbers. So if the next process reports
        that the host rebooted, the log is trusted only up to the last line of the old process.
        """
        coverage = self.coverage
        next_run_s = coverage.run_at(node, at_s)[1]
        told = self.named(DOWNTIME, since_s=next_run_s, until_s=coverage.ran_until(node, next_run_s))
        if has_booted([one for one in told if one.node == node], at_s):
            return min(coverage.ran_until(node, at_s), coverage.whole_until(node, at_s))
        return coverage.whole_until(node, at_s)

    def add(self, finding: Finding) -> None:
        """Record a finding, so that later rules do not report its symptoms again.

        A finding without an end, other than `disk_lost`, is ended by a later removal of its member from the cluster.
        """
        if finding.node and finding.members and finding.kind != "disk_lost":
            removals = self._removals[finding.node].values()
            if finding.ended_s == inf and (later := [at_s for at_s in removals if at_s > finding.began_s]):
                finding.ended_s = min(later)
                finding.cause += "" if finding.is_change else f" Then {finding.node} was removed."
        insort(self.findings, finding, key=_BEGAN)
        for member in finding.members:
            insort(self._about[member], finding, key=_BEGAN)

    def process_end(self, member: str, at_s: float) -> float:
        """Return when the member's process that was running at `at_s` ended, or infinity if it did not.

        Callers use this as the end of an open condition, because a process that dies cannot log `log.condition.ended`.
        """
        ends = (one for one in self._about[member] if one.kind in ENDS and one.began_s > at_s - _NOTICED_S)
        return next(
            (max(one.began_s, at_s) for one in ends if one.ended_s > at_s), self.coverage.run_at(member, at_s)[1]
        )

    def start_of(self, end: Event) -> Event | None:
        """Given a `log.condition.ended` event, return the event that began that condition, if the logs have it."""
        return self._starts.get(end)

    def end_of(self, run: list[Event]) -> float:
        """Return when a series of events ended, which is normally the time of its last event.

        If that event begins a condition, return when the condition ended, or failing that, when its process ended.
        """
        last = self._ends.get(run[-1], run[-1])
        return self.process_end(last.node, last.at_s) if last.line.get("began") is True else last.at_s

    def intervals_of(self, run: list[Event]) -> tuple[Interval, ...]:
        """Return the merged periods of time that these events cover.

        A stall or a slow sync covers its own duration. Any other condition covers the time from its start to its end.
        """
        return joined(map(self._interval_of, run))

    def _interval_of(self, event: Event) -> Interval:
        condition = CONDITIONS.get(event.name)
        if condition is None or not condition.is_timed:
            return Interval(event.at_s - event.seconds(), self.end_of([event]))
        took_s = event.seconds()
        others = event.number("count") - 2
        if event.is_end and others >= 0:
            # A summary line has the time of the last repeat, but the duration of the longest one. Derive a lower bound
            # for the last repeat's duration from the total of all repeats.
            least_s = LONG_STALL_S if condition.is_stall and took_s >= LONG_STALL_S else 0
            first_s = (self.start_of(event) or event).seconds()
            took_s = min(took_s, max(least_s, event.seconds("total_ms") - first_s - others * took_s))
        return Interval(event.at_s - took_s, event.at_s)

    def may_last_until_s(self, finding: Finding) -> float:
        """Return the latest time up to which a finding may have lasted.

        For a paused member this can be after `ended_s`, because further stalls are counted without being logged until
        their condition ends.
        """
        stalls = finding.events if finding.kind == "member_paused" else ()
        return max([finding.ended_s, *(self.end_of([one]) for one in stalls)])

    def causes(self, members: Iterable[str], at_s: float) -> list[Finding]:
        """Return the findings that could explain a symptom of one of `members` at `at_s`.

        Those that were ongoing at `at_s` come first, and then the most recent. Deliberate changes are included only if
        they made a member unavailable.
        """
        return [one for one in self.about(members, at_s) if one.away or not one.is_change]

    def about(self, members: Iterable[str], at_s: float) -> list[Finding]:
        """Return all findings about `members` around `at_s`: like `causes`, but with all deliberate changes too."""
        found = []
        for member in sorted(members):
            end = bisect_right(about := self._about[member], at_s + _NOTICED_S, key=_BEGAN)
            found += [one for one in about[max(end - _OVERLAPPING_MAX, 0) : end] if at_s <= one.ended_s + _RECOVERY_S]
        return sorted(found, key=lambda one: (one.began_s <= at_s <= one.ended_s, one.began_s), reverse=True)


def _between(events: list[Event], since_s: float, until_s: float) -> list[Event]:
    return events[bisect_left(events, since_s, key=AT) : bisect_right(events, until_s, key=AT)]


def runs(events: Iterable[Event], gap_s: float, *, by_node: bool = True) -> Iterator[list[Event]]:
    """Split events into bursts, starting a new burst after more than `gap_s` without an event.

    With `by_node`, each node's events are grouped separately. The first and last line of a condition stay in one burst.
    """
    current: dict[str, list[Event]] = {}
    for event in events:
        run = current.setdefault(key := event.node if by_node else "", [])
        if run and event.at_s - event.seconds("lasted_ms") - run[-1].at_s > gap_s:
            yield run
            run = current[key] = []
        run.append(event)
    yield from current.values()


def count_of(run: list[Event]) -> int:
    """Return how many occurrences these events stand for, including repeats that were counted but not logged."""
    return int(sum(max(one.number("count") - 1, 0) if one.is_end else 1 + one.number("suppressed") for one in run))


def count_text(run: list[Event]) -> str:
    """Format `count_of(run)` for a sentence, prefixed with "at least" if the count may be incomplete.

    The number of repeats is logged only when a condition ends, and that line may be missing.
    """
    is_open = sum(one.line.get("began") is True and not one.is_end for one in run) > sum(one.is_end for one in run)
    return ("at least " if is_open else "") + str(count_of(run))


def has_booted(events: list[Event], since_s: float) -> bool:
    """Return whether the events of a downtime show that the member's host rebooted after `since_s`."""
    return any(one.at_s - one.seconds("uptime_ms") >= since_s - ROUNDING_S for one in events if "uptime_ms" in one.line)
