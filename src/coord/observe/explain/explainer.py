"""The entry to the rules: feed log lines in any order, then ask for the incidents."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Mapping
from itertools import islice
from math import inf, isfinite
from typing import Final

from coord.observe.explain.clocks import find_offsets
from coord.observe.explain.event import CONDITION_ENDED, Event, listed, parse_time, show_time, span
from coord.observe.explain.evidence import SAYS, evidence
from coord.observe.explain.incident import Incident
from coord.observe.explain.logs import Finding, Logs
from coord.observe.explain.rules import clients, leaders, network, processes, resources
from coord.printable import printable

MATTERS: Final = frozenset({*SAYS, CONDITION_ENDED})
"""The events that the rules read. A reader may drop all others."""
RULES: Final = (
    processes.ended_processes,
    processes.pauses,
    network.refused_certificates,
    resources.slow_disks,
    resources.full_disks,
    resources.full_quotas,
    resources.overloads,
    network.broken_links,
    leaders.lost_quorums,
    leaders.leader_changes,
    clients.lost_locks,
    clients.slow_readers,
)
"""Causes come before what they can cause, because a rule skips the symptoms that earlier findings explain."""
EVENTS_MAX: Final = 10_000
"""Of the events that tell the state of members, links and leaders together, and of each other event."""
_STATE: Final = ("node.id", "node.s", "node.p", "peer.link.", "peer.process.", "raft.leader.", "raft.election.won")
_NODES_MAX: Final = 64
_FIELDS_MAX: Final = 40
_INT_MAX: Final = 2**63
_TEXT_MAX: Final = 1_100
_MARGIN_S: Final = 3_600.0
"""Events beyond `until_s` are kept for so long, because clocks differ and incidents end later."""


def _bounded(value: object, is_item: bool = False) -> object:
    """Return a field's value, cut to what a node would write."""
    if isinstance(value, int):
        return value if -_INT_MAX < value < _INT_MAX else None
    if isinstance(value, str):
        return value[:_TEXT_MAX]
    if isinstance(value, list) and not is_item:
        return [_bounded(item, True) for item in value[:65]]
    return value if isinstance(value, float) and isfinite(value) else None


