"""Stores the kinds of contenders whose lease has no room for another note.

A lost time only makes a list less exact, but a lost kind lets a semaphore hold beside a lock (`rivals.py`). The lease's
row cannot grow instead: it is written whole for each note, so many locks would take quadratic time (S39). So each
further kind has a row of its own, which ends with its key.

Notes that fit stay in the lease's row, where older releases read them. A lower cluster version thus moves nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

from attrs import frozen

from coord.codec import decode_trusted, encode
from coord.mvcc.backend import Backend, Table
from coord.mvcc.sessions.leases import LeaseTable, LockNote
from coord.mvcc.slicing import SliceBudget, Steps


@frozen
class SpilledKinds:
    """Changes `LeaseTable.spilled` together with its rows."""

    backend: Backend
    leases: LeaseTable
    budget: SliceBudget

    def load(self) -> None:
        """Load the stored kinds."""
        for _, row in self.backend.rows(Table.KINDS):
            key, fence, permits, is_election = decode_trusted(row)
            self.leases.spilled[key] = LockNote(fence, permits, is_election=is_election)

    def keep(self, key: bytes, note: LockNote) -> None:
        """Store the kind of a contender."""
        self.leases.spilled[key] = note
        self.backend.put_row(Table.KINDS, _row_key(key), encode([key, note.fence, note.permits, note.is_election]))

    def drop(self, keys: Iterable[bytes]) -> Steps[None]:
        """Forget the kinds of those keys that have one here."""
        for key in keys:
            if self.leases.spilled.pop(key, None) is not None:
                self.backend.put_row(Table.KINDS, _row_key(key), None)
            if self.budget.should_yield(1 + (len(key) >> 10)):
                yield


def _row_key(key: bytes) -> bytes:
    # LMDB's keys have at most 511 bytes. The fence would not do, because the keys of one transaction share it.
    return sha256(key).digest()
