"""Stores the kind of lock that a key queues for, such as a semaphore, when the row of the key's lease is full.

A lease's stored row normally holds a note (`LockNote`) for each of its lock keys, with the kind of lock and the time
since which it is held or awaited. Losing the time only makes a listing less exact, but losing the kind would let a
semaphore be held alongside a lock of the same name (`rivals.py`). The lease's row cannot simply grow: it is rewritten
whole for each note, which would take quadratic time for many locks (S39). So each further note gets a row of its own,
which is deleted with its key.

Notes that fit stay in the lease's row, where older releases read them. A downgrade therefore has nothing to move.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

from attrs import frozen

from coord.codec import decode_trusted, encode
from coord.mvcc.backend import Backend, Table
from coord.mvcc.leases.table import LeaseTable, LockNote
from coord.mvcc.slicing import SliceBudget, Steps


@frozen
class SpilledKinds:
    """Stores the metadata of lock keys that did not fit into their lease's row, in one backend row for each key.

    It keeps those rows in step with their copy in memory, `LeaseTable.spilled`.
    """

    backend: Backend
    leases: LeaseTable
    budget: SliceBudget

    def load(self) -> None:
        """Load the metadata of lock keys that is stored outside their leases' rows into `LeaseTable.spilled`."""
        for _, row in self.backend.rows(Table.KINDS):
            key, fence, permits, is_election = decode_trusted(row)
            self.leases.spilled[key] = LockNote(fence, permits, is_election=is_election)

    def keep(self, key: bytes, note: LockNote) -> None:
        """Store the note that says which kind of lock `key` queues for, in memory and in a row of its own."""
        self.leases.spilled[key] = note
        self.backend.put_row(Table.KINDS, _row_key(key), encode([key, note.fence, note.permits, note.is_election]))

    def drop(self, keys: Iterable[bytes]) -> Steps[None]:
        """Delete the lock metadata that is stored for `keys` outside their leases' rows. Other keys are skipped."""
        for key in keys:
            if self.leases.spilled.pop(key, None) is not None:
                self.backend.put_row(Table.KINDS, _row_key(key), None)
            if self.budget.should_yield(1 + (len(key) >> 10)):
                yield


def _row_key(key: bytes) -> bytes:
    # Hash the key, because LMDB keys are limited to 511 bytes. The create revision cannot serve as the row key, since
    # all keys of one transaction share it.
    return sha256(key).digest()
