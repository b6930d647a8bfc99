"""The metrics of a node, and their Prometheus text format (0.0.4).

`etcd_metrics.py` lists those that etcd has too, so that dashboards and alerts carry over. On the hot path, counting is
`metrics.put_total += 1` and nothing more. Gauges are set at each scrape, by the functions in `collectors`.

The text is made here, since the usual library would cost an idle node a sixth of its memory.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any, Final

from attrs import define, field, fields

from coord.observe.etcd_metrics import GRPC_CODES, GRPC_FAMILIES, RENAMED, SAME_NAMES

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
    server_leader_changes_seen_total: int = _counter("Changes of the leader that this member has seen.")
    server_raft_term: int = _gauge("Raft term.")
    server_proposals_committed_total: int = _gauge("Index of the last committed entry of the Raft log.")
    server_proposals_applied_total: int = _gauge("Index of the last applied entry of the Raft log.")
    server_proposals_pending: int = _gauge(
        "Batches of writes that wait to be committed and applied. It grows if a disk or the quorum is too slow."
    )
    server_proposals_failed_total: int = _counter(
        "Writes that this member refused because too many were waiting or it was stopping, and those that timed out "
        "or lost their leader."
    )
    server_health_failures: int = _counter("Health checks that failed.")
    server_health_success: int = _counter("Health checks that passed.")
    server_alarms: dict[str, int] = field(
        factory=dict, metadata=_describe("gauge", "1 for each alarm that is on: NOSPACE or CORRUPT.", "alarm")
    )
    server_split_brain: int = _gauge("1 if a predecessor or a successor of this cluster serves too, else 0.")
    server_auth_enabled: int = _gauge("1 if authentication is enabled, else 0.")
    server_certificate_ends_at_seconds: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "When a certificate of the node, or a CA certificate, expires, in Unix time. "
            "`programs` is the first certificate of a client that is due for renewal.",
            "used_for",
        ),
    )
    server_directory_unusable: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge", "1 if a directory has been unwritable, unmounted or temporary since the start.", "setting"
        ),
    )
    server_ca_changed: int = field(
        default=0, metadata=_describe("gauge", "1 in a pod if the Secret of the CA has changed, and needs an operator.")
    )
    server_certificate_files_wrong: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge", "1 if new certificate files cannot be used, so the old ones stay in use.", "used_for"
        ),
    )
    server_quota_backend_bytes: int = _gauge(
        "Quota of the store (--quota-backend-bytes), -1 if there is none. Above it the NOSPACE alarm comes on."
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
            "counter", "Messages to the member with the id in the label that found no link, or a full one.", "To"
        ),
    )
    network_peer_round_trip_time_seconds: dict[str, Histogram] = field(
        factory=dict,
        metadata=_describe("histogram", "Time until the member with the id in the label answered a ping.", "To"),
    )
    network_client_grpc_received_bytes_total: int = _counter("Bytes received from clients of etcd's API.")
    network_client_grpc_sent_bytes_total: int = _counter("Bytes sent to clients of etcd's API.")
    raft_follower_lag_entries: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "Log entries that the member with the id in the label has not acknowledged. Only the leader has this.",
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
    disk_wal_batches_total: int = _counter("Batches written to the Raft log; each costs one sync.")
    disk_wal_entries_total: int = _counter("Entries written to the Raft log.")
    archive_pending_bytes: int = _gauge("Log entries that wait to be written to --archive-dir.")
    archive_failing: int = _gauge("1 if the last write to --archive-dir failed, or if it hangs, else 0.")
    archive_missing_entries_total: int = _counter("Log entries that this member could not archive.")

    mvcc_db_total_size_in_bytes: int = _gauge("Size of the store's file. A repack or Defragment shrinks it.")
    mvcc_db_total_size_in_use_in_bytes: int = _gauge("Part of the store's file that is in use. The quota counts this.")
    mvcc_overlay_bytes: int = _gauge("Applied changes in memory that are not written to the store yet.")
    mvcc_current_revision: int = _gauge("Revision of the store on this member.")
    mvcc_compact_revision: int = _gauge("Revision of the last compaction.")
    mvcc_history_cut: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "1 for an hour after this member, as the leader, has compacted history before its retention had passed. "
            "The label names a user whose keys fill the store, or is empty.",
            "user",
        ),
    )
    mvcc_keys_total: int = _gauge("Keys that exist.")
    mvcc_put_total: int = _counter("Puts applied, with those in transactions.")
    mvcc_delete_total: int = _counter("Deletes applied, with those in transactions.")
    mvcc_txn_total: int = _counter("Transactions applied. Those that only read are not counted.")
    mvcc_range_total: int = _counter("Reads of keys and ranges served.")
    mvcc_db_compaction_keys_total: int = _counter("Old versions of keys that compaction removed.")
    mvcc_watcher_total: int = _gauge("Open watches.")
    mvcc_slow_watcher_total: int = _gauge("Unsynced watchers: they lag, and get events from the history.")
    mvcc_events_total: int = _counter("Events sent to watches.")

    lease_active: int = _gauge("Leases that exist. Only the leader counts them.")
    lease_granted_total: int = _counter("Leases granted.")
    lease_revoked_total: int = _counter("Leases that ended, revoked or expired.")
    lease_expired_total: int = _counter("Leases that this member, as the leader, let expire.")
    lease_renewed_total: int = _counter("Keep-alives served. Only the leader serves them.")
    lease_checkpointed_total: int = _counter(
        "Leases that missed a renewal, so that this member, as the leader, saved their remaining time."
    )

    quotas: int = _gauge("Quotas on prefixes. Each member has the figures of all.")
    quota_used: dict[str, int] = field(
        factory=dict,
        metadata=_describe("gauge", "The bytes or keys of the quota that is nearest to its limit of them.", "unit"),
    )
    quota_limit: dict[str, int] = field(
        factory=dict, metadata=_describe("gauge", "That limit, or 0. `coord quota list` names the prefix.", "unit")
    )
    quota_refusals_total: int = _counter("Writes that the quota of a prefix has refused, at any member.")
    queues: int = _gauge("Queues that the cluster knows. Each member has the figures of all queues and jobs.")
    queue_items: dict[str, int] = field(
        factory=lambda: dict.fromkeys(("waiting", "delayed", "running", "set_aside"), 0),
        metadata=_describe("gauge", "Items of all queues: waiting, delayed, running or set_aside.", "state"),
    )
    queue_oldest_item_age_seconds: int = _gauge("Age of the oldest item that waits in any queue.")
    jobs: int = _gauge("Jobs that the cluster knows.")
    jobs_failing: int = _gauge("Jobs whose last finished run failed or was lost.")
    jobs_overdue: int = _gauge("Periodic jobs whose next run has not begun in time.")
    queues_and_jobs_counted_at_seconds: int = _gauge(
        "When this member last counted the queues and jobs, in Unix time; 0 if it has not. A count needs a quorum."
    )

    backup_age_seconds: int = _gauge("Age of the last good scheduled backup, -1 if this member has made none.")
    backup_size_bytes: int = _gauge("Size of that backup, if this process made it.")
    backup_duration_seconds: float = _gauge("How long it took to write that backup and read it back.")
    backup_missed: int = _gauge("1 if the last scheduled backup failed, or if the next one is late, else 0.")
    backup_failures_total: int = _counter("Scheduled backups that failed.")
    # These two gauges are not exported until a backup has been reported to this process. The alert uses the last sample
    # that Prometheus has, so a 0 after a restart would hide the earlier report.
    backup_reported_at_seconds: int | None = _gauge(
        "When `snapshot save --expect-every` last reported a backup to this process, in Unix time.", default=None
    )
    backup_expected_every_seconds: int | None = _gauge(
        "The time until the next backup according to that report, or 0 if none is expected.", default=None
    )

    client_connections: int = _gauge("Open connections of clients.")
    # This is really a counter. But parsers strip `_total` from a counter's name, and would then have two types for
    # `client_connections`.
    client_connections_total: int = _gauge("Connections of clients accepted since the start.")
    client_refused_total: int = _counter("Connections of clients refused.")
    client_requests_total: dict[str, int] = field(
        factory=_zeros, metadata=_describe("counter", "Requests received from clients.", "method")
    )
    client_errors_total: dict[str, int] = field(
        factory=_zeros,
        metadata=_describe("counter", "Errors sent to clients of coord.v1; the label is the error's code.", "code"),
    )
    client_received_bytes_total: int = _counter("Bytes received from clients.")
    client_sent_bytes_total: int = _counter("Bytes sent to clients of coord.v1.")
    client_frames_received_total: int = _counter(
        "Frames received from clients of coord.v1; each may have many requests."
    )
    client_frames_sent_total: int = _counter("Frames sent to clients of coord.v1; each may have many replies.")

    user_limit: dict[str, int] = field(
        factory=dict,
        metadata=_describe(
            "gauge",
            "For each limit of users, that of the user who is nearest to it. `coord user limit` has names.",
            "limit",
        ),
    )
    user_limit_use: dict[str, int] = field(
        factory=dict, metadata=_describe("gauge", "What that user uses of it at this member.", "limit")
    )
    user_limit_delayed_total: dict[str, int] = field(
        factory=dict, metadata=_describe("counter", "Requests that have waited for a limit of their user.", "limit")
    )
    user_limit_refused_total: dict[str, int] = field(
        factory=dict,
        metadata=_describe("counter", "Requests and connections that a limit of their user refused.", "limit"),
    )

    loop_passes_total: int = _counter("Passes of the node's main loop.")
    loop_stalls_total: int = _counter(
        "Steps of the main loop that took 50 ms or more. The machine is too busy, or there is a bug in coord."
    )

    log_lines_lost_total: int = _counter(
        "Lines of the log, those of the audit among them, that nobody read or that did not fit on the disk."
    )

    grpc_methods: dict[str, GrpcMethod] = field(factory=dict)
    """The call statistics of each gRPC method, keyed by its path (`/service/method`)."""
    etcd_release: str = ""
    has_etcd_names: bool = False
    """True if the metrics that coord shares with etcd are also exported under etcd's names (`etcd_...`)."""
    collectors: list[Callable[[], None]] = field(factory=list)
    """Callbacks that run at each scrape. Each one updates the gauges of the component that registered it."""


