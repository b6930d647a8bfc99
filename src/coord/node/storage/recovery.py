"""Builds Raft's log in memory from what a member's disk holds."""

from __future__ import annotations

from coord.protocol.entries import encode_version
from coord.protocol.features import OLDEST
from coord.raft.log import RaftLog
from coord.raft.types import Entry
from coord.store.port import StorePort
from coord.wal.recovery import Recovery


def recovered_log(store: StorePort, recovery: Recovery, catch_up_entries: int) -> RaftLog:
    """Return the log in memory as before the restart, with up to `catch_up_entries` that the store has already.

    Without these, after a restart of all, a leader would have to send a snapshot to a member that lacks a single entry.
    Raises `DamageError` if log and store do not belong together.
    """
    applied = store.applied_index
    recovery.check_store(applied)
    first = max(0, applied - catch_up_entries - recovery.start_index)
    base_index, base_term = _entry_id(recovery, first)
    if _entry_id(recovery, applied - recovery.start_index) != (applied, store.applied_term):
        # A released segment may have overwritten entries of an older one that is still there. Those are below the
        # store's entry, but are not what the store holds.
        base_index = applied
        base_term = store.applied_term
        first = applied - recovery.start_index
    log = RaftLog(base_index=base_index, base_term=base_term)
    for entry in recovery.entries[first:]:
        log.append(entry)
    log.committed = log.applied = applied
    return log


def applied_entries(store: StorePort, recovery: Recovery) -> tuple[tuple[int, int], list[Entry]]:
    """Return the entries of the log that the store has already, and index and term of the one before them."""
    applied = store.applied_index, store.applied_term
    count = applied[0] - recovery.start_index
    if _entry_id(recovery, count) != applied:
        return applied, []  # see `recovered_log`
    return _entry_id(recovery, 0), recovery.entries[:count]


def lowered_index(store: StorePort, recovery: Recovery) -> int:
    """Return the index of the last applied entry that lowered the cluster version to the oldest, or 0.

    Release 0.2 left the entries before it in the log.
    """
    lowering = encode_version(OLDEST)
    return max((index for index, _, data in applied_entries(store, recovery)[1] if data == lowering), default=0)


def _entry_id(recovery: Recovery, count: int) -> tuple[int, int]:
    """Return index and term of the entry after which `count` entries were recovered."""
    if not count:
        return recovery.start_index, recovery.start_term
    index, term, _ = recovery.entries[count - 1]
    return index, term
