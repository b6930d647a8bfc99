"""Reads an etcd snapshot file, either as a coord snapshot (for a restore) or as its live keys (for an import)."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from attrs import define, evolve, field

from coord.codec import encode
from coord.errors import DamageError, DataDirError, DecodeError
from coord.etcd.encoding.protobuf import read
from coord.etcd.files.auth import permissions_of
from coord.etcd.files.bolt_reader import Bolt, Pair
from coord.etcd.files.key_values import read_key_value, read_row_key, record_of
from coord.limits import LEASE_TTL_S_MAX, USER_NAME_BYTES_MAX
from coord.mvcc.auth.rows import StoredAuth, User
from coord.mvcc.backend import Table
from coord.mvcc.revisions.restore import META_KEY, Meta, foreign_meta
from coord.protocol.access.invites import parse_record
from coord.protocol.access.passwords import is_hash
from coord.protocol.features import NEWEST
from coord.store.layout import RECORDS, seal_value, stored_records
from coord.store.snapshot.contents import Contents
from coord.store.snapshot.file import Read, SnapshotEncoder, no_pause

FINISHED: Final = b"finishedCompactRev"
CLUSTER_ID: Final = b"coordClusterId"
"""The key in etcd's `meta` bucket under which coord stores the id of the exporting cluster. etcd ignores it. S49:
members of that cluster must be able to recognize a cluster restored from this file as their successor."""
_GRANTED: Final = 1
"""The Raft index that is recorded as the grant index of every imported lease. It equals the index in
`EtcdView.applied`."""


@define
class Counts:
    """Counts of a snapshot's contents, to compare both sides of a migration.

    `changes` counts all versions of all keys.
    """

    changes: int = 0
    leases: int = 0
    users: int = 0
    roles: int = 0

    def __str__(self) -> str:
        return f"{self.changes} changes, {self.leases} leases, {self.users} users, {self.roles} roles"


@define
class EtcdView:
    """Presents an etcd snapshot as the tables of a coord store, for a restore.

    Members, alarms and the revision jump are left to the restore itself. `seed` is a random number, from which the
    cluster id is derived if the file has none.
    """

    bolt: Bolt
    seed: int
    applied: tuple[int, int] = (1, 1)
    counts: Counts = field(factory=Counts)
    """How many changes, leases, users and roles have been read from the file so far."""
    _buckets: dict[bytes, bytes] = field(init=False)
    _revision: int = 1

    def __attrs_post_init__(self) -> None:
        self._buckets = self.bolt.buckets()
        if b"key" not in self._buckets or b"meta" not in self._buckets:
            raise DataDirError(
                f"{self.bolt.name} is a bbolt database, but not an etcd snapshot: its bucket 'key' or 'meta' is missing"
            )

    def pairs(self, name: str) -> Iterator[Pair]:
        """Yield the rows of coord's table `name`, as `View.pairs` does.

        Read the records before the meta table, because the current revision is discovered while reading them.
        """
        if name == RECORDS:
            yield from self._records()
        elif name == Table.META:
            yield _sealed(META_KEY, foreign_meta(self._meta()))
        elif name == Table.LEASES:
            for lease, ttl_s in self.leases():
                self.counts.leases += 1
                yield _sealed(lease.to_bytes(8, "big"), encode([ttl_s, _GRANTED]))
        elif name == Table.AUTH:
            yield from (_sealed(key, row) for key, row in self.auth().rows())

    def sha256(self) -> bytes:
        """Return a hash of the data that a restore uses.

        Unlike the hash of the whole file, it is the same for all members that were restored from one snapshot.
        """
        digest = hashlib.sha256(dict(self._rows(b"meta")).get(FINISHED, b""))
        for bucket in (b"key", b"lease", b"auth", b"authUsers", b"authRoles"):
            for key, value in self._rows(bucket):
                digest.update(b"%s %d %d %s%s" % (bucket, len(key), len(value), key, value))
        return digest.digest()

    def last_revision(self) -> int:
        """Return the revision of the file, without decoding its records."""
        with self._decoding("keys"):
            for rows in filter(None, self.bolt.pairs(self._buckets[b"key"])):
                self._revision = read_row_key(rows[-1][0])[0]
        return self._meta().revision

    def _records(self) -> Iterator[Pair]:
        with self._decoding("keys"):
            for rows in self.bolt.pairs(self._buckets[b"key"]):
                # Skip the rows of etcd's `key` bucket that have an empty value. They change no key, and only raise the
                # revision. The `--bump-revision` option of `etcdutl snapshot restore` writes such a row.
                records = [record_of(row, value) for row, value in rows if value]
                self.counts.changes += len(records)
                yield from zip(*stored_records(records), strict=True)
                if rows:
                    self._revision = read_row_key(rows[-1][0])[0]

    def _meta(self) -> Meta:
        compacted = [value for key, value in self._rows(b"meta") if key == FINISHED]
        # The snapshot's revision is the higher of its last row's revision and its compacted revision. If the latest
        # revision was a delete, compaction may have removed its row.
        with self._decoding("facts"):
            revision = max([self._revision, *(read_row_key(value)[0] for value in compacted)])
        cluster_id = int.from_bytes(dict(self._rows(b"meta")).get(CLUSTER_ID, b"")[:8], "big") or self.seed >> 1
        # Start at the newest cluster version, because the restore creates a new cluster with no upgrade in progress.
        # With a lower version, the protection of lock keys (S56) would be off until the version is raised a day later.
        return Meta(revision, cluster_id, NEWEST)

    def leases(self) -> Iterator[tuple[int, int]]:
        """Yield the id and the TTL in seconds of each lease.

        Raises `DataDirError` if coord cannot represent a lease.
        """
        with self._decoding("leases"):
            for _, value in self._rows(b"lease"):
                lease, ttl_s, _ = read("Lease", value)
                if lease <= 0 or not 0 < ttl_s <= LEASE_TTL_S_MAX:
                    remedy = (
                        "in etcd, attach its keys to another lease, only then revoke it (revoking deletes the keys "
                        "that are still attached)"
                    )
                    raise self._refusal(
                        f"cannot import the lease {lease:x} with a TTL of {ttl_s} s, because its id or TTL is out of "
                        f"range: {remedy}"
                    )
                yield lease, ttl_s

    def auth(self) -> StoredAuth:
        """Return users and roles. Raises `DataDirError` for a name or a password hash that coord does not support."""
        facts = dict(self._rows(b"auth"))
        is_enabled = facts.get(b"authEnabled") == b"\1"
        revision = int.from_bytes(facts.get(b"authRevision", b"\1")[-8:], "big")
        auth = StoredAuth(is_enabled, revision)
        with self._decoding("users and roles"):
            for _, value in self._rows(b"authUsers"):
                name, password, roles, options = read("User", value)
                # Ignore the stored hash of a user with `no_password`. etcd stores a changed password for such a user,
                # but never accepts it for a login.
                hashed = "" if options and options[0] else password.decode("ascii", "replace")
                if hashed and not is_hash(hashed):
                    remedy = "change the password while etcd runs with --bcrypt-cost=10"
                    raise self._refusal(f"does not support the password hash of user {self._name(name)!r}: {remedy}")
                auth.users[self._name(name)] = User(revision, hashed, tuple(sorted(roles)))
            for _, value in self._rows(b"authRoles"):
                name, permissions = read("Role", value)
                auth.roles[self._name(name)] = permissions_of(permissions)
        # Do not count coord's internal records, such as join tokens, which a file exported by coord stores as users and
        # roles. A restore invalidates those tokens.
        self.counts.users = sum(parse_record(name) is None for name in auth.users)
        self.counts.roles = sum(parse_record(name) is None for name in auth.roles)
        return auth

    def _name(self, name: bytes) -> str:
        text = name.decode("utf-8", "surrogateescape")
        if not 0 < len(name) <= USER_NAME_BYTES_MAX or not text.isprintable():
            shown = text[:USER_NAME_BYTES_MAX]
            why = f"a name must be 1 to {USER_NAME_BYTES_MAX} bytes of printable text"
            remedy = "in etcd, recreate it under another name if it is in use, then delete it"
            raise self._refusal(f"cannot import the user or role {shown!r}, because {why}: {remedy}")
        return text

    def _refusal(self, why: str) -> DataDirError:
        return DataDirError(f"{self.bolt.name}: coord {why}, and save a new snapshot")

    @contextmanager
    def _decoding(self, what: str) -> Iterator[None]:
        try:
            yield
        except DecodeError as error:
            raise DamageError(f"{self.bolt.name} is damaged in its {what}, {error}; take the snapshot again") from error

    def _rows(self, bucket: bytes) -> Iterator[Pair]:
        if bucket in self._buckets:
            for rows in self.bolt.pairs(self._buckets[bucket]):
                yield from rows


def _sealed(key: bytes, value: bytes) -> Pair:
    return key, seal_value(key, value)


@define
class EtcdSnapshot:
    """Presents an etcd snapshot as a byte stream in coord's snapshot format. Call it with a length to read."""

    view: EtcdView
    _read: Read = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._read = joined(b"".join(buffers) for buffers in SnapshotEncoder(self.view, no_pause).chunks())

    def __call__(self, length: int) -> bytes:
        return self._read(length)

    def with_own_size(self, contents: Contents) -> Contents:
        """Return `contents` with the size and the hash that etcd's own tools print for this file."""
        bolt = self.view.bolt
        head = evolve(contents.head, size_bytes=bolt.size_bytes, sha256=bolt.short_hash().to_bytes(4, "big"))
        return evolve(contents, head=head)


