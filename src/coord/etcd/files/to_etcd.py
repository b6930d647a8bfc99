"""Writes the state of a cluster as a snapshot file of etcd."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final

from attrs import define, evolve, field

from coord.codec import decode_trusted
from coord.disk import File
from coord.etcd.encoding.protobuf import write
from coord.etcd.files.auth import notes_for_etcd, role_rows, user_rows
from coord.etcd.files.bolt_writer import BoltWriter
from coord.etcd.files.from_etcd import CLUSTER_ID, FINISHED, Counts
from coord.etcd.files.key_values import row_key, rows_of
from coord.mvcc.auth.rows import StoredAuth
from coord.mvcc.backend import Table
from coord.mvcc.revisions.restore import read_meta
from coord.store.engine import View
from coord.store.layout import CHECKSUM_BYTES, CONTENT, RECORDS, check_values
from coord.store.offline.unfinished_imports import UnfinishedImports
from coord.store.snapshot.contents import Contents, ContentsCollector
from coord.store.snapshot.file import Pause, Read, batches, no_pause, scan_snapshot
from coord.types import NEVER_COMPACTED

_BUCKETS: Final = b"alarm auth authRoles authUsers cluster key lease members members_removed meta".split()
"""The buckets that every snapshot must have, because etcd exits if one is missing. The membership buckets stay empty
here, and are filled by etcd's restore."""
_CHUNK_BYTES: Final = 1 << 20
_BATCH_BYTES: Final = 1 << 16
"""How much is converted at once. A batch that stays in the processor's cache is converted faster."""


@define
class _Rows:
    """Receives the table rows of a coord snapshot, and writes the equivalent rows into etcd's buckets."""

    writer: BoltWriter
    auth: StoredAuth = field(factory=StoredAuth)
    counts: Counts = field(factory=Counts)
    compact_revision: int = NEVER_COMPACTED
    cluster_id: int = 0
    is_within_import: bool = False
    _imports: UnfinishedImports = field(factory=UnfinishedImports)

    def put(self, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        rows = [value[CHECKSUM_BYTES:] for value in values]
        if name == RECORDS:
            self.counts.changes += len(rows)
            self.writer.bucket(b"key").extend(rows_of(keys, rows))
        elif name == Table.LEASES:
            self.counts.leases += len(rows)
            for key, row in zip(keys, rows, strict=True):
                ttl_s, *_ = decode_trusted(row)
                self.writer.bucket(b"lease").add(key, write("Lease", [int.from_bytes(key, "big"), ttl_s, 0]))
        elif name == Table.AUTH:
            self.auth.load(zip(keys, rows, strict=True))
        elif name == Table.IMPORTS:
            self.is_within_import |= bool(list(self._imports.kept(zip(keys, values, strict=True))))
        elif name == Table.META:
            meta = read_meta(rows[0])
            self.compact_revision = meta.compact_revision
            self.cluster_id = meta.cluster_id

    def finish(self, rest: Pause) -> None:
        """Write the auth and meta buckets, finish the bbolt file, and append the SHA-256 of its content."""
        bucket = self.writer.bucket
        auth = self.auth
        roles = list(role_rows(auth))
        self.counts.users = len(auth.users)
        self.counts.roles = len(roles)
        for name in _BUCKETS:
            bucket(name)
        bucket(b"auth").add(b"authEnabled", b"\1" if auth.is_enabled else b"\0")
        bucket(b"auth").add(b"authRevision", auth.revision.to_bytes(8, "big"))
        bucket(b"authUsers").extend(user_rows(auth))
        bucket(b"authRoles").extend(roles)
        bucket(b"meta").add(b"consistent_index", bytes(8))
        bucket(b"meta").add(CLUSTER_ID, self.cluster_id.to_bytes(8, "big"))
        if self.compact_revision > 0:
            compacted = row_key(self.compact_revision, 0)
            bucket(b"meta").add(FINISHED, compacted)
            bucket(b"meta").add(b"scheduledCompactRev", compacted)

        file = self.writer.file
        digest = hashlib.sha256()
        size = self.writer.finish()
        for offset in range(0, size, _CHUNK_BYTES):
            digest.update(file.read(offset, _CHUNK_BYTES))
            rest()
        file.write_synced(size, [digest.digest()])


def write_view(view: View, file: File, rest: Pause = no_pause) -> None:
    """Write a view of the store into a new file that `etcdctl snapshot restore` accepts. Implements `Translate`."""
    rows = _Rows(BoltWriter(file))
    for name in CONTENT:
        for keys, values in batches(view.pairs(name), _BATCH_BYTES):
            check_values(name, keys, values)
            rows.put(name, keys, values)
            rest()
    rows.finish(rest)


def write_etcd(read: Read, name: str, file: File) -> tuple[Contents, Counts]:
    """Convert a coord snapshot into a new file that `etcdctl snapshot restore` accepts.

    Raises the same errors as `scan_snapshot`.
    """
    rows = _Rows(BoltWriter(file))
    counter = ContentsCollector(name, rows)
    contents = counter.result(scan_snapshot(read, name, counter))
    rows.finish(no_pause)
    notes = list(notes_for_etcd(rows.auth))
    if rows.is_within_import:
        notes.append(
            "An import was in progress, so the exported file contains only a part of its keys. Export again after the "
            "import has finished."
        )
    return evolve(contents, notes=notes), rows.counts
