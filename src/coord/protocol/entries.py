"""Entries of the replicated log: `[format, kind, header, body]` (coord.cddl).

An entry of writes holds frames of one or more clients, with the bytes that the clients sent. They are never encoded
again. So the log, every follower and the digest of a retry use the same bytes.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from attrs import define, evolve, frozen

from coord.codec import array_head, bytes_head, decode, encode, uint
from coord.errors import DecodeError
from coord.protocol.features import GIVEN_PEER_URLS, REGISTERED_KEYS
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
"""What the proposer resolved, by the position of a write in its frame: `(Resolved.REFUSED, [code, text, details])` or
`(Resolved.LEASE, lease_id, ttl_s)`."""

NOTHING: Final[Resolutions] = {}
"""Most frames need no resolution."""


@frozen
class Member:
    """A member of the cluster.

    `incarnation` identifies its data directory (S1). It is 0 until the member has joined. Until then, its name and
    client URLs can be unknown too. The leader promotes a learner with `becomes_voter` when it has caught up.
    """

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool = False
    incarnation: int = 0
    becomes_voter: bool = False
    given_urls: tuple[str, ...] = ()
    """`peer_urls` as `member add` or `member update` gave them, if that is known. Only lists of members use them."""
    key: bytes = b""
    """The SHA-256 of its host's public key, if that is registered (S52)."""

    def to_wire(self) -> list[Any]:
        """Return coord.cddl's `member`."""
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
        """Read coord.cddl's `member`. The items after the URLs may be missing."""
        rest: list[Any] = [*wire[4:7], *map(tuple, wire[7:8]), *wire[8:9]]
        return Member(wire[0], wire[1], tuple(wire[2]), tuple(wire[3]), *rest)


@frozen
class Membership:
    """Who belongs to the cluster. It changes only as a whole (S15).

    `outgoing` holds the old voters while two configurations are joint (thesis §4.3). `removed` holds ids that are never
    used again (S1). A member with such an id is leaving, and votes only among the outgoing.
    """

    members: tuple[Member, ...] = ()
    outgoing: frozenset[int] = frozenset()
    removed: frozenset[int] = frozenset()
    requires_keys: bool = False
    """S52: a certificate counts only if its key is registered."""

    def at_version(self, cluster_version: int) -> Membership:
        """Return the membership without what this cluster version does not keep."""
        if REGISTERED_KEYS.is_on(cluster_version):
            return self
        members = [evolve(member, key=b"") for member in self.members]
        if not GIVEN_PEER_URLS.is_on(cluster_version):
            members = [evolve(member, given_urls=()) for member in members]
        return evolve(self, members=tuple(members), requires_keys=False)

    def to_wire(self) -> list[Any]:
        """Return coord.cddl's `members-body`."""
        members = sorted(self.members, key=lambda member: member.id)
        more = [True] if self.requires_keys else []
        return [[member.to_wire() for member in members], sorted(self.outgoing), sorted(self.removed), *more]

    @staticmethod
    def from_wire(wire: Sequence[Any]) -> Membership:
        """Read coord.cddl's `members-body`."""
        return Membership(tuple(map(Member.from_wire, wire[0])), frozenset(wire[1]), frozenset(wire[2]), *wire[3:4])


@define
class WritesHeader:
    """The header of an entry of writes, from the member that took them.

    `number` is the member's number for the entry, unique over all its boots (S14). `time_ms` is the member's Unix time,
    or 0 if an older release wrote the entry. It dates the entry's revisions, and finds a point in time in an
    archive.
    """

    origin: int
    number: int
    max_txn_ops: int
    time_ms: int = 0


class HashRequest(NamedTuple):
    """A no-op by which a leader asks all members for hashes of their state. It names the leader's process."""

    member: int
    incarnation: int
    boot: int


class Frame(NamedTuple):
    """A client's writes from one frame. Only `client`, `low` and `body` come from the client.

    `decoded` is the decoded `body`, or None if it cannot be read. Then all members refuse the whole frame (S15).
    `is_checked` is True if this member has checked the writes, and resolved the refusals.
    """

    client: int
    low: int
    principal: str
    resolved: Resolutions
    body: bytes
    decoded: Any = None
    is_checked: bool = False


