"""Encodes and decodes the entries of the replicated log: `[format, kind, header, body]` (coord.cddl).

An entry of writes holds frames from one or more clients, as the very bytes that the clients sent. These are never
re-encoded, so the log, every follower, and the digest that recognizes a retried write all use the same bytes.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from attrs import define, evolve, frozen

from coord.codec import array_head, bytes_head, decode, encode, uint
from coord.errors import DecodeError
from coord.protocol.features import GIVEN_PEER_URLS, REGISTERED_KEYS
from coord.protocol.fields import from_items
from coord.protocol.ops import (
    ENTRY_FORMAT,
    NOOP_CHECK,
    NOOP_COUNT,
    NOOP_FLOOR,
    NOOP_ISSUED,
    NOOP_KEY,
    NOOP_VERSION,
    EntryKind,
)

_PREFIX: Final = {kind: b"\x84" + encode(ENTRY_FORMAT) + encode(int(kind)) for kind in EntryKind}
_FRAME_PREFIX: Final = b"\x85"
_NONE: Final = encode([])


Resolutions = Mapping[int, tuple[Any, ...]]
"""Decisions that the proposing member made about writes, keyed by each write's position in its frame.

They are stored in the entry, so that all members apply the same decision. Examples are a refusal, `(Resolved.REFUSED,
[code, text, details])`, and the id and TTL of a new lease, `(Resolved.LEASE, lease_id, ttl_s)`."""

NOTHING: Final[Resolutions] = {}
"""A shared empty mapping for the common batch of writes, about which the proposing member had nothing to decide, such
as a refusal or a new lease's id."""


@frozen
class Member:
    """A member of the cluster.

    `incarnation` is the random id of its data directory (S1). It is 0 until the member has joined, and until then the
    name and the client URLs can be unknown too. If a learner has `becomes_voter` set, the leader promotes it once it
    has caught up.
    """

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool = False
    incarnation: int = 0
    becomes_voter: bool = False
    given_urls: tuple[str, ...] = ()
    """The peer URLs as they were written in `member add` or `member update`, before normalization, if that is known.
    They are used only for display in member lists."""
    key: bytes = b""
    """The SHA-256 of the public key of the member's host, or empty if no key is registered (S52)."""

    def _to_wire(self) -> list[Any]:
        """Return the member as a list for encoding, in the format `member` of coord.cddl."""
        return [
            self.id,
            self.name,
            list(self.peer_urls),
            list(self.client_urls),
            self.is_learner,
            self.incarnation,
            self.becomes_voter,
            *([list(self.given_urls)] if self.given_urls or self.key else ()),
            *([self.key] if self.key else ()),
        ]

    @staticmethod
    def from_wire(wire: Sequence[Any]) -> Member:
        """Build a member from a decoded `member` of coord.cddl. The items after the URLs may be missing."""
        rest: list[Any] = [*wire[4:7], *map(tuple, wire[7:8]), *wire[8:9]]
        return Member(wire[0], wire[1], tuple(wire[2]), tuple(wire[3]), *rest)


@frozen
class Membership:
    """The members of the cluster. A log entry always replaces the whole membership (S15).

    `outgoing` holds the ids of the old voters during joint consensus (thesis §4.3). `removed` holds the ids of removed
    members, which are never used again (S1). A member that is in both `members` and `removed` is leaving, and votes
    only in the outgoing configuration.
    """

    members: tuple[Member, ...] = ()
    outgoing: frozenset[int] = frozenset()
    removed: frozenset[int] = frozenset()
    requires_keys: bool = False
    """If True, a certificate from the cluster's CA is accepted only if its public key is registered too (S52)."""

    def at_version(self, cluster_version: int) -> Membership:
        """Return the membership without the fields that the formats of `cluster_version` do not have yet."""
        if REGISTERED_KEYS.is_on(cluster_version):
            return self
        members = [evolve(member, key=b"") for member in self.members]
        if not GIVEN_PEER_URLS.is_on(cluster_version):
            members = [evolve(member, given_urls=()) for member in members]
        return evolve(self, members=tuple(members), requires_keys=False)

    def to_wire(self) -> list[Any]:
        """Return the membership as a list for encoding, in the format `members-body` of coord.cddl."""
        members = sorted(self.members, key=lambda member: member.id)
        more = [True] if self.requires_keys else []
        return [[member._to_wire() for member in members], sorted(self.outgoing), sorted(self.removed), *more]

    @staticmethod
    def from_wire(wire: Sequence[Any]) -> Membership:
        """Build a membership from a decoded `members-body` of coord.cddl."""
        return Membership(tuple(map(Member.from_wire, wire[0])), frozenset(wire[1]), frozenset(wire[2]), *wire[3:4])