def joined(chunks: Iterable[bytes]) -> Read:
    """Return a function `read(length)` that reads from the concatenation of `chunks`, as from a file."""
    following = iter(chunks)
    left = b""

    def take(length: int) -> bytes:
        nonlocal left
        parts: list[bytes] = [left]
        missing = length - len(left)
        while missing > 0 and (chunk := next(following, b"")):
            parts.append(chunk)
            missing -= len(chunk)
        data = b"".join(parts)
        left = data[length:]
        return data[:length]

    return take


def live_keys(bolt: Bolt) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield `(key, value, lease)` for each key that exists at the snapshot's last revision.

    Keys with a lease come last, because their leases could otherwise expire during a long import, while nobody renews
    them. The file is read up to three times. Between the passes, only the position of each key's last change is kept in
    memory.
    """
    bucket = bolt.buckets().get(b"key", b"")
    newest: dict[int, int] = {}
    place = 0
    try:
        for rows in bolt.pairs(bucket):
            for _, value in rows:
                # Index by the key's hash to save memory, because keys can be large. Collisions are assumed not to
                # occur.
                newest[hash(read_key_value(value)[0])] = place
                place += 1
        has_leased = False
        for is_leased in (False, True):
            if is_leased and not has_leased:
                break
            place = 0
            for rows in bolt.pairs(bucket):
                for _, value in rows:
                    key, _, version, lease, content = read_key_value(value)
                    # A version of 0 marks a tombstone, so that key no longer exists.
                    if version and newest[hash(key)] == place:
                        has_leased |= bool(lease)
                        if bool(lease) == is_leased:
                            yield key, content, lease
                    place += 1
    except DecodeError as error:
        raise DamageError(
            f"{bolt.name} is damaged in row {place} of its keys: {error}; take the snapshot again"
        ) from error
