"""Counts events in runs of the simulator. If something never happens, the runs prove nothing about it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from coord.protocol.features import NEWEST
from coord.protocol.ops import Op
from coord.testing.checks.history import History, Kind, WatchEnd
from coord.testing.cluster import Cluster
from simulators.model.replay import Replay
from simulators.nodes.plan import EVERYTHING
from simulators.nodes.restores import RestoreMethod
from simulators.nodes.upgrades.old_release import COMMITS, COMPARED, old_source
from simulators.nodes.upgrades.releases import release_faults
from simulators.nodes.verify import Lifetime
from simulators.nodes.workloads.authors import CHECKED
from simulators.nodes.workloads.copies import RECREATED, REFUSED
from simulators.nodes.workloads.counters import ADDED, OUT_OF_RANGE, TOO_EARLY
from simulators.nodes.workloads.imports import ImportOutcome
from simulators.nodes.workloads.quotas import RECOUNTS

EVENTS: Final = {
    "raft.election.won": "elections",
    "raft.quorum.lost": "leaders that stepped down without a quorum",
    "raft.transfer.finished": "leadership transfers",
    "raft.log.truncated": "logs truncated",
    "snapshot.state.installed": "snapshots installed",
    "node.arrival.joined": "members that joined an existing cluster",
    "node.membership.ended": "members that learned of their removal",
    "cluster.member.added": "members added",
    "cluster.member.promoted": "learners promoted",
    "cluster.member.removed": "members removed",
    "cluster.member.emptied": "members replaced after a lost disk",
    "node.cluster.stopped": "old members that stopped for their successor",
    "peer.hello.refused": "hellos refused",
    "watch.client.lagging": "slow watchers",
    "watch.stream.ended": "watches ended without a leader",
    "store.compaction.finished": "compactions",
    "state.check.passed": "hash checks",
    "client.quota.exceeded": "writes that a quota refused",
    "cluster.quota.dropped": "quotas that a lower version dropped",
    "client.limit.delayed": "requests that a limit delayed",
    "client.limit.refused": "requests that a limit refused",
    "lease.checkpoint.proposed": "checkpoints of leases",
    "lease.checkpoint.cleared": "checkpoints cleared",
}
"""Log events of nodes, counted once for each node."""
SEEN: Final = (
    "writes that were given up with their link",
    "writes whose index another entry took",
    "exactly-once writes that are in the log twice",
    "watches resumed",
    "watches ended by compaction",
    "leases expired",
    "leases expired in a later term than they were granted in",
    "leases renewed in two terms",
    "leases that a leader change lengthened",
    "crashes within a compaction",
    "snapshots within a compaction",
)
"""Events that follow from the history and the ledger."""
ALL_FEATURES: Final = "runs with all features"
OF_FEATURES: Final = (
    ALL_FEATURES,
    CHECKED,
    "logins",
    "wrong passwords refused",
    "logins that a change ended",
    "calls without permission",
    "changes of users while authentication is enabled",
    "watches that a change of users ended",
    "calls through etcd's API",
    "watches through etcd's API",
    "locks by etcd's API",
    "elections by etcd's API",
    "owners that had given up a call",
    "locks by coord's recipe",
    REFUSED,
    RECREATED,
    ADDED,
    OUT_OF_RANGE,
    TOO_EARLY,
    *(end.value for end in ImportOutcome),
    *RECOUNTS,
    "backups",
    *(method.value for method in RestoreMethod),
    "versions raised",
    "versions lowered",
    "entries that an older release applied",
)
"""The clients count most of these themselves."""
FAULTS_INJECTED: Final = tuple(
    f"fault {kind}" for kind in (*EVERYTHING, "rollback of several disks", *release_faults(NEWEST))
)


def must_happen() -> list[str]:
    """Return what a set of runs must have seen."""
    return [*EVENTS.values(), *SEEN, *OF_FEATURES, *FAULTS_INJECTED, *[COMPARED] * any(map(old_source, COMMITS))]


def count_events(cluster: Cluster, lifetimes: Sequence[Lifetime], faults: Counter[str]) -> Counter[str]:
    """Count the events of a run."""
    counts = Counter({name: cluster.happened[event] for event, name in EVENTS.items()})
    counts.update({f"fault {kind}": count for kind, count in faults.items()})
    for lifetime in lifetimes:
        _count_writes(counts, lifetime.history, lifetime.played)
        _count_watches(counts, lifetime.history)
        _count_leases(counts, lifetime)
        _count_changes(counts, lifetime)
    for member in cluster.members.values():
        counts["crashes within a compaction"] += member.host.medium.stopped["crash"]
        counts["snapshots within a compaction"] += member.host.medium.stopped["snapshot"]
    return counts


def _count_writes(counts: Counter[str], history: History, played: Replay) -> None:
    for operation in history.operations:
        _, text = operation.error
        if operation.kind is Kind.WRITE:
            counts["writes that were given up with their link"] += "the link to the leader broke" in text
            counts["writes whose index another entry took"] += "overwrote this write's log entry" in text
    sent = Counter(
        (replayed.client, replayed.number) for replayed in played.writes if replayed.client and replayed.number
    )
    counts["exactly-once writes that are in the log twice"] += sum(count > 1 for count in sent.values())


def _count_watches(counts: Counter[str], history: History) -> None:
    for record in history.watches:
        counts["watches resumed"] += bool(record.requested_start and record.start)
        counts["watches ended by compaction"] += any(
            isinstance(item, WatchEnd) and item.compact_revision > 0 for item in record.received
        )
        counts["watches that a change of users ended"] += any(
            isinstance(item, WatchEnd) and ("permission denied" in item.reason or "invalid auth token" in item.reason)
            for item in record.received
        )


def _count_changes(counts: Counter[str], lifetime: Lifetime) -> None:
    for before, after in pairwise(lifetime.played.versions.values()):
        counts["versions raised"] += after > before
        counts["versions lowered"] += after < before
    known = Counter(lifetime.ledger.knows.values())
    counts["entries that an older release applied"] += known.total() - known[max(known)]
    states = lifetime.played.users.values()
    counts["changes of users while authentication is enabled"] += sum(
        one.is_enabled and other.is_enabled for one, other in pairwise(states)
    )


def _count_leases(counts: Counter[str], lifetime: Lifetime) -> None:
    history = lifetime.history
    played = lifetime.played
    entries = lifetime.ledger.entries
    granted = {
        replayed.answer.result[0]: entries[replayed.index][0]
        for replayed in played.writes
        if replayed.op == Op.LEASE_GRANT and replayed.answer.ok
    }
    counts["leases that a leader change lengthened"] += lifetime.lease_durations().lengthened
    for end in played.lease_ends:
        if end.is_expiry:
            counts["leases expired"] += 1
            counts["leases expired in a later term than they were granted in"] += entries[end.index][0] > granted.get(
                end.lease, entries[end.index][0]
            )
    elections = sorted({term: index for index, (term, _) in sorted(entries.items(), reverse=True)}.values())
    begun = [lifetime.ledger.committed_at[index] for index in elections]
    renewed: dict[int, set[int]] = {}
    for operation in history.operations:
        if operation.kind is Kind.RENEWAL and operation.is_done:
            for lease, ttl_s in operation.result:
                if ttl_s:
                    renewed.setdefault(lease, set()).add(sum(at <= operation.returned_at for at in begun))
    counts["leases renewed in two terms"] += sum(len(terms) > 1 for terms in renewed.values())
