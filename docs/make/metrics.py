"""`metrics.md`: the Prometheus metrics of a node, from `coord.observe`."""

from __future__ import annotations

from itertools import groupby
from typing import Final

from attrs import fields

from coord.observe.etcd_metrics import GRPC_FAMILIES, RENAMED, SAME_NAMES
from coord.observe.metrics import Metrics
from coord.observe.process import PROCESS_FIGURES

from .markdown import prose, table

OPENING: Final = """# Metrics

*This page is made from `src/coord/observe/metrics.py` by `make docs`.*

Every node serves its metrics as Prometheus text at `/metrics` of its client URLs: `curl http://127.0.0.1:7379/metrics`.
A metric that etcd has too keeps etcd's name, with `coord_` in place of `etcd_`. With `--etcd-metrics`, a node also
exports it under [etcd's name](#names-of-etcd). [Monitoring](../monitoring.md) has alerts and a dashboard.

- Counters restart at 0 when the process starts.
- Some names end in `_total` though they are gauges, as in etcd.
- A histogram has the series `…_bucket`, `…_sum` and `…_count`. The 99th percentile over five minutes is
  `histogram_quantile(0.99, rate(coord_disk_wal_fsync_duration_seconds_bucket[5m]))`.
"""

NAMES_OF_ETCD: Final = """## Names of etcd

Besides these, there is `etcd_network_active_peers` with the labels `Local` and `Remote`. `etcd_server_version` and
`etcd_cluster_version` name the release of etcd whose API is served.
"""

AREAS: Final = {
    **dict.fromkeys(("queue", "queues", "jobs", "named", "names"), "Queues and jobs"),
    **dict.fromkeys(("quota", "quotas"), "Quotas"),
    "server": "Member and cluster",
    "network": "Network",
    "raft": "Network",
    "disk": "Disk and Raft log",
    "archive": "Archive of the log",
    "mvcc": "Store and watches",
    "lease": "Leases",
    "backup": "Backups by schedule",
    "client": "Clients",
    "user": "Limits of users",
    "loop": "Main loop",
    "log": "Log",
    "grpc": "Calls of etcd's API",
    "process": "Process",
}
"""What the first word of a name stands for."""


def _unit(name: str) -> str:
    return next((unit for unit in ("seconds", "bytes") if unit in name.split("_")), "")


def page() -> str:
    """Return the text of the page."""
    rows = [
        (f"coord_{one.name}", one.metadata["type"], one.metadata["label"].replace(", ", "`, `"), one.metadata["help"])
        for one in fields(Metrics)
        if one.metadata
    ]
    labels = "grpc_method`, `grpc_service`, `grpc_type"
    rows += [(name, kind, labels, meaning) for name, (kind, meaning) in GRPC_FAMILIES.items()]
    rows += [(name, kind, "", meaning) for name, (kind, meaning) in PROCESS_FIGURES.items()]
    parts = [OPENING.rstrip()]
    for area, some in groupby(rows, lambda row: AREAS[row[0].removeprefix("coord_").partition("_")[0]]):
        head = ("metric", "type", "label", "unit", "meaning")
        cells = [
            (f"`{name}`", kind, label and f"`{label}`", _unit(name), prose(meaning))
            for name, kind, label, meaning in some
        ]
        parts += [f"## {area}", table(head, cells)]
    names = [(f"`etcd_{name}`", f"`coord_{name}`") for name in SAME_NAMES]
    names += [(f"`etcd_{name}`", f"`coord_{ours}`, `coord_{name}`") for name, ours in RENAMED.items()]
    parts += [NAMES_OF_ETCD.rstrip(), table(("with `--etcd-metrics`", "always"), names)]
    return "\n\n".join(parts) + "\n"
