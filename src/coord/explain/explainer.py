"""The entry point of the analysis: feed log lines to an `Explainer` in any order, then ask for incidents."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from functools import partial
from math import inf
from typing import Final

from attrs import evolve

from coord.explain.clocks import MEASUREMENTS, Alignment, align
from coord.explain.clusters import Cluster, split_clusters
from coord.explain.counted_lines import COUNTED, counted_lines
from coord.explain.coverage import Coverage, Numbering, Run
from coord.explain.event import CONDITION_ENDED, Event, level_of, listed, show_second
from coord.explain.evidence import SAYS
from coord.explain.fields import TEXT_MAX, read_fields, read_run, read_seq
from coord.explain.hidden_gaps import hidden_gaps
from coord.explain.incident import Incident
from coord.explain.jumps import Jump, Line, SteadyClock, moved
from coord.explain.logs import Finding, Logs
from coord.explain.present import Present, present_faults
from coord.explain.questions import ABOUT_NAMES, LATER_CHANGE, Question, is_short_stall
from coord.explain.repeats import with_repeats_joined
from coord.explain.replays import without_replays
from coord.explain.rules import (
    actions,
    alarms,
    blackouts,
    changes,
    holders,
    leaders,
    losses,
    network,
    processes,
    quotas,
    refusals,
    resources,
    slow_readers,
    starts,
    successors,
    unexplained,
    user_limits,
)
from coord.explain.shared_disks import with_disks_joined
from coord.explain.sites import round_trip_notes, with_sites_joined
from coord.explain.uncoded_reasons import translated
from coord.explain.wording import incident_of
from coord.observe.clock_offset import SKEW_MS
from coord.observe.event_spec import parse_time, read_cluster
from coord.text.durations import span
from coord.text.printable import printable

type Rule = Callable[[Logs], Iterator[Finding]]
RULES: Final[Sequence[Rule]] = (
    changes.member_changes,
    changes.restores,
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
    losses.lost_access,
    holders.expired_leases,
    holders.taken_locks,
    holders.reported_losses,
    slow_readers.slow_readers,
    user_limits.limited_users,
    losses.reported_rollbacks,
    losses.dropped_history,
    losses.large_deletes,
    quotas.exceeded_quotas,
    actions.other_actions,
)
"""The rules, in the order in which they run. Rules for causes come before rules for their effects, because a rule skips
the symptoms that an earlier finding already explains."""
EVENTS_MAX: Final = 10_000
"""The most events that are kept in one pool. The events about the state of members, links and leaders share one pool,
and every other event type has its own."""
_STATE: Final = ("node.id", "node.s", "node.p", "peer.link.", "peer.process.", "raft.leader.", "raft.election.won")
_COMPACTIONS: Final = (
    "store.compaction.started",
    "store.compaction.finished",
    "client.history.compacted",
    "compaction.history.dropped",
)
_NODES_MAX: Final = 64
_POOLS_MAX: Final = 256
_FAULTS_MAX: Final = 5
_RECENT_S: Final = 600.0
"""If no log line answers a question such as `--lock`, the cluster's faults are shown instead. Without `--since`, only
the faults within this last period are shown."""
_MARGIN_S: Final = 3_600.0
"""Events up to this long after `until_s` are still kept, because clocks differ, and because an incident that began in
the requested period may end after it."""


class Explainer:
    """Collects log lines in bounded memory, and finds the incidents in them.

    Feed it all lines, unfiltered, because it detects gaps by their sequence numbers. Only incidents that overlap the
    time from `since_s` to `until_s` are returned. With `lock` or a `question`, only the incidents about that lock,
    service or key are returned, together with their causes. Running `steps` also fills the attributes `unseen`,
    `changes`, `warnings`, `notes` and `read`.
    """

    def __init__(
        self,
        *,
        since_s: float | None = None,
        until_s: float | None = None,
        lock: str | None = None,
        question: Question | None = None,
    ) -> None:
        self._since_s = -inf if since_s is None else since_s
        self._until_s = inf if until_s is None else until_s
        self._question = question if lock is None else Question("lock", lock)
        self._may_miss_lock = False
        self._has_more_nodes = False
        self._nodes: dict[str, Numbering] = {}
        self._clocks: dict[str, SteadyClock] = {}
        self._pools: dict[str, dict[tuple[str, str, float, int, str], Event]] = defaultdict(dict)
        """The collected events, in size-limited pools by event type, so that a flood of one type cannot evict the
        others."""
        self._dropped_until_s: dict[str, float] = {}
        self._compact_revisions: dict[str, int] = {}
        """The highest compacted revision of each cluster. A compaction counts even if it came after `until_s`."""
        self.present: dict[str, Present] = {}
        """The live status of each cluster, by cluster id. A caller that has queried the running nodes fills this in."""
        self.unseen: list[str] = []
        """Sentences for the report about what the logs do not cover, such as missing lines."""
        self.changes: list[Incident] = []
        """The deliberate changes that were found, such as an added member, as opposed to faults."""
        self.warnings: list[Incident] = []
        """Minor warnings that belong to no incident, and that healthy clusters log too."""
        self.notes: list[str] = []
        """Other remarks for the reader of the report, such as that a node's clock is off."""
        self.faults: list[Incident] = []
        """The cluster's faults. This is filled only for a question that the store's history has answered, so that the
        caller can show the faults that happened close to the losses found there."""
        self.read: list[Logs] = []
        """The analysed `Logs` of each cluster, including the findings of the rules."""

    def feed(self, line: Mapping[str, object]) -> bool:
        """Add one decoded log line. Return False if it is ignored, as when it is not a coord event.

        This never raises.
        """
        name = line.get("event")
        node = line.get("node")
        at_s = parse_time(line.get("ts"))
        if not isinstance(name, str) or not isinstance(node, str) or at_s is None:
            return False
        if node not in self._nodes:
            node = printable(node[:TEXT_MAX])
            if node not in self._nodes and len(self._nodes) >= _NODES_MAX:
                self._has_more_nodes = True
                return False
            self._nodes.setdefault(node, Numbering(node))
            self._clocks.setdefault(node, SteadyClock(node))
        read = Line(name, at_s, read_cluster(line.get("cluster")), read_seq(line.get("seq")), line)
        for timed in self._clocks[node].take(read):
            self._add(node, *timed)
        return True

    def _add(self, node: str, read: Line, at_s: float) -> None:
        name, logged_s, cluster, seq, line = read
        if name in _COMPACTIONS and (cluster in self._compact_revisions or len(self._compact_revisions) < _POOLS_MAX):
            known = self._compact_revisions.get(cluster, 0)
            self._compact_revisions[cluster] = max(known, read_seq(line.get("revision")))
        if min(at_s, logged_s) > self._until_s + _MARGIN_S:
            return
        level = level_of(name, line)
        if seq:
            run = read_run(line.get("run"))
            self._nodes[node].add(run, cluster, at_s, seq, not level, read_seq(line.get("debug_lines")))
        line = translated(name, line)
        if level or self._is_read(name, line):
            self._keep(Event(printable(name[:TEXT_MAX]), node, at_s, at_s, read_fields(name, line), cluster, seq))

    def _is_read(self, name: str, line: Mapping[str, object]) -> bool:
        """Return whether the rules need this info-level line.

        Audited writes are kept only for a question, or if they broke a lock, because with `--audit` they are most of
        the log.
        """
        if name == actions.AUDITED and "lock" not in line:
            return self._question is not None and line.get("outcome") == "done" and not line.get("no_key_changed")
        is_action = actions.is_action(name) and str(line.get("level")).lower() != "debug"
        return name in SAYS or name in MEASUREMENTS or is_action or line.get("condition") == COUNTED

    def _keep(self, event: Event) -> None:
        if event.name == CONDITION_ENDED:
            event.name = event.text("condition") or event.name
        # Do not filter clients' reports of lost sessions by the question. Such a report can explain the expiry of the
        # lock in question without naming that lock.
        is_narrowed = event.name in ABOUT_NAMES and event.name != actions.REPORTED
        if self._question is not None and is_narrowed and not self._question.matches(event):
            self._may_miss_lock |= holders.omits_locks(event) and self._since_s <= event.at_s <= self._until_s
            if event.name not in holders.EXPIRIES or not holders.is_loss(event):
                return
            event.name = holders.OTHER_EXPIRY
        if self._question is not None:
            event = self._question.with_name_first(event)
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
        """Run the analysis as a generator, which yields after each short piece of work.

        The generator's return value is the list of incidents, oldest first.
        """
        for node, clock in self._clocks.items():
            for timed in clock.flush():
                self._add(node, *timed)
        events = [event for pool in self._pools.values() for event in pool.values()]
        events.sort(key=lambda event: (event.logged_s, event.node, event.seq))
        yield
        runs: list[Run] = []
        for numbering in self._nodes.values():
            yield
            runs += numbering.runs()
        yield
        events, undated = without_replays(events)
        for node, clock in self._clocks.items():
            if clock.ahead_s:
                events = moved(events, runs, node, clock.ahead_s)
                yield
        clusters = {name: Cluster() for name in self.present} | split_clusters(runs, events)
        named = sorted(filter(None, clusters))
        self.unseen = list(self._left_out(named))
        # A write is older than its late line, so only the start of the requested period rules it out.
        if late := sorted({one.node for one in undated if one.logged_s >= self._since_s}):
            self.unseen.append(f"Some writes that {listed(late)} logged are left out, because their time is unknown.")
        self.changes = []
        self.warnings = []
        self.notes = []
        self.faults = []
        incidents: list[Incident] = []
        read: dict[str, Logs] = {}
        for name, cluster in sorted(clusters.items()):
            # Lines without a known cluster may come from several clusters, so no conclusion can be drawn from combining
            # them. Only look for failed starts in them.
            rules = RULES if name or not named else [starts.failed_starts]
            read[name] = yield from self._apply(rules, name, cluster)
        self.read = list(read.values())
        successors.drop_retold(self.read)
        for name, logs in read.items():
            label = f"Cluster {name or 'unknown'}: " if len(named) > 1 else ""
            if name or not named:
                self.unseen += [label + text for text in logs.unseen()]
            counted = counted_lines(logs, self._could_answer, self._since_s, self._until_s)
            self.unseen += [label + text for text in counted]
            faults: list[Incident] = []
            for finding in with_repeats_joined(logs, with_disks_joined(logs, self._wanted(logs, label))):
                incident = incident_of(logs, finding, self.present.get(name))
                if finding.is_change or finding.is_minor:
                    found = self.changes if finding.is_change else self.warnings
                    found.append(incident.with_label(label))
                else:
                    faults.append(incident)
                yield
            incidents += [one.with_label(label) for one in with_sites_joined(logs, faults)]
        for found in (incidents, self.changes, self.warnings):
            found.sort(key=lambda one: one.began_s)
        return incidents

    def _apply(self, rules: Sequence[Rule], name: str, cluster: Cluster) -> Generator[None, None, Logs]:
        yield
        kept_since_s = self._dropped_until_s.get("", -inf)
        offsets, groups, jumps = (
            align(cluster, list(self._own_jumps(cluster))) if rules is RULES else Alignment({}, [], [])
        )
        yield
        for event in cluster.events:
            event.at_s = event.logged_s - offsets.get(event.node, 0.0) - event.seconds("quiet_ms")
        yield
        logs = Logs(name, cluster, Coverage(cluster.runs, offsets, kept_since_s), offsets)
        logs.clock_groups = groups
        logs.compact_revision = self._compact_revisions.get(name, 0)
        self.notes += [jump.note(offsets.get(jump.node, 0.0)) for jump in jumps]
        if now := self.present.get(name):
            logs.has_quorum_now = now.has_quorum
            logs.answering_now = now.answering
            logs.unhealthy_now = now.unhealthy
        yield
        for before, until_s in hidden_gaps(logs) if rules is RULES else ():
            logs.coverage.add_gap(before.node, before.at_s, until_s)
        last: list[Rule] = [partial(present_faults, now=self.present[name])] if name in self.present else []
        last.append(partial(unexplained.other_events, since_s=self._since_s, until_s=self._until_s))
        for rule in (*map(self._as_asked, rules), *last):
            found = []
            yield
            for finding in rule(logs):
                found.append(finding)
                yield
            for finding in found:
                logs.add(finding)
        return logs

    def _own_jumps(self, cluster: Cluster) -> Iterator[Jump]:
        for node, clock in self._clocks.items():
            runs = [run.stretches for run in cluster.runs if run.node == node]
            for jump in clock.jumps:
                at_s = jump.at_s + clock.ahead_s
                if any(run[0].first_s <= at_s <= run[-1].last_s for run in runs):
                    yield jump._replace(at_s=at_s)

    def _as_asked(self, rule: Rule) -> Rule:
        """Return the rule, adapted to the user's question if there is one."""
        if rule is holders.expired_leases and self._question is not None:
            return partial(holders.expired_leases, is_asked=True)
        return rule

    def _could_answer(self, counted: Event) -> bool:
        return self._question is None or self._question.may_be_answered_by(counted.text("kind"))

    def _answer(self, question: Question, logs: Logs, findings: list[Finding], label: str) -> list[Finding]:
        """Select the findings that answer a question about a lock, service or key, along with their causes.

        If neither a finding nor the store's history answers it, return the cluster's recent faults instead, since they
        may have caused a loss.
        """
        faults = [one for one in findings if (one.away or one.alarm) and not (one.is_change or one.is_minor)]
        answers = list(filter(question.is_answered_by, findings))
        causes = {one.caused_by for one in answers}
        told = [one for one in findings if one in causes] + [evolve(one, is_change=False) for one in answers]
        restores = [one for one in findings if one.kind == changes.RESTORED and one not in causes]
        if question.in_history is not None:
            now = self.present.get(logs.cluster)
            self.faults += [incident_of(logs, one, now) for one in with_repeats_joined(logs, faults)]
            ranges = [one for one in findings if question.is_told_by(one) and not question.is_answered_by(one)]
            return told + [evolve(one, is_change=False) for one in ranges] + restores
        if answers:
            self.unseen.append(label + LATER_CHANGE)
            return told
        self.unseen.append(label + question.unanswered)
        faults = [one for one in faults if self._is_recent(logs, one) and not is_short_stall(one.kind, one.intervals)]
        if faults:
            newest = f"newest {_FAULTS_MAX} " if len(faults) > _FAULTS_MAX else ""
            self.unseen.append(
                f"{label}The cluster's {newest}faults are shown instead. Select a time range with --since and --until."
            )
        return faults[-_FAULTS_MAX:] + restores + list(filter(question.is_told_by, findings))

    def _is_recent(self, logs: Logs, fault: Finding) -> bool:
        now = self.present.get(logs.cluster)
        last_s = now.at_s if now else max(map(logs.coverage.last_s, logs.nodes), default=-inf)
        return self._since_s > -inf or fault.ended_s >= min(last_s, self._until_s) - _RECENT_S

    def _wanted(self, logs: Logs, label: str) -> list[Finding]:
        self.notes += [
            f"{label}The clock of {node} is {span(abs(offset_s))} {'ahead' if offset_s > 0 else 'behind'}."
            for node, offset_s in sorted(logs.offsets.items())
            if abs(offset_s) * 1000 >= SKEW_MS
        ]
        self.notes += [label + text for text in round_trip_notes(logs, self._until_s)]
        if planned := leaders.planned_ends(logs):
            at = show_second(planned[0].began_s)
            self.notes.append(f"{label}The logs end with a clean shutdown of the cluster, at {at}.")
        wanted = [
            one
            for one in logs.findings
            if one not in planned or any(e.name == "node.shutdown.forced" for e in one.events)
        ]
        wanted = list(filter(self.is_in_time, wanted))
        return wanted if self._question is None else self._answer(self._question, logs, wanted, label)

    def is_in_time(self, one: Finding | Incident) -> bool:
        """Return whether a finding or incident overlaps the requested period, from `since_s` to `until_s`."""
        return one.began_s <= self._until_s and (one.ended_s is None or one.ended_s >= self._since_s)

    def _left_out(self, clusters: list[str]) -> Iterator[str]:
        if len(clusters) > 1:
            yield f"The logs come from {len(clusters)} clusters, which are analyzed separately: {listed(clusters)}."
        if self._has_more_nodes:
            yield f"The logs come from more than {_NODES_MAX} nodes, and the rest were ignored. Pass fewer logs."
        if self._may_miss_lock:
            about = self._question.about if self._question else "lock"
            yield (
                f"A lease expiry or a delete removed more locks than its log line lists. Run without --{about} to see "
                "that event."
            )
        if self._dropped_until_s:
            until = show_second(max(self._dropped_until_s.values()))
            yield (
                f"There were more than {EVENTS_MAX:,} events, so some before {until} were left out. Use --until to "
                "see them."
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