@define
class WritesHeader:
    """The header of a log entry of writes, filled in by the member `origin`, which received them from clients.

    `number` is that member's serial number for the entry, and is unique even across its restarts (S14). `time_ms` is
    that member's Unix time, or 0 if an older release wrote the entry. The time dates the entry's revisions, and is used
    to find a point in time in a log archive.
    """

    origin: int
    number: int
    max_txn_ops: int
    time_ms: int = 0


class HashRequest(NamedTuple):
    """The content of a no-op entry by which the leader asks all members for hashes of their state.

    The fields identify the leader's process, to which the members send their hashes.
    """

    member: int
    incarnation: int
    boot: int


class Frame(NamedTuple):
    """The writes that a client sent in one frame, as they are stored in a log entry.

    Only `client`, `low` and `body` come from the client. `decoded` is the decoded `body`, or None if the body cannot be
    decoded, in which case all members refuse the whole frame (S15). `is_checked` is True if this member has already
    validated the writes, and recorded any refusals in `resolved`.
    """

    client: int
    low: int
    principal: str
    resolved: Resolutions
    body: bytes
    decoded: Any = None
    is_checked: bool = False


def initial_member_id(token: str, name: str, peer_urls: Sequence[str]) -> int:
    """Derive the id of an initial member from its flags, so that all nodes compute the same id (S1).

    The id is the first 8 bytes of the SHA-256 of the token, the name and the sorted peer URLs, each prefixed with its
    length.
    """
    digest = hashlib.sha256()
    for text in (token, name, *sorted(peer_urls)):
        encoded = text.encode()
        digest.update(len(encoded).to_bytes(4, "big") + encoded)
    return int.from_bytes(digest.digest()[:8], "big") or 1


def initial_members(token: str, initial_cluster: Sequence[tuple[str, Sequence[str]]]) -> tuple[Member, ...]:
    """Return the members that the flags name. None of them has joined, and their order does not matter."""
    members = [
        Member(initial_member_id(token, name, urls), name, tuple(sorted(urls)), ()) for name, urls in initial_cluster
    ]
    return tuple(sorted(members, key=lambda member: member.id))


def encode_entry(kind: EntryKind, header: Any, body: bytes) -> bytes:
    """Encode a log entry whose `body` is already encoded."""
    return b"".join((_PREFIX[kind], encode(header), bytes_head(len(body)), body))


def encode_writes(header: WritesHeader, frames: Sequence[Frame]) -> bytes:
    """Return the entry for clients' writes, in the order of `frames`."""
    parts = [
        _PREFIX[EntryKind.WRITES],
        encode([header.origin, header.number, [header.max_txn_ops, header.time_ms]]),
        array_head(len(frames)),
    ]
    for client, low, principal, resolved, body, *_ in frames:
        resolutions = encode([[position, *what] for position, what in resolved.items()]) if resolved else _NONE
        parts += (_FRAME_PREFIX, uint(client), uint(low), encode(principal), resolutions, bytes_head(len(body)), body)
    return b"".join(parts)


def encode_members(membership: Membership) -> bytes:
    """Return the entry that sets the members."""
    return encode_entry(EntryKind.MEMBERS, None, encode(membership.to_wire()))


def encode_cluster(cluster_id: int, max_client_records: int, members: Sequence[Member]) -> bytes:
    """Return the first entry of a new cluster (S1)."""
    body = [cluster_id, max_client_records, [member._to_wire() for member in members]]
    return encode_entry(EntryKind.CLUSTER, None, encode(body))


def encode_version(cluster_version: int, auth_revision: int = 0) -> bytes:
    """Encode the log entry that sets the cluster version.

    A nonzero `auth_revision` is for raising the version from one that does not support users. It resets any leftover
    authentication state, whose revision then starts over at that number.
    """
    more = [auth_revision] if auth_revision else []
    return encode_entry(EntryKind.NOOP, [NOOP_VERSION, cluster_version, *more], b"")


