"""Sets a node's gauges at each scrape. The gauges of queues and jobs are updated by a background task."""

from __future__ import annotations

from typing import Final

import trio

from coord import __version__
from coord.etcd.status import ETCD_RELEASE
from coord.mvcc.quotas import Measure, Quotas
from coord.node.node import Node
from coord.node.snapshots.backup_schedule import BackupSchedule
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.protocol.access.user_limits import Limits
from coord.protocol.intervals import prefix_interval
from coord.protocol.markers import JOB_INDEX
from coord.protocol.ops import Op
from coord.server.monitoring.catalog_gauges import CatalogCounter
from coord.types import Role

_COUNT_PAUSE_S: Final = 5.0
_COUNT_PAUSE_FACTOR: Final = 50
"""After counting the queues and jobs, pause for this many times as long as the count took, so that counting takes about
2 % of the node's time. `_COUNT_PAUSE_S_FRESH` caps this pause, so slow counts take a larger share."""
_COUNT_PAUSE_S_FRESH: Final = 30.0
_COUNT_PAUSE_FACTOR_MIN: Final = 9
"""The pause between two counts of the queues and jobs is at least this many times as long as a count took, so counting
never takes more than 10 % of the node's time. This overrides the usual cap on the pause, `_COUNT_PAUSE_S_FRESH`, which
keeps the numbers fresh for alerts."""


async def count_queues_and_jobs(metrics: Metrics, node: Node, prefixes: tuple[str, ...] = ()) -> None:
    """Keep the gauges of queues and jobs up to date, until cancelled.

    Until the first queue or job exists, this makes no requests. `prefixes` is the setting `metrics-prefixes`.
    """
    while True:
        keys = node.machine.index.keys
        if keys.markers or keys.slice(*prefix_interval(JOB_INDEX), 1):
            break
        await trio.sleep(_COUNT_PAUSE_S)
    counter = CatalogCounter(metrics, node, prefixes)
    before_s = 0.0
    while True:
        began_s = trio.current_time()
        is_counted = await counter.update()
        took_s = trio.current_time() - began_s if is_counted else 0.0
        # The longer it takes to count the queues and jobs, the longer the pause before the next count. Use the shorter
        # of the last two durations, because a single slow count may merely have waited for an election.
        await trio.sleep(_pause_after(min(took_s, before_s)))
        before_s = took_s


def _pause_after(took_s: float) -> float:
    usual_s = min(_COUNT_PAUSE_FACTOR * took_s, _COUNT_PAUSE_S_FRESH)
    return max(_COUNT_PAUSE_S, usual_s, _COUNT_PAUSE_FACTOR_MIN * took_s)


