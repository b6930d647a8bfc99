"""A hash of all that a store holds, to compare stores."""

from __future__ import annotations

import hashlib

from coord.mvcc.backend import Backend, Table
from coord.store.port import REVISION_MAX


def state_hash(backend: Backend) -> str:
    """Return the SHA-256 of all records and rows. It reads everything."""
    digest = hashlib.sha256()
    for revision, sub, record in backend.scan(0, REVISION_MAX):
        digest.update(b"%d.%d:%d:" % (revision, sub, len(record)) + record)
    for table in Table:
        for key, value in backend.rows(table):
            digest.update(b"%s:%d:%d:" % (table.value.encode(), len(key), len(value)) + key + value)
    return digest.hexdigest()
