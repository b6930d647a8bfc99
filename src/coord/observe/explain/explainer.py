"""The entry to the rules: feed log lines in any order, then ask for the incidents."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from functools import partial
from math import inf
from typing import Final

from attrs import evolve

from coord.helpers.printable import printable
from coord.observe.explain.clocks import find_offsets
from coord.observe.explain.clusters import Cluster, split_clusters
from coord.observe.explain.coverage import Coverage, Numbering, Run
from coord.observe.explain.event import CONDITION_ENDED, Event, level_of, listed, parse_time, show_second, span
from coord.observe.explain.evidence import SAYS
from coord.observe.explain.fields import TEXT_MAX, read_cluster, read_fields, read_seq
from coord.observe.explain.hidden_gaps import hidden_gaps
from coord.observe.explain.incident import Incident
from coord.observe.explain.logs import Finding, Logs
from coord.observe.explain.old_texts import translated
from coord.observe.explain.present import Present, present_faults
from coord.observe.explain.repeats import with_repeats_joined
from coord.observe.explain.rules import (
    alarms,
    blackouts,
    changes,
    clients,
    leaders,
    losses,
    network,
    processes,
    quotas,
    refusals,
    resources,
    rest,
    starts,
    successors,
    user_limits,
)
from coord.observe.explain.shared_disks import with_disks_joined
from coord.observe.explain.sites import round_trip_notes, with_sites_joined
from coord.observe.explain.wording import incident_of

Rule = Callable[[Logs], Iterator[Finding]]
RULES: Final[Sequence[Rule]] = (
    changes.member_changes,
    changes.version_changes,
    successors.stopped_members,
    successors.other_clusters,
    processes.ended_processes,
    starts.failed_starts,
    starts.waiting_starts,
    processes.pauses,
    refusals.refused_certificates,
    refusals.refused_peers,
    resources.slow_disks,
    resources.full_disks,
    alarms.full_quotas,
    alarms.corruptions,
    resources.overloads,
    blackouts.blackouts,
    network.broken_links,
    leaders.lost_quorums,
    leaders.leader_changes,
    clients.lost_locks,
    clients.broken_locks,
    clients.revoked_locks,
    clients.slow_readers,
    user_limits.limited_users,
    losses.dropped_history,
    losses.large_deletes,
    losses.lost_access,
    quotas.exceeded_quotas,
)
"""Causes come before what they can cause, because a rule skips the symptoms that earlier findings explain."""
EVENTS_MAX: Final = 10_000
"""Of the events that tell the state of members, links and leaders together, and of each other event."""
_STATE: Final = ("node.id", "node.s", "node.p", "peer.link.", "peer.process.", "raft.leader.", "raft.election.won")
_NODES_MAX: Final = 64
_POOLS_MAX: Final = 256
_MARGIN_S: Final = 3_600.0
"""Events beyond `until_s` are kept for so long, because clocks differ and incidents end later."""


class Explainer:
    """Collects log lines in bounded memory, and finds the incidents in them. It needs all lines, to see the gaps.

    Only incidents that overlap the time from `since_s` to `until_s` are returned. With `lock`, only those in which that
    lock was lost, and their causes. `steps` also fills `unseen`, `changes`, `warnings`, `notes` and `read`.
    """

    def __init__(self, *, since_s: float | None = None, until_s: float | None = None, lock: str | None = None) -> None:
        self._since_s = -inf if since_s is None else since_s
        self._until_s = inf if until_s is None else until_s
        self._lock = lock
        self._may_miss_lock = False
        self._has_more_nodes = False
        self._nodes: dict[str, Numbering] = {}
        self._pools: dict[str, dict[tuple[str, str, float, int, str], Event]] = defaultdict(dict)
        """A flood of one event must not push out the others."""
        self._dropped_until_s: dict[str, float] = {}
        self.present: dict[str, Present] = {}
        """By the id of the cluster. Whoever asks the nodes fills it."""
        self.unseen: list[str] = []
        """What the logs do not cover."""
        self.changes: list[Incident] = []
        """What was done on purpose."""
        self.warnings: list[Incident] = []
        """The warnings that belong to no incident, and that healthy clusters log too."""
        self.notes: list[str] = []
        """What else the reader should know, such as clocks that differ."""
        self.read: list[Logs] = []
        """For each cluster, with what the rules have found."""

    def feed(self, line: Mapping[str, object]) -> bool:
        """Take one decoded line. Return False if it is no event of coord. Never raises."""
        name, node, at_s = line.get("event"), line.get("node"), parse_time(line.get("ts"))
        if not isinstance(name, str) or not isinstance(node, str) or at_s is None:
            return False
        if node not in self._nodes:
            node = printable(node[:TEXT_MAX])
            if node not in self._nodes and len(self._nodes) >= _NODES_MAX:
                self._has_more_nodes = True
                return False
            self._nodes.setdefault(node, Numbering(node))
        if at_s > self._until_s + _MARGIN_S:
            return True
        cluster, seq, level = read_cluster(line.get("cluster")), read_seq(line.get("seq")), level_of(name, line)
        if seq:
            self._nodes[node].add(cluster, at_s, seq, not level)
        line = translated(name, line)
        if level or (name in SAYS and (name != clients.AUDITED or "lock" in line)):
            self._keep(Event(printable(name[:TEXT_MAX]), node, at_s, at_s, read_fields(name, line), cluster, seq))
        return True

    def _keep(self, event: Event) -> None:
        if event.name == CONDITION_ENDED:
            event.name = event.text("condition") or event.name
        if (
            self._lock is not None
            and event.name in clients.LOSSES
            and self._lock.rstrip("/") not in (lock.rstrip("/") for lock in clients.locks_of(event))
        ):
            self._may_miss_lock |= clients.omits_locks(event) and self._since_s <= event.at_s <= self._until_s
            return
        kind = event.name
        if kind.startswith(_STATE) and kind in SAYS and kind != "peer.link.failed":
            kind = ""
        elif kind not in self._pools and kind not in SAYS and len(self._pools) >= _POOLS_MAX:
            kind = "others"
        if event.logged_s <= self._dropped_until_s.get(kind, -inf):
            return
        pool = self._pools[kind]
        pool[event.node, event.name, event.logged_s, event.seq, event.cluster] = event
        if len(pool) > EVENTS_MAX:
            oldest = sorted(pool, key=lambda key: key[2])[: EVENTS_MAX // 4]
            self._dropped_until_s[kind] = oldest[-1][2]
            for key in oldest:
                del pool[key]

    def steps(self) -> Generator[None, None, list[Incident]]:
        """Return the incidents, oldest first. Yields after each short piece of work."""
        events = [event for pool in self._pools.values() for event in pool.values()]
        events.sort(key=lambda event: (event.logged_s, event.node, event.seq))
        runs: list[Run] = []
        for numbering in self._nodes.values():
            yield
            runs += numbering.runs()
        clusters = {name: Cluster() for name in self.present} | split_clusters(runs, events)
        named = sorted(filter(None, clusters))
        self.unseen, self.changes, self.warnings, self.notes = list(self._left_out(named)), [], [], []
        incidents: list[Incident] = []
        read: dict[str, Logs] = {}
        for name, cluster in sorted(clusters.items()):
            # Lines that may be of several clusters prove nothing together.
            rules = RULES if name or not named else [starts.failed_starts]
            read[name] = yield from self._apply(rules, name, cluster)
        self.read = list(read.values())
        successors.drop_retold(self.read)
        for name, logs in read.items():
            label = f"Cluster {name or 'unknown'}: " if len(named) > 1 else ""
            if name or not named:
                self.unseen += [label + text for text in logs.unseen()]
            faults: list[Incident] = []
            for finding in with_repeats_joined(logs, with_disks_joined(logs, self._wanted(logs, label))):
                incident = incident_of(logs, finding, self.present.get(name))
                if finding.is_change or finding.is_minor:
                    found = self.changes if finding.is_change else self.warnings
                    found.append(evolve(incident, summary=label + incident.summary))
                else:
                    faults.append(incident)
                yield
            incidents += [evolve(one, summary=label + one.summary) for one in with_sites_joined(logs, faults)]
        for found in (incidents, self.changes, self.warnings):
            found.sort(key=lambda one: one.began_s)
        return incidents

    def _apply(self, rules: Sequence[Rule], name: str, cluster: Cluster) -> Generator[None, None, Logs]:
        yield
        kept_since_s = self._dropped_until_s.get("", -inf)
        offsets = find_offsets(cluster.events, Coverage(cluster.runs, {}, kept_since_s)) if rules is RULES else {}
        for event in cluster.events:
            event.at_s = event.logged_s - offsets.get(event.node, 0.0) - event.seconds("quiet_ms")
        yield
        logs = Logs(name, cluster, Coverage(cluster.runs, offsets, kept_since_s), offsets)
        logs.has_quorum_now = self.present[name].has_quorum if name in self.present else None
        yield
        for before, until_s in hidden_gaps(logs) if rules is RULES else ():
            logs.coverage.add_gap(before.node, before.at_s, until_s)
        last: list[Rule] = [partial(present_faults, now=self.present[name])] if name in self.present else []
        last.append(partial(rest.other_events, since_s=self._since_s, until_s=self._until_s))
        for rule in (*rules, *last):
            found = []
            yield
            for finding in rule(logs):
                found.append(finding)
                yield
            for finding in found:
                logs.add(finding)
        return logs

    def _wanted(self, logs: Logs, label: str) -> list[Finding]:
        self.notes += [
            f"{label}The clock of {node} is {span(abs(offset_s))} {'ahead' if offset_s > 0 else 'behind'}."
            for node, offset_s in sorted(logs.offsets.items())
            if abs(offset_s) >= 1
        ]
        self.notes += [label + text for text in round_trip_notes(logs, self._until_s)]
        if planned := leaders.planned_ends(logs):
            at = show_second(planned[0].began_s)
            self.notes.append(f"{label}The logs end with an orderly stop of the cluster, at {at}.")
        wanted = [
            one
            for one in logs.findings
            if one not in planned or any(e.name == "node.shutdown.forced" for e in one.events)
        ]
        if self._lock is not None:
            lost = {one for loss in wanted if loss.kind == "lock_lost" for one in (loss, loss.caused_by)}
            wanted = [one for one in wanted if one in lost]
        return list(filter(self.is_in_time, wanted))

    def is_in_time(self, one: Finding | Incident) -> bool:
        """Return whether it overlaps the time from `since_s` to `until_s`."""
        return one.began_s <= self._until_s and (one.ended_s is None or one.ended_s >= self._since_s)

    def _left_out(self, clusters: list[str]) -> Iterator[str]:
        if len(clusters) > 1:
            yield f"The logs are of {len(clusters)} clusters, which are explained apart: {listed(clusters)}."
        if self._has_more_nodes:
            yield f"Only the lines of {_NODES_MAX} nodes were read. Name fewer logs."
        if self._may_miss_lock:
            yield "A mass expiry ended more locks than the log names. Leave out --lock to see it."
        if self._dropped_until_s:
            until = show_second(max(self._dropped_until_s.values()))
            yield f"There were too many events, so some before {until} were left out. Use --until for them."

    def incidents(self) -> list[Incident]:
        """Return the incidents, oldest first. More lines may be fed afterwards."""
        steps = self.steps()
        try:
            while True:
                next(steps)
        except StopIteration as stop:
            incidents: list[Incident] = stop.value
            return incidents