def collect(metrics: Metrics, node: Node, log: Log) -> None:
    """Copy the figures of the node and of its log into `metrics`."""
    raft = node.raft
    machine = node.machine
    store = node.store
    metrics.server_has_leader = int(raft.leader_id != 0)
    metrics.server_is_leader = int(raft.role is Role.LEADER)
    metrics.server_is_learner = int(raft.role is Role.LEARNER)
    _collect_peers(metrics, node)
    last_index = raft.log.last_index
    metrics.raft_follower_lag_entries = {
        f"{member:x}": last_index - match for member, (match, _, _) in raft.progress().items()
    }
    metrics.server_leader_changes_seen_total = node.consensus.leader_changes
    metrics.server_proposals_committed_total = raft.log.committed
    metrics.server_proposals_applied_total = machine.applied_index
    metrics.server_proposals_pending = node.consensus.pending_count
    metrics.server_proposals_failed_total = node.consensus.refused + node.consensus.waiters.failed
    metrics.server_raft_term = raft.term
    metrics.server_quota_backend_bytes = node.options.quota_bytes or -1
    metrics.server_id = {f"{node.member_id:x}": 1}
    metrics.server_version = {__version__: 1}
    metrics.etcd_release = ETCD_RELEASE
    metrics.server_auth_enabled = int(machine.auth.is_enabled)
    metrics.server_split_brain = int(bool(node.succession.also_serving))
    metrics.log_lines_lost_total = log.lost_lines
    metrics.server_alarms = dict.fromkeys(node.service.alarm_names, 1)
    wal = node.log_writer.wal.statistics()
    metrics.disk_wal_size_bytes = wal.bytes
    metrics.disk_wal_batches_total = wal.batches
    metrics.disk_wal_entries_total = node.log_writer.written_entries
    if node.archiver is not None:
        metrics.archive_pending_bytes = node.archiver.pending_bytes
        metrics.archive_failing = int(node.archiver.is_failing)
        metrics.archive_missing_entries_total = node.archiver.missing
    metrics.mvcc_db_total_size_in_bytes = node.quota.size_bytes
    metrics.mvcc_db_total_size_in_use_in_bytes = node.quota.in_use_bytes
    metrics.mvcc_current_revision = machine.revision
    metrics.mvcc_compact_revision = machine.compact_revision
    metrics.mvcc_history_cut = int(node.quota.has_cut_history())
    metrics.mvcc_keys_total = len(machine.index.keys)
    metrics.mvcc_put_total = machine.applied_by_op[Op.PUT]
    metrics.mvcc_delete_total = machine.applied_by_op[Op.DELETE_RANGE]
    metrics.mvcc_txn_total = machine.applied_by_op[Op.TXN]
    metrics.mvcc_range_total = node.reader.ranges_served
    metrics.mvcc_events_total = node.watches.events_sent
    metrics.mvcc_watcher_total = node.watches.watch_count
    metrics.mvcc_slow_watcher_total = node.watches.unsynced_count
    metrics.mvcc_db_compaction_keys_total = node.compactor.removed
    metrics.mvcc_overlay_bytes = store.overlay_bytes
    metrics.lease_granted_total = machine.applied_by_op[Op.LEASE_GRANT]
    metrics.lease_revoked_total = machine.applied_by_op[Op.LEASE_REVOKE]
    metrics.lease_renewed_total = node.leases.renewed
    metrics.lease_expired_total = node.leases.expired
    metrics.lease_checkpointed_total = node.leases.checkpointed
    metrics.lease_active = node.leases.active
    _collect_quotas(metrics, machine.quotas)
    _collect_backups(metrics, node.backup_schedule)
    if report := node.backups.last_report:
        metrics.backup_reported_at_seconds = report.received_at_s
        metrics.backup_expected_every_seconds = report.interval_s
    _collect_limits(metrics, node)
    metrics.loop_passes_total = node.loop.passes
    metrics.loop_stalls_total = node.loop.stalls


def _collect_quotas(metrics: Metrics, quotas: Quotas) -> None:
    """Set the quota gauges from the fullest quota. They name no prefix, because anybody may read the metrics."""
    metrics.quotas = len(quotas.by_prefix)
    metrics.quota_refusals_total = quotas.refusals
    every = quotas.by_prefix.values()
    for unit, measures in (("bytes", [one.size for one in every]), ("keys", [one.keys for one in every])):
        fullest = max((one for one in measures if one.limit), key=lambda one: one.used / one.limit, default=Measure())
        metrics.quota_used[unit] = fullest.used
        metrics.quota_limit[unit] = fullest.limit


def _collect_limits(metrics: Metrics, node: Node) -> None:
    """Set the metrics of the per-user limits. They name no user, because anybody may read the metrics."""
    nearest = node.user_limits.nearest()
    zeros = dict.fromkeys(Limits._fields, 0)
    metrics.user_limit = zeros | {name: one.limit for name, one in nearest.items()}
    metrics.user_limit_use = zeros | {name: one.use for name, one in nearest.items()}
    metrics.user_limit_delayed_total = {name: node.limiter.delayed[name] for name in Limits._fields}
    metrics.user_limit_refused_total = {name: node.limiter.refused[name] for name in Limits._fields}


def _collect_backups(metrics: Metrics, schedule: BackupSchedule) -> None:
    metrics.backup_age_seconds = schedule.age_s
    metrics.backup_size_bytes = schedule.last_bytes
    metrics.backup_duration_seconds = round(schedule.last_took_s, 3)
    metrics.backup_missed = int(schedule.is_missed)
    metrics.backup_failures_total = schedule.failures


def _collect_peers(metrics: Metrics, node: Node) -> None:
    others = [member for member in node.members.by_id() if member != node.member_id]
    metrics.network_active_peers = {f"{member:x}": int(node.peers.is_linked(member)) for member in others}
    traffic = node.peers.traffic()
    metrics.network_peer_sent_bytes_total = {f"{member:x}": sent for member, (sent, _) in traffic.items()}
    metrics.network_peer_received_bytes_total = {f"{member:x}": received for member, (_, received) in traffic.items()}
    dialers = {f"{member:x}": dialer for member, dialer in node.peers.replicators.items()}
    metrics.network_peer_sent_failures_total = {member: one.dropped_messages for member, one in dialers.items()}
    metrics.network_peer_round_trip_time_seconds = {member: one.round_trips for member, one in dialers.items()}