class Explainer:
    """Collects log lines in bounded memory, and finds the incidents in them.

    Only incidents that overlap the time from `since_s` to `until_s` are returned. With `lock`, only those in which that
    lock was lost, and their causes.
    """

    def __init__(self, *, since_s: float | None = None, until_s: float | None = None, lock: str | None = None) -> None:
        self._since_s = -inf if since_s is None else since_s
        self._until_s = inf if until_s is None else until_s
        self._lock = lock
        self._may_miss_lock = False
        self._nodes: set[str] = set()
        self._pools: dict[str, dict[tuple[str, str, float, float], Event]] = defaultdict(dict)
        """A flood of one event must not push out the others."""
        self._dropped_until_s: dict[str, float] = {}
        self.notes: list[str] = []
        """What the reader should know besides the incidents, such as clocks that differ. `steps` fills it."""

    def feed(self, line: Mapping[str, object]) -> bool:
        """Take one decoded line. Return False if it is no event of coord. Never raises."""
        name, node, at_s = line.get("event"), line.get("node"), parse_time(line.get("ts"))
        if not isinstance(name, str) or not isinstance(node, str) or at_s is None:
            return False
        if node not in self._nodes:
            node = printable(node[:_TEXT_MAX])
            if node not in self._nodes and len(self._nodes) >= _NODES_MAX:
                return False
            self._nodes.add(node)
        if name in MATTERS and at_s <= self._until_s + _MARGIN_S:
            fields = {
                key: value if type(value) is str and len(value) <= _TEXT_MAX else _bounded(value)
                for key, value in islice(line.items(), _FIELDS_MAX)
                if type(key) is str and len(key) <= _TEXT_MAX
            }
            self._keep(Event(name, node, at_s, at_s, fields))
        return True

    def _keep(self, event: Event) -> None:
        if event.name == CONDITION_ENDED:
            event.name = event.text("condition")
            event.logged_s -= event.seconds("quiet_ms")
            if event.name not in SAYS or event.name.startswith("raft."):
                return
        if (
            self._lock is not None
            and event.name in clients.EXPIRIES
            and self._lock.rstrip("/") not in (lock.rstrip("/") for lock in event.texts("locks"))
        ):
            self._may_miss_lock |= clients.omits_locks(event) and self._since_s <= event.at_s <= self._until_s
            return
        kind = "" if event.name.startswith(_STATE) and event.name != "peer.link.failed" else event.name
        if event.logged_s <= self._dropped_until_s.get(kind, -inf):
            return
        pool = self._pools[kind]
        pool[event.node, event.name, event.logged_s, event.number("seq")] = event
        if len(pool) > EVENTS_MAX:
            oldest = sorted(pool, key=lambda key: key[2])[: EVENTS_MAX // 4]
            self._dropped_until_s[kind] = oldest[-1][2]
            for key in oldest:
                del pool[key]

    def steps(self) -> Generator[None, None, list[Incident]]:
        """Return the incidents, oldest first. Yields after each short piece of work."""
        events = [event for pool in self._pools.values() for event in pool.values()]
        events.sort(key=lambda event: (event.logged_s, event.node, event.number("seq")))
        yield
        offsets = find_offsets(events)
        for event in events:
            event.at_s = event.logged_s - offsets.get(event.node, 0.0)
        yield
        logs = Logs(sorted(events, key=lambda event: event.at_s), self._nodes)
        for rule in RULES:
            found = []
            yield
            for finding in rule(logs):
                found.append(finding)
                yield
            for finding in found:
                logs.add(finding)
        planned = leaders.planned_ends(logs)
        self._write_notes(logs, offsets, planned)
        wanted = logs.findings
        if self._lock is not None:
            lost = {one for loss in wanted if loss.kind == "lock_lost" for one in (loss, loss.caused_by)}
            wanted = [one for one in wanted if one in lost]
        incidents = []
        for finding in wanted:
            if finding not in planned and finding.began_s <= self._until_s and finding.ended_s >= self._since_s:
                incidents.append(_incident(logs, finding))
                yield
        return incidents

    def _write_notes(self, logs: Logs, offsets: Mapping[str, float], planned: list[Finding]) -> None:
        self.notes = [
            f"The clock of {node} is {span(abs(offset_s))} {'ahead' if offset_s > 0 else 'behind'}."
            for node, offset_s in sorted(offsets.items())
            if abs(offset_s) >= 1
        ]
        if missing := sorted(logs.voters(inf) - self._nodes):
            self.notes.append(f"There is no log of {listed(missing)}.")
        if planned:
            self.notes.append(f"The logs end with an orderly stop of the cluster, at {show_time(planned[0].began_s)}.")
        if self._may_miss_lock:
            self.notes.append("A mass expiry ended more locks than the log names. Leave out --lock to see it.")
        if self._dropped_until_s:
            until = show_time(max(self._dropped_until_s.values()))
            self.notes.append(
                f"There were too many events, so some before {until} were left out. Use --until for them."
            )

    def incidents(self) -> list[Incident]:
        """Return the incidents, oldest first. More lines may be fed afterwards."""
        steps = self.steps()
        try:
            while True:
                next(steps)
        except StopIteration as stop:
            incidents: list[Incident] = stop.value
            return incidents


def _incident(logs: Logs, finding: Finding) -> Incident:
    costs = finding.costs[:1]
    if len(finding.costs) > 1:
        costs.append(f"The leader changed {len(finding.costs)} times in all.")
    elif not costs and finding.kind.startswith(("member_", "partition", "one_way")):
        is_leaderless = any(one.kind == "quorum_lost" for one in logs.causes(finding.members, finding.began_s))
        lost = logs.named("raft.leader.lost", since_s=finding.began_s, until_s=finding.began_s + 5)
        has_led = finding.ended_s == inf and any(logs.name(one.text("leader")) == finding.node for one in lost)
        if not is_leaderless and not finding.is_unwitnessed and len(logs.voters(finding.began_s)) > 1:
            costs = ["No new leader is known." if has_led else "The leader did not change."]
    summary = " ".join([finding.cause, *costs])
    ended_s = None if finding.ended_s == inf else max(finding.ended_s, finding.began_s)
    began_s = max(finding.began_s, 0)
    return Incident(
        finding.kind, finding.node, began_s, ended_s, summary, finding.advice, evidence(logs, finding.events)
    )
