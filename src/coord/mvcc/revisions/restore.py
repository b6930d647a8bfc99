"""The rows of a backup as a new cluster needs them. The records stay as they are."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.codec import decode_trusted, encode
from coord.limits import CLIENT_RECORDS_MAX
from coord.types import NEVER_COMPACTED

JUMP: Final = 10**9
"""What a restore adds to the index, and to the revision if that cannot follow the clock (S55).

The old cluster kept running after its backup. Its clients may have seen later revisions, and hold client ids and
fencing tokens from them. In the new cluster, none of these can come again (S17, S27, S38).
"""


@frozen
class Meta:
    """The fields of the row of the state machine."""

    revision: int
    cluster_id: int
    cluster_version: int
    compact_revision: int = NEVER_COMPACTED


def read_meta(row: bytes) -> Meta:
    """Return the fields of the row of the state machine."""
    _, _, revision, compact_revision, cluster_id, version, *_ = decode_trusted(row)
    return Meta(revision, cluster_id, version, compact_revision)


def foreign_meta(meta: Meta) -> bytes:
    """Return the row for data of another product, before its restore."""
    return encode([1, 1, meta.revision, meta.revision, meta.cluster_id, meta.cluster_version, CLIENT_RECORDS_MAX])


def restored_meta(row: bytes, cluster_id: int, revision: int, version_min: int = 0) -> bytes:
    """Return the row for the new cluster. With a `cluster_id` of 0, it has none yet.

    S27: it begins at `revision`, and all before it counts as compacted. The time of an earlier restore is left
    out, so that the new cluster takes its own.
    """
    index, term, _, _, _, version, maximum, *_ = decode_trusted(row)
    return encode([index + JUMP, term, revision, revision, cluster_id, max(version, version_min), maximum])


def restored_lease(row: bytes) -> bytes:
    """Return the row of a lease without its checkpoint. It has its full TTL again, because its owner needs time."""
    ttl_s, granted, *rest = decode_trusted(row)
    return encode([ttl_s, granted, 0, *rest[1:]] if rest[1:] else [ttl_s, granted])
