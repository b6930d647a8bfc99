"""Rewrites the metadata and lease rows of a backup for the restored cluster. Key-value records are unchanged."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.codec import decode_trusted, encode
from coord.limits import CLIENT_RECORDS_MAX
from coord.types import NEVER_COMPACTED

META_KEY: Final = b"machine"
"""The key of the meta row, which holds the applied index, the revision and other counters. In stores from older
releases, the row may lack its last fields."""
JUMP: Final = 10**9
"""What a restore adds to the log index, and also to the revision if that cannot be derived from the clock (S55).

The old cluster kept running after its backup. Its clients may have seen later revisions, and may hold client ids and
fencing tokens from that time. The jump ensures that the new cluster never reuses them (S17, S27, S38)."""


@frozen
class Meta:
    """The fields of the state machine's meta row that backups and restores need."""

    revision: int
    cluster_id: int
    cluster_version: int
    compact_revision: int = NEVER_COMPACTED


def read_meta(row: bytes) -> Meta:
    """Decode the state machine's stored meta row."""
    _, _, revision, compact_revision, cluster_id, version, *_ = decode_trusted(row)
    return Meta(revision, cluster_id, version, compact_revision)


def foreign_meta(meta: Meta) -> bytes:
    """Build a meta row for data converted from another product, such as etcd, so that it can be restored."""
    return encode([1, 1, meta.revision, meta.revision, meta.cluster_id, meta.cluster_version, CLIENT_RECORDS_MAX])


def restored_meta(row: bytes, cluster_id: int, revision: int, version_min: int = 0) -> bytes:
    """Return the meta row for a restored cluster. A `cluster_id` of 0 means that it has no id yet.

    S27: the cluster starts at `revision`, and everything before that counts as compacted. The time of an earlier
    restore is dropped, so that the new cluster records its own.
    """
    index, term, _, _, _, version, maximum, *_ = decode_trusted(row)
    return encode([index + JUMP, term, revision, revision, cluster_id, max(version, version_min), maximum])


def restored_lease(row: bytes) -> bytes:
    """Return a lease's row without its checkpoint, so that its owner has the full TTL to reconnect."""
    ttl_s, granted, *rest = decode_trusted(row)
    return encode([ttl_s, granted, 0, *rest[1:]] if rest[1:] else [ttl_s, granted])