def encode_floor(revision: int, restored_ms: int = 0) -> bytes:
    """Encode the log entry that raises the store's revision to `revision`, unless it is that high already (S55).

    The entry also records `restored_ms` as the time of the restore, if the revision rises or the cluster has no such
    time yet.
    """
    more = [restored_ms] if restored_ms else []
    return encode_entry(EntryKind.NOOP, [NOOP_FLOOR, revision, *more], b"")


def encode_issued_tokens(issued: Sequence[Any]) -> bytes:
    """Encode the log entry that records issued login tokens, each as `[hash, expiry]`."""
    return encode_entry(EntryKind.NOOP, [NOOP_ISSUED, issued], b"")


def encode_token_key(term: int, removed_count: int, token_key: bytes) -> bytes:
    """Encode the log entry by which the leader of `term` sets the secret key for login tokens, if there is none.

    The entry is ignored if the term or the number of removed members has changed by the time it is applied. A member
    that was removed in between may have seen the key (S52).
    """
    return encode_entry(EntryKind.NOOP, [NOOP_KEY, term, removed_count, token_key], b"")


def encode_import_step(lease: int, number: int, time_ms: int) -> bytes:
    """Encode the log entry that applies part `number` of a bulk import, which is identified by its `lease`."""
    return encode_entry(EntryKind.IMPORT_STEP, [time_ms], encode([lease, number]))


def encode_count_step() -> bytes:
    """Encode the no-op entry that counts the next batch of existing keys towards a newly set quota.

    Because it is a no-op, it may safely follow an entry that lowers the cluster version.
    """
    return encode_entry(EntryKind.NOOP, [NOOP_COUNT], b"")


def encode_hash_request(request: HashRequest) -> bytes:
    """Encode the no-op entry that asks all members to hash their state."""
    return encode_entry(EntryKind.NOOP, [NOOP_CHECK, *request], b"")


def read_hash_request(header: Any) -> HashRequest | None:
    """Return the hash request in the header of a no-op, or None."""
    if type(header) is list and len(header) > len(HashRequest._fields) and header[0] == NOOP_CHECK:
        return from_items(HashRequest, *header[1:])
    return None


def decode_entry(data: bytes) -> tuple[int, Any, Any]:
    """Return `(kind, header, body)`. The body is an array of frames for writes, and otherwise a byte string.

    Raises `DecodeError` if the bytes are not an entry of this format. The node must then stop, because skipping an
    entry would make this member differ from the others.
    """
    # Do not limit the number of items. The size was checked when the client's frame arrived, and an entry that is in
    # the log must be applied.
    entry = decode(data, is_counted=False)
    if type(entry) is not list or len(entry) < 4 or type(entry[1]) is not int:
        raise DecodeError("the data is not a valid Raft log entry")
    if entry[0] != ENTRY_FORMAT:
        raise DecodeError(
            f"the log entry has format {entry[0]!r}, which is newer than this release supports: upgrade coord first"
        )
    if type(entry[3]) is not (list if entry[1] == EntryKind.WRITES else bytes):
        raise DecodeError("the data is not a valid Raft log entry")
    return entry[1], entry[2], entry[3]


def read_writes(header: Sequence[Any], body: Sequence[Any]) -> tuple[WritesHeader, list[Frame]]:
    """Return the header and the frames of an entry of writes from `decode_entry`."""
    origin, number, (max_txn_ops, *rest) = header
    frames = [
        Frame(client, low, principal, _read_resolved(resolved) if resolved else NOTHING, data, _read_body(data))
        for client, low, principal, resolved, data in body
    ]
    return WritesHeader(origin, number, max_txn_ops, *rest[:1]), frames


def proposed_at_ms(kind: int, header: Any) -> int | None:
    """Return the Unix time in milliseconds at which an entry was proposed, or 0 if an older release wrote it.

    Return None for the kinds of entries that carry no time, such as no-ops and membership changes. `header` comes from
    `read_writes` for an entry of writes, and otherwise from `decode_entry`.
    """
    if kind == EntryKind.WRITES:
        return int(header.time_ms)
    if kind in (EntryKind.EXPIRY, EntryKind.CHECKPOINT, EntryKind.IMPORT_STEP):
        return int(header[0]) if header else 0
    return None


def _read_resolved(wire: Sequence[Any]) -> Resolutions:
    return {item[0]: tuple(item[1:]) for item in wire}


def _read_body(body: bytes) -> Any:
    try:
        return decode(body, is_counted=False)
    except DecodeError:
        return None