Series = list[tuple[str, Any]]
"""The time series of one metric family, each as a pair of its formatted labels and its value."""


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
    return "".join([line for name, family in exported.items() for line in _lines(name, *family)])


def _series(label: str, value: Any) -> Series:
    if not label:
        return [] if value is None else [("", value)]
    return [(f'{label}="{_escape(text)}"', one) for text, one in sorted(value.items())]


def _with_labels_of_etcd(metrics: Metrics) -> dict[str, tuple[str, Series]]:
    """Return the help text and series of the gauges that need different labels when exported under etcd's names."""
    release = metrics.etcd_release
    local = _escape("".join(metrics.server_id))
    peers = [(f'Local="{local}",{remote}', one) for remote, one in _series("Remote", metrics.network_active_peers)]
    meaning = "Always 1; the label is the release of etcd whose API is served."
    return {
        "network_active_peers": ("1 if this member is connected to the other one, else 0.", peers),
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


def _lines(name: str, kind: str, meaning: str, series: Series) -> Iterator[str]:
    yield f"# HELP {name} {meaning}\n# TYPE {name} {kind}\n"
    for labels, value in series:
        braces = f"{{{labels}}}" if labels else ""
        if isinstance(value, Histogram):
            below = 0
            before = f"{labels}," if labels else ""
            for bound, count in zip((*map("{:g}".format, value.bounds), "+Inf"), value.counts, strict=True):
                below += count
                yield f'{name}_bucket{{{before}le="{bound}"}} {below}\n'
            yield f"{name}_sum{braces} {value.sum:.9g}\n{name}_count{braces} {below}\n"
        else:
            yield f"{name}{braces} {value}\n"


def _escape(text: str) -> str:
    return text.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
