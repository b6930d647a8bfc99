"""The metrics of a node, and the page from which Prometheus reads them.

`etcd_metrics.py` lists those that etcd has too, so that dashboards and alerts carry over. On the hot path, counting is
`metrics.put_total += 1` and nothing more. Gauges are set at each scrape, by the functions in `collectors`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable
from typing import Any, Final

from attrs import define, field, fields

from coord.observe.etcd_metrics import GRPC_CODES, GRPC_FAMILIES, RENAMED, SAME_NAMES
from coord.text.prometheus import Series, escape_label, family_lines

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

DISK_BUCKETS_S: Final = tuple(0.000125 * 2**power for power in range(17))
"""The histogram buckets for disk latencies, from 125 µs to 8 s. etcd's start at 1 ms, but a sync on a modern disk takes
a tenth of that."""
ROUND_TRIP_BUCKETS_S: Final = tuple(0.0001 * 2**power for power in range(16))
GRPC_BUCKETS_S: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""The histogram buckets for gRPC latencies. They are the same as etcd's, and so are `ROUND_TRIP_BUCKETS_S`."""


class Histogram:
    """Counts observations by size; `bounds` are the upper ends of the buckets, in rising order."""

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: tuple[float, ...] = DISK_BUCKETS_S) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float) -> None:
        """Count one observation, in the unit of the metric's name."""
        self.counts[bisect_left(self.bounds, value)] += 1
        self.sum += value


@define(eq=False)
class GrpcMethod:
    """The call statistics of one gRPC method.

    `kind` is exported as the label `grpc_type`. `received` and `sent` count messages, and only for streaming methods.
    """

    kind: str = "unary"
    started: int = 0
    handled: list[int] = field(factory=lambda: [0] * len(GRPC_CODES))
    """The number of finished calls, indexed by gRPC status code."""
    received: int = 0
    sent: int = 0
    durations: Histogram = field(factory=lambda: Histogram(GRPC_BUCKETS_S))


def _describe(kind: str, meaning: str, label: str = "") -> dict[str, str]:
    return {"type": kind, "help": meaning, "label": label}


def _zeros() -> defaultdict[str, int]:
    """Return the storage for a counter with one label, used as in `metrics.client_requests_total["put"] += 1`."""
    return defaultdict(int)


def _counter(meaning: str) -> Any:
    return field(default=0, metadata=_describe("counter", meaning))


def _gauge(meaning: str, default: int | None = 0) -> Any:
    return field(default=default, metadata=_describe("gauge", meaning))


