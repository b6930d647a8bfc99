"""The rows of the comparison with etcd, and their targets."""

from __future__ import annotations

import argparse
from pathlib import Path

from attrs import evolve, frozen

_UNITS_OF_COSTS = {"idle": "ms/s", "hash-check": "ms/s", "idle-clients": "ms/s", "fill": "MiB"}


@frozen
class Row:
    """One row: a load, and the ratio to etcd's figure that coord must reach."""

    name: str
    mode: str
    conns: int
    clients: int
    must: float | None
    """The required ratio, or None if the row has no target or a special one."""
    goal: float | None
    limit_ms: tuple[float, float] | None = None
    """For the longest gap between two acknowledged writes: the limit for its 95th percentile, and the goal."""
    is_grpc: bool = False
    """etcd's client loads coord too."""
    hangs: bool = False
    """The leader is stopped by SIGSTOP before it is killed, so its port refuses nothing during the load."""
    warm_up_s: float = 0.0
    """How long callers of puts and gets run before they are measured."""
    has_own_keys: bool = False
    """The first load creates keys for this row, and so is not measured."""
    is_secure: bool = False
    """Both sides run clusters of their own for this row, with TLS and authentication."""
    sync_delay_ms: float = 0.0
    """If not 0, both sides run clusters of their own for this row, in which each sync takes so much longer."""

    @property
    def has_own_clusters(self) -> bool:
        """True if the row needs other clusters, or if what ran before it would change its result.

        An overload lengthens coord's timeouts for a while, and leaves work behind on both sides.
        """
        return self.is_secure or bool(self.sync_delay_ms) or self.is_gap or self.mode == "idle-clients"

    @property
    def has_ratio(self) -> bool:
        """False if the sides do different work: only coord checks its hashes."""
        return self.mode != "hash-check"

    @property
    def is_gap(self) -> bool:
        return self.mode == "failover"

    @property
    def unit(self) -> str:
        return "ms" if self.is_gap else _UNITS_OF_COSTS.get(self.mode, "/s")

    def ratio(self, ours: float, theirs: float) -> float:
        """Return how many times better coord is."""
        return ours / theirs if self.unit == "/s" else theirs / ours


ROWS = (
    # These come first: other rows leave more in the store of the faster side.
    Row("memory", "fill", 10, 1000, 0.93, 1.0),
    Row("idle-hash-check", "hash-check", 0, 0, None, None),
    Row("idle", "idle", 0, 0, 0.83, 1.0),
    Row("put-1-1", "put", 1, 1, 1.05, 1.8),
    Row("put-slow-disk", "put", 1, 1, 0.95, 1.2, sync_delay_ms=2.0),
    Row("put-100-100", "put", 100, 100, 1.7, 2.5),
    Row("put-100-1000", "put", 100, 1000, 2.2, 2.5),
    Row("put-10-1000", "put", 10, 1000, 4.0, 6.0),
    Row("get-1-1", "get", 1, 1, 1.4, 2.0),
    Row("get-100-100", "get", 100, 100, 2.5, 4.0),
    Row("get-100-1000", "get", 100, 1000, 3.5, 4.0),
    Row("get-10-1000", "get", 10, 1000, 4.0, 6.0),
    Row("lock", "lock", 1, 1, 1.0, 1.7),
    Row("lock-secure", "lock", 1, 1, 1.0, 1.7, is_secure=True),
    Row("lock-slow-disk", "lock", 1, 1, 1.0, 1.7, sync_delay_ms=2.0),
    Row("lock-background", "lock-background", 1, 1, 1.4, 2.0),
    Row("transfer", "transfer", 1, 1, 1.3, 2.0),
    Row("handoff", "handoff", 1, 20, 2.0, 3.0),
    Row("watch", "watch", 1, 100, 1.0, 1.5),
    Row("hung-leader", "failover", 10, 100, 2.0, 4.0, hangs=True),
    Row("failover", "failover", 10, 100, None, None, (300.0, 150.0)),
    Row("grpc-put-1-1", "put", 1, 1, 0.9, 1.3, is_grpc=True),
    Row("grpc-put-100-100", "put", 100, 100, 1.2, 1.6, is_grpc=True),
    Row("grpc-put-10-1000", "put", 10, 1000, 2.0, 3.0, is_grpc=True),
    Row("grpc-get-1-1", "get", 1, 1, 0.9, 1.2, is_grpc=True),
    Row("grpc-get-100-100", "get", 100, 100, 1.2, 1.6, is_grpc=True),
    Row("grpc-get-10-1000", "get", 10, 1000, 1.5, 2.2, is_grpc=True),
    Row("grpc-lock-any", "lock-any", 3, 1, 0.8, 1.3, is_grpc=True),
    Row("grpc-watch", "watch", 1, 100, 1.2, 1.6, is_grpc=True),
    Row("k8s-list", "k8s-list", 1, 1, 1.1, 1.5, is_grpc=True, has_own_keys=True),
    Row("keys-only", "keys-only", 1, 1, 1.1, 1.5, is_grpc=True, has_own_keys=True),
    # These show what is left of the two above when writes drop what a node has cached.
    Row("k8s-list-writer", "k8s-list-writer", 1, 1, None, None, is_grpc=True, has_own_keys=True),
    Row("keys-only-writer", "keys-only-writer", 1, 1, None, None, is_grpc=True, has_own_keys=True),
    Row("k8s-pages", "k8s-pages", 1, 1, 1.5, 4.0, is_grpc=True),
    Row("idle-clients", "idle-clients", 5000, 5000, 0.9, 1.5, is_grpc=True),
    # This row comes late, because it leaves a large store behind.
    Row("k8s-create", "k8s-create", 3, 30, 1.0, 1.5, is_grpc=True),
)

BEYOND = (
    Row("sget-10-1000", "sget", 10, 1000, None, None),
    Row("range-10k", "range", 2, 4, None, None),
    Row("put-many", "put-many", 10, 20, None, None),
    Row("txn-100", "txn", 10, 100, None, None),
    Row("txn-mixed", "mixed", 10, 1000, None, None),
)
"""Rows without a target, which run only if they are named. They are serializable gets, and ranges of 10 000 keys. Then
come 100 puts in one call or transaction (in keys a second), and transactions of a get or a put in turn."""


def add_arguments(parser: argparse.ArgumentParser, *, seconds: float) -> None:
    """Add the options of the benches that measure what a feature costs in each row."""
    rates = [row for row in (*ROWS, *BEYOND) if row.unit == "/s" and not row.has_own_clusters]
    # Clients make some connections at their first call, or in the background. With TLS or a login, that takes long.
    rows = {row.name: evolve(row, warm_up_s=0.2 + row.conns / 200) for row in rates}

    def chosen(names: str) -> list[Row]:
        if unknown := set(names.split(",")) - rows.keys():
            raise argparse.ArgumentTypeError(f"no such row: {', '.join(sorted(unknown))}")
        return [rows[name] for name in names.split(",")]

    default = [rows[row.name] for row in ROWS if row in rates]
    parser.add_argument("--rows", type=chosen, default=default, help=f"comma-separated, of {', '.join(rows)}")
    parser.add_argument("--seconds", type=float, default=seconds, help="of each load")
    parser.add_argument("--keys", type=int, default=10_000, help="size of the key space, which is filled first")
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--dir", type=Path, default=None, help="where the nodes have their data; default: temporary")
    parser.add_argument("--check", action="store_true")
