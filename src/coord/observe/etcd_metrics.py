"""Lists the metrics that both coord and etcd have, and etcd's names for them.

All names here omit the prefix `coord_` or `etcd_`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

SAME_NAMES: Final = (
    "server_has_leader", "server_is_leader", "server_is_learner", "server_leader_changes_seen_total",
    "server_proposals_committed_total", "server_proposals_applied_total", "server_proposals_pending",
    "server_proposals_failed_total", "server_health_failures", "server_health_success", "server_quota_backend_bytes",
    "server_id",
    "network_peer_sent_bytes_total", "network_peer_received_bytes_total", "network_peer_sent_failures_total",
    "network_peer_round_trip_time_seconds", "network_client_grpc_received_bytes_total",
    "network_client_grpc_sent_bytes_total",
    "disk_wal_fsync_duration_seconds", "disk_backend_commit_duration_seconds",
    "mvcc_db_total_size_in_bytes", "mvcc_db_total_size_in_use_in_bytes", "mvcc_put_total", "mvcc_delete_total",
    "mvcc_txn_total", "mvcc_range_total",
)  # fmt: skip

_DEBUGGING: Final = (
    "mvcc_current_revision", "mvcc_compact_revision", "mvcc_keys_total", "mvcc_db_compaction_keys_total",
    "mvcc_watcher_total", "mvcc_slow_watcher_total", "mvcc_events_total",
    "lease_granted_total", "lease_revoked_total", "lease_renewed_total",
    # Until 3.4, etcd exported these metrics under `etcd_debugging_`, and many dashboards still query those names.
    "mvcc_db_total_size_in_bytes", "mvcc_put_total", "mvcc_delete_total", "mvcc_txn_total", "mvcc_range_total",
)  # fmt: skip
RENAMED: Final[Mapping[str, str]] = {
    **{f"debugging_{name}": name for name in _DEBUGGING},
    "debugging_server_lease_expired_total": "lease_expired_total",
}
"""Maps etcd's name of a metric to coord's name, where the two differ. A node exports the metric under both names."""

GRPC_FAMILIES: Final[Mapping[str, tuple[str, str]]] = {
    "grpc_server_started_total": ("counter", "etcd API calls started, over gRPC or JSON."),
    "grpc_server_handled_total": ("counter", "etcd API calls completed. The label grpc_code is their status."),
    "grpc_server_msg_received_total": ("counter", "Messages received in etcd API calls."),
    "grpc_server_msg_sent_total": ("counter", "Messages sent in etcd API calls."),
    "grpc_server_handling_seconds": ("histogram", "Duration of etcd API calls."),
}
"""The Prometheus type and help text of each gRPC metric. These are exported without a `coord_` or `etcd_` prefix."""
GRPC_CODES: Final = (
    "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists", "PermissionDenied",
    "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange", "Unimplemented", "Internal", "Unavailable",
    "DataLoss", "Unauthenticated",
)  # fmt: skip
"""The names of the gRPC status codes, indexed by their numeric value."""
