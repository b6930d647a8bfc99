"""The table: one row for each rule of etcd's semantics that coord follows."""

from __future__ import annotations

from tests.conformance.rows import (
    alarms,
    compaction,
    compares,
    leases,
    ranges,
    revisions,
    txns,
    watch_events,
    watches,
    writes,
)

ROWS = (
    *revisions.ROWS,
    *ranges.ROWS,
    *writes.ROWS,
    *compaction.ROWS,
    *txns.ROWS,
    *compares.ROWS,
    *leases.ROWS,
    *watches.ROWS,
    *watch_events.ROWS,
    *alarms.ROWS,
)