def initial_member_id(token: str, name: str, peer_urls: Sequence[str]) -> int:
    """Return the id of a member from its flags. Equal flags give the same id on all nodes (S1).

    It is the first 8 bytes of the SHA-256 of token, name and sorted peer URLs, each with its length before it.
    """
    digest = hashlib.sha256()
    for text in (token, name, *sorted(peer_urls)):
        encoded = text.encode()
        digest.update(len(encoded).to_bytes(4, "big") + encoded)
    return int.from_bytes(digest.digest()[:8], "big") or 1


def encode_entry(kind: EntryKind, header: Any, body: bytes) -> bytes:
    """Return an entry with an encoded `body`."""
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
    body = [cluster_id, max_client_records, [member.to_wire() for member in members]]
    return encode_entry(EntryKind.CLUSTER, None, encode(body))


def encode_version(cluster_version: int, auth_revision: int = 0) -> bytes:
    """Return the entry that sets the cluster version. With `auth_revision`, authentication starts over from that."""
    more = [auth_revision] if auth_revision else []
    return encode_entry(EntryKind.NOOP, [NOOP_VERSION, cluster_version, *more], b"")


def encode_floor(revision: int, restored_ms: int = 0) -> bytes:
    """Return the entry that raises the revision to this one, unless it is there already (S55).

    It also stores the time of the restore, if the revision rises or the cluster has no such time.
    """
    more = [restored_ms] if restored_ms else []
    return encode_entry(EntryKind.NOOP, [NOOP_FLOOR, revision, *more], b"")


def encode_issued_tokens(issued: Sequence[Any]) -> bytes:
    """Return the entry that records tokens of logins, each as `[hash, expiry]`."""
    return encode_entry(EntryKind.NOOP, [NOOP_ISSUED, issued], b"")


def encode_token_key(term: int, removed_count: int, token_key: bytes) -> bytes:
    """Return the entry by which the leader of a term sets a missing key for tokens."""
    return encode_entry(EntryKind.NOOP, [NOOP_KEY, term, removed_count, token_key], b"")


def encode_import_step(lease: int, number: int, time_ms: int) -> bytes:
    """Return the entry that applies a part of a committed import."""
    return encode_entry(EntryKind.IMPORT_STEP, [time_ms], encode([lease, number]))


def encode_count_step() -> bytes:
    """Return the no-op that counts the next keys of a new quota. It may follow the entry that lowers the version."""
    return encode_entry(EntryKind.NOOP, [NOOP_COUNT], b"")


def encode_hash_request(request: HashRequest) -> bytes:
    """Return the no-op that starts a hash check. Releases without hash checks ignore it."""
    return encode_entry(EntryKind.NOOP, [NOOP_CHECK, *request], b"")


def read_hash_request(header: Any) -> HashRequest | None:
    """Return the hash request in the header of a no-op, or None."""
    return HashRequest(*header[1:4]) if type(header) is list and len(header) >= 4 and header[0] == NOOP_CHECK else None


def decode_entry(data: bytes) -> tuple[int, Any, Any]:
    """Return `(kind, header, body)`. The body is an array of frames for writes, and otherwise a byte string.

    Raises `DecodeError` if the bytes are not an entry of this format. The node must then stop, because skipping an
    entry would make this member differ from the others.
    """
    # The size was checked when the frame came in. What is in the log must be applied.
    entry = decode(data, is_counted=False)
    if type(entry) is not list or len(entry) < 4 or type(entry[1]) is not int:
        raise DecodeError("not an entry of the replicated log")
    if entry[0] != ENTRY_FORMAT:
        raise DecodeError(f"entry format {entry[0]!r} is newer than this release knows: upgrade first")
    if type(entry[3]) is not (list if entry[1] == EntryKind.WRITES else bytes):
        raise DecodeError("not an entry of the replicated log")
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
    """Return the Unix time at which an entry was proposed, or 0 if an older release wrote it.

    `header` is that of `decode_entry`, for writes that of `read_writes`. None is for entries that change no key.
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