@define(eq=False)
class Metrics:
    """All metrics of one node. An attribute is exported as `coord_` and its name."""

    server_has_leader: int = _gauge("1 if this member knows a leader, else 0.")
    server_is_leader: int = _gauge("1 if this member is the leader, else 0.")
    server_is_learner: int = _gauge("1 if this member is a learner, which has no vote, else 0.")
    server_leader_changes_seen_total: int = _counter("Leader changes that this member has seen.")
    server_raft_term: int = _gauge("Current Raft term of this member.")
    server_proposals_committed_total: int = _gauge("Index of the last committed entry of the Raft log.")
    server_proposals_applied_total: int = _gauge("Index of the last applied entry of the Raft log.")
    server_proposals_pending: int = _gauge(
        "Batches of writes waiting to be committed and applied. Grows if a disk or the quorum is too slow."
    )
    server_proposals_failed_total: int = _counter(
        "Writes that failed: this member refused them because too many were pending or it was stopping, or they timed "
        "out, or the leader was lost."
    )
    server_health_failures: int = _counter("Health checks that failed.")
    server_health_success: int = _counter("Health checks that passed.")
    server_alarms: dict[str, int] = field(
        factory=dict, metadata=_describe("gauge", "1 for each active alarm: NOSPACE or CORRUPT.", "alarm")
    )
    server_split_brain: int = _gauge(
        "1 if a cluster and its restored or recovered replacement are both serving, and this member is in one of "
        "them, else 0."
    )
    server_auth_enabled: int = _gauge("1 if authentication is enabled, else 0.")
    server_certificate_ends_at_seconds: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "Expiry time of a node certificate or a CA certificate, in Unix time. With the label `programs`: the "
            "earliest expiry among the client certificates that are due for renewal.",
            "used_for",
        ),
    )
    server_directory_unusable: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "1 if the directory configured by the setting in the label has been unwritable, unmounted or temporary "
            "ever since the node started.",
            "setting",
        ),
    )
    server_ca_changed: int = field(
        default=0,
        metadata=_describe(
            "gauge", "In Kubernetes: 1 if the Secret that holds the CA has changed, and an operator must act."
        ),
    )
    server_certificate_files_wrong: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge", "1 if new certificate files cannot be used, so the old ones stay in use.", "used_for"
        ),
    )
    server_quota_backend_bytes: int = _gauge(
        "Quota of the store (--quota-backend-bytes), or -1 if there is none. Exceeding it raises the NOSPACE alarm."
    )
    server_id: dict[str, int] = field(
        factory=dict, metadata=_describe("gauge", "Always 1; the label is the id of this member.", "server_id")
    )
    server_version: dict[str, int] = field(
        factory=dict, metadata=_describe("gauge", "Always 1; the label is the release of this node.", "server_version")
    )

    network_active_peers: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge", "1 if this member is connected to the member with the id in the label, else 0.", "remote"
        ),
    )
    network_peer_sent_bytes_total: dict[str, int] = field(
        factory=dict, metadata=_describe("counter", "Bytes sent to the member with the id in the label.", "To")
    )
    network_peer_received_bytes_total: dict[str, int] = field(
        factory=dict, metadata=_describe("counter", "Bytes received from the member with the id in the label.", "From")
    )
    network_peer_sent_failures_total: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "counter",
            "Messages to the member with the id in the label that were dropped, because there was no connection to it "
            "or the send buffer was full.",
            "To",
        ),
    )
    network_peer_round_trip_time_seconds: dict[str, Histogram] = field(
        factory=dict,
        metadata=_describe("histogram", "Round-trip time of pings to the member with the id in the label.", "To"),
    )
    network_client_grpc_received_bytes_total: int = _counter("Bytes received from clients of etcd's API.")
    network_client_grpc_sent_bytes_total: int = _counter("Bytes sent to clients of etcd's API.")
    raft_follower_lag_entries: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "Log entries that the member with the id in the label has not acknowledged. Only the leader reports this.",
            "remote",
        ),
    )

    disk_wal_fsync_duration_seconds: Histogram = field(
        factory=Histogram,
        metadata=_describe(
            "histogram",
            "Time to write a batch of entries to the Raft log and sync it. Every write waits for this: high values "
            "mean a slow disk.",
        ),
    )
    disk_backend_commit_duration_seconds: Histogram = field(
        factory=Histogram,
        metadata=_describe(
            "histogram", "Time to commit a transaction of the store to disk. High values mean a slow disk."
        ),
    )
    disk_wal_size_bytes: int = _gauge("Size of all files of the Raft log.")
    disk_wal_batches_total: int = _counter(
        "Batches of entries written to the Raft log. Each batch needs one disk sync."
    )
    disk_wal_entries_total: int = _counter("Entries written to the Raft log.")
    archive_pending_bytes: int = _gauge("Size of the log entries waiting to be written to --archive-dir.")
    archive_failing: int = _gauge("1 if the last write to --archive-dir failed or is hanging, else 0.")
    archive_missing_entries_total: int = _counter("Log entries that this member could not archive.")

    mvcc_db_total_size_in_bytes: int = _gauge("Size of the store's file. A repack or Defragment shrinks it.")
    mvcc_db_total_size_in_use_in_bytes: int = _gauge(
        "Bytes of the store's file that are in use. This is the size that counts against the quota."
    )
    mvcc_overlay_bytes: int = _gauge(
        "Size of the applied changes that are still in memory, and not yet written to the store's file."
    )
    mvcc_current_revision: int = _gauge("Revision of the store on this member.")
    mvcc_compact_revision: int = _gauge("Revision of the last compaction.")
    mvcc_history_cut: int = _gauge(
        "1 for an hour after this member, as the leader, compacted history before the retention period had passed, "
        "because a store was near its quota. `coord explain` shows whose keys fill the store."
    )
    mvcc_keys_total: int = _gauge("Number of keys in the store.")
    mvcc_put_total: int = _counter("Puts applied, including those in transactions.")
    mvcc_delete_total: int = _counter("Deletes applied, including those in transactions.")
    mvcc_txn_total: int = _counter("Transactions applied, excluding read-only ones.")
    mvcc_range_total: int = _counter("Reads of keys and ranges served.")
    mvcc_db_compaction_keys_total: int = _counter("Old versions of keys that compaction removed.")
    mvcc_watcher_total: int = _gauge("Open watches.")
    mvcc_slow_watcher_total: int = _gauge(
        "Unsynced watchers, which have fallen behind and are served from the history."
    )
    mvcc_events_total: int = _counter("Events sent to watches.")

    lease_active: int = _gauge("Number of active leases. Only the leader counts them.")
    lease_granted_total: int = _counter("Leases granted.")
    lease_revoked_total: int = _counter("Leases that were revoked or expired.")
    lease_expired_total: int = _counter("Leases that expired while this member was the leader.")
    lease_renewed_total: int = _counter("Keep-alives served. Only the leader serves them.")
    lease_checkpointed_total: int = _counter(
        "Leases whose remaining time this member, as the leader, checkpointed because they missed a renewal."
    )

    quotas: int = _gauge(
        "Number of key prefixes that have a quota. Every member reports the quotas of the whole cluster."
    )
    quota_used: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "Bytes or keys (see the label) in use under the prefix that is closest to its quota in that unit.",
            "unit",
        ),
    )
    quota_limit: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "Quota, in bytes or keys (see the label), of the prefix that is closest to its quota in that unit, or 0 "
            "if there is none. `coord quota list` shows the prefix.",
            "unit",
        ),
    )
    quota_refusals_total: int = _counter(
        "Writes refused because they would exceed the quota of a key prefix, across all members."
    )
    queues: int = _gauge(
        "Number of work queues in the cluster. Every member reports the queues and jobs of the whole cluster."
    )
    queue_items: dict[str, int] = field(
        factory=lambda: dict.fromkeys(("waiting", "delayed", "running", "set_aside"), 0),
        metadata=_describe(
            "gauge", "Items in all work queues, by state: waiting, delayed, running or set_aside.", "state"
        ),
    )
    queue_oldest_item_age_seconds: int = _gauge("Age of the oldest item that is waiting in any work queue.")
    jobs: int = _gauge("Number of jobs recorded in the cluster.")
    jobs_failing: int = _gauge("Jobs whose last finished run failed or was lost.")
    jobs_overdue: int = _gauge("Periodic jobs whose next run has not started on time.")
    named_queue_items: dict[tuple[str, str], int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "Items in a queue that `metrics-prefixes` selects, by state: waiting, delayed, running or set_aside.",
            "queue, state",
        ),
    )
    named_queue_oldest_item_age_seconds: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge", "Age of the oldest item that is waiting in a queue that `metrics-prefixes` selects, or 0.", "queue"
        ),
    )
    # Prometheus uses the label `job` for the group of scraped nodes.
    named_job_failing: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "1 if the last finished run of a job that `metrics-prefixes` selects failed or was lost, else 0.",
            "job_name",
        ),
    )
    named_job_overdue: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "1 if the next run of a job that `metrics-prefixes` selects has not started on time, else 0.",
            "job_name",
        ),
    )
    names_left_out: int = _gauge(
        "Queues and jobs that `metrics-prefixes` selects, but that have no series of their own because it selects too "
        "many."
    )
    queues_and_jobs_counted_at_seconds: int = _gauge(
        "When this member last updated the queue and job metrics, in Unix time, or 0 if it never has. An update needs "
        "a quorum."
    )

    backup_age_seconds: int = _gauge("Age of the last successful scheduled backup, or -1 if this member has made none.")
    backup_size_bytes: int = _gauge(
        "Size of the last successful scheduled backup, if it was made since the node started."
    )
    backup_duration_seconds: float = _gauge("Time taken to write and verify the last successful scheduled backup.")
    backup_missed: int = _gauge("1 if the last scheduled backup failed, or if the next one is late, else 0.")
    backup_failures_total: int = _counter("Scheduled backups that failed.")
    # These two gauges are not exported until a backup has been reported to this process. The alert uses the last sample
    # that Prometheus has, so a 0 after a restart would hide the earlier report.
    backup_reported_at_seconds: int | None = _gauge(
        "When `snapshot save --expect-every` last reported a backup to this node, in Unix time. Absent until the "
        "first report after the node starts.",
        default=None,
    )
    backup_expected_every_seconds: int | None = _gauge(
        "Expected interval between backups, as last reported by `snapshot save --expect-every`, or 0 if no further "
        "backup is expected.",
        default=None,
    )

    client_connections: int = _gauge("Open client connections.")
    # This is really a counter. But parsers strip `_total` from a counter's name, and would then have two types for
    # `client_connections`.
    client_connections_total: int = _gauge("Client connections accepted since the node started.")
    client_refused_total: int = _counter("Client connections refused.")
    client_requests_total: dict[str, int] = field(
        factory=_zeros, metadata=_describe("counter", "Requests received from clients.", "method")
    )
    client_errors_total: dict[str, int] = field(
        factory=_zeros,
        metadata=_describe(
            "counter", "Errors sent to clients of coord's own protocol (coord.v1). The label is the error code.", "code"
        ),
    )
    client_received_bytes_total: int = _counter("Bytes received from clients.")
    client_sent_bytes_total: int = _counter("Bytes sent to clients of coord's own protocol (coord.v1).")
    client_frames_received_total: int = _counter(
        "Frames received from clients of coord's own protocol (coord.v1). A frame can hold many requests."
    )
    client_frames_sent_total: int = _counter(
        "Frames sent to clients of coord's own protocol (coord.v1). A frame can hold many replies."
    )

    user_limit: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "For each type of per-user limit (see the label), the limit of the user who is closest to reaching it. "
            "`coord user limit` shows the user names.",
            "limit",
        ),
    )
    user_limit_use: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "For each type of per-user limit (see the label), the usage on this member of the user who is closest to "
            "reaching it.",
            "limit",
        ),
    )
    user_limit_delayed_total: dict[str, int] = field(
        factory=dict,
        metadata=_describe("counter", "Requests that were delayed because their user had reached a limit.", "limit"),
    )
    user_limit_refused_total: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "counter", "Requests and connections that were refused because their user had reached a limit.", "limit"
        ),
    )

    loop_passes_total: int = _counter("Iterations of the node's main loop.")
    loop_stalls_total: int = _counter(
        "Steps that blocked the node's main loop for 50 ms or more. Either the machine is too busy, or there is a bug "
        "in coord."
    )

    log_lines_lost_total: int = _counter(
        "Log lines, including audit lines, that were dropped because nothing read the output or the disk was full."
    )

    grpc_methods: dict[str, GrpcMethod] = field(factory=dict)
    """The call statistics of each gRPC method, keyed by its path (`/service/method`)."""
    etcd_release: str = ""
    has_etcd_names: bool = False
    """True if the metrics that coord shares with etcd are also exported under etcd's names (`etcd_...`)."""
    collectors: list[Callable[[], None]] = field(factory=list)
    """Callbacks that run at each scrape. Each one updates the gauges of the component that registered it."""


def render(metrics: Metrics, prefix: str = "coord_") -> str:
    """Run the collectors, and return the text of all metrics."""
    for collect in metrics.collectors:
        collect()
    families = {
        one.name: (
            one.metadata["type"],
            one.metadata["help"],
            _series(one.metadata["label"], getattr(metrics, one.name)),
        )
        for one in fields(Metrics)
        if one.metadata
    }
    renamed = {name: families[ours] for name, ours in RENAMED.items()}
    exported = {prefix + name: family for name, family in (families | renamed).items()}
    if metrics.has_etcd_names:
        of_etcd = {name: families[name] for name in SAME_NAMES} | renamed
        of_etcd |= {name: ("gauge", *family) for name, family in _with_labels_of_etcd(metrics).items()}
        exported |= {f"etcd_{name}": family for name, family in of_etcd.items()}
    exported |= {name: (*GRPC_FAMILIES[name], series) for name, series in _grpc_series(metrics).items()}
    return "".join([line for name, family in exported.items() for line in family_lines(name, *family)])


def _series(label: str, value: Any) -> Series:
    if not label:
        return [] if value is None else [("", value)]
    return [(_labels(label, key), one) for key, one in sorted(value.items())]


def _labels(label: str, key: str | tuple[str, ...]) -> str:
    """Format the labels of one series. A metric with several labels, as in `"a, b"`, has tuples as its keys."""
    pairs = [(label, key)] if isinstance(key, str) else zip(label.split(", "), key, strict=True)
    return ",".join(f'{name}="{escape_label(text)}"' for name, text in pairs)


def _with_labels_of_etcd(metrics: Metrics) -> dict[str, tuple[str, Series]]:
    """Return the help text and series of the gauges that need different labels when exported under etcd's names."""
    release = metrics.etcd_release
    local = escape_label("".join(metrics.server_id))
    peers = [(f'Local="{local}",{remote}', one) for remote, one in _series("Remote", metrics.network_active_peers)]
    meaning = "Always 1; the label is the release of etcd whose API is served."
    return {
        "network_active_peers": ("1 if this member is connected to the member in the label Remote, else 0.", peers),
        "server_version": (meaning, _series("server_version", {release: 1})),
        "cluster_version": (meaning, _series("cluster_version", {release.rpartition(".")[0]: 1})),
    }


def _grpc_series(metrics: Metrics) -> dict[str, Series]:
    """Return the time series of each metric in `GRPC_FAMILIES`.

    Most series that are still zero are omitted unless `has_etcd_names` is set, because there are about 2,000 of them.
    """
    families: dict[str, Series] = {name: [] for name in GRPC_FAMILIES}
    started, handled, received, sent, durations = families.values()
    for path, method in metrics.grpc_methods.items():
        _, service, name = path.split("/")
        labels = f'grpc_method="{name}",grpc_service="{service}",grpc_type="{method.kind}"'
        started.append((labels, method.started))
        handled += [
            (f'grpc_code="{code}",{labels}', count)
            for code, count in zip(GRPC_CODES, method.handled, strict=True)
            if count or code == "OK" or metrics.has_etcd_names
        ]
        if method.started or metrics.has_etcd_names:
            is_unary = method.kind == "unary"
            received.append((labels, method.started if is_unary else method.received))
            sent.append((labels, sum(method.handled) if is_unary else method.sent))
            durations.append((labels, method.durations))
    return families
