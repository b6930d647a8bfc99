"""The responses to the calls of a client.

Every response has a `header`, with the member that answered and the revision of the store. The short methods
`put`, `get` and `delete` return only the value that is usually needed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from attrs import field, frozen

from coord.errors import not_current
from coord.protocol.entries import Member
from coord.types import AlarmType, Event, EventType, Holder, KeyValue, LeaseId, PermissionType, Revision


@frozen
class Header:
    """The member that answered, and the revision of the store after the request."""

    cluster_id: int
    member_id: int
    revision: Revision
    raft_term: int


@frozen
class PutResponse:
    """The answer to a put; `prev_kv` is the previous pair, if it was asked for and there was one."""

    header: Header
    prev_kv: KeyValue | None


@frozen
class DeleteResponse:
    """The answer to a delete: the number of deleted keys, and the deleted pairs if they were asked for."""

    header: Header
    deleted: int
    prev_kvs: list[KeyValue]


@frozen
class RangeResponse:
    """The pairs of a read. `count` is the number of keys in the interval, without limit and filters.

    `more` is True if the limit left keys out.
    """

    header: Header
    kvs: list[KeyValue]
    more: bool
    count: int


@frozen
class TxnResponse:
    """The answer to a transaction: `succeeded` is True if `then` ran, and False if `orelse` ran.

    `responses` has one response for each operation of that branch.
    """

    header: Header
    succeeded: bool
    responses: list[PutResponse | DeleteResponse | RangeResponse | TxnResponse]


@frozen
class CompactResponse:
    """The answer to a compaction: older revisions can no longer be read."""

    header: Header


@frozen
class LeaseGrantResponse:
    """A new lease; `ttl_s` may be longer than requested."""

    header: Header
    id: LeaseId
    ttl_s: int


@frozen
class LeaseRevokeResponse:
    """The lease and its keys are gone."""

    header: Header


@frozen
class LeaseKeepAliveResponse:
    """The answer to a renewal: the lease lives for another `ttl_s` seconds."""

    header: Header
    id: LeaseId
    ttl_s: int


@frozen
class LeaseTimeToLiveResponse:
    """The state of a lease: `ttl_s` is the remaining time, or -1 if there is no such lease.

    `keys` are the attached keys, if they were asked for. `holder` is None if it is unknown, or if the user may read
    none of the keys.
    """

    header: Header
    id: LeaseId
    ttl_s: int
    granted_ttl_s: int
    keys: list[bytes]
    holder: Holder | None = field(default=None, eq=False)


@frozen
class SnapshotResponse:
    """A chunk of a backup. It is empty if the node has not made it yet: ask again.

    `size` is that of the whole file. It is 0 at first, then an estimate, and exact with the last chunk.
    """

    header: Header
    id: int
    size: int
    piece: bytes


@frozen
class LeaseLeasesResponse:
    """The ids of all leases."""

    header: Header
    leases: list[LeaseId]


@frozen
class StatusResponse:
    """The state of one member; sizes are in bytes.

    The first release does not send the fields from `cluster_version` on.
    """

    header: Header
    version: str
    db_size: int
    db_size_in_use: int
    db_size_quota: int
    leader_id: int
    raft_index: int
    raft_term: int
    raft_applied_index: int
    errors: list[str]
    is_learner: bool
    cluster_version: int = 1
    """The version of the formats that the members write."""
    known_version: int = 1
    """The newest cluster version that this member's release knows."""
    needed_version: int = 1
    """The cluster version that a release must know to start on this member's data directory."""
    rises_in_s: int = -1
    """Seconds until the leader raises the cluster version; below 0 if it will not, or if this member does not lead."""
    backup_age_s: int = -1
    """Age in seconds of the last backup that this member made by schedule; -1 if there is none."""
    plain_links: int = -1
    """How many clients and members are connected to this member without TLS; -1 if it does not report that."""


@frozen
class ClusterVersionResponse:
    """The new cluster version."""

    header: Header
    version: int


@frozen
class MemberListResponse:
    """The members of the cluster."""

    header: Header
    members: list[Member]


@frozen
class MemberAddResponse:
    """`member` is the new member, which is always a learner at first; `members` are all members."""

    header: Header
    member: Member
    members: list[Member]


@frozen
class MemberRemoveResponse:
    """`members` are the remaining members."""

    header: Header
    members: list[Member]


@frozen
class MemberUpdateResponse:
    """`members` are all members."""

    header: Header
    members: list[Member]


@frozen
class MemberPromoteResponse:
    """`members` are all members."""

    header: Header
    members: list[Member]


@frozen
class MoveLeaderResponse:
    """`leader_id` is the new leader."""

    header: Header
    leader_id: int


@frozen
class HashKVResponse:
    """A hash of the history from `compact_revision` to `hash_revision`. It is the same on all members."""

    header: Header
    hash: int
    compact_revision: int
    hash_revision: int


@frozen
class Alarm:
    """An alarm that a member raised; it applies to the whole cluster."""

    member_id: int
    alarm: AlarmType


@frozen
class AlarmResponse:
    """The alarms that are active, or that were disarmed."""

    header: Header
    alarms: list[Alarm]


@frozen
class AuthResponse:
    """The change of users or roles is in force."""

    header: Header


@frozen
class AuthStatusResponse:
    """`enabled` is True if authentication is enabled. `revision` rises with each change of users and roles."""

    header: Header
    enabled: bool
    revision: int


@frozen
class ConnectedClient:
    """The connections of a program from one address. With 0 `connections`, the last one ended `left_s` seconds ago."""

    user: str
    """Empty if it named none."""
    address: str
    program: str
    """The `name` that it gave to `connect`; `gRPC` or `JSON` for etcd's clients."""
    connections: int
    left_s: int
    is_known: bool
    """True if there is such a user."""
    is_password_old: bool
    """It logged in with a password that `keep_old` has kept."""


@frozen
class ClientListResponse:
    """The clients of one member. `has_old_password` says whether the user that was asked for has one."""

    header: Header
    has_old_password: bool
    clients: list[ConnectedClient]


@frozen
class NamesResponse:
    """The names of users or roles, in order."""

    header: Header
    names: list[str]


@frozen
class Permission:
    """What a role may do with a key, or with an interval if `range_end` is not empty."""

    type: PermissionType
    key: bytes
    range_end: bytes


@frozen
class RoleResponse:
    """The permissions of a role, in the order of the keys. `root` needs none."""

    header: Header
    permissions: list[Permission]


@frozen
class Health:
    """The result of a health check. `error` says why the endpoint is not healthy.

    `took_s` is how long the check took. `cluster_id` is 0 if the endpoint did not say it.
    """

    endpoint: str
    is_healthy: bool
    took_s: float
    error: str
    cluster_id: int = 0


@frozen
class Batch:
    """All changes of one revision that a watch asked for.

    A batch without events says that the watch has everything up to its revision.
    """

    revision: Revision
    events: Sequence[Event]


_make_pair = KeyValue._make
_PAIR_ITEMS: Final = len(KeyValue._fields)
"""A newer node may send more items."""
_PAIR_LENGTHS: Final = {_PAIR_ITEMS}
_new_pair: Callable[[Sequence[Any]], KeyValue] = partial(tuple.__new__, KeyValue)


def key_value(wire: Sequence[Any]) -> KeyValue:
    """Decode coord.cddl's `key-value`."""
    return _make_pair(wire[:_PAIR_ITEMS])


def event(wire: Sequence[Any]) -> Event:
    """Decode coord.cddl's `event`."""
    prev = wire[2]
    return Event(EventType(wire[0]), key_value(wire[1]), None if prev is None else key_value(prev))


def batch(wire: Sequence[Any]) -> tuple[Batch, bool]:
    """Decode coord.cddl's `events` notification; also return whether more events of the same revision follow."""
    return Batch(wire[2], [event(item) for item in wire[3]]), len(wire) > 4 and wire[4]


def key_values(wire: Sequence[Sequence[Any]]) -> list[KeyValue]:
    """Decode a list of pairs."""
    if set(map(len, wire)) == _PAIR_LENGTHS:
        # The same as `_make`, without a Python call for each of ten thousand pairs.
        return list(map(_new_pair, wire))
    return [_make_pair(item[:_PAIR_ITEMS]) for item in wire]


def why_not_current(status: StatusResponse) -> str:
    """Return why a member does not keep up, or "". With a hung disk, it may still answer reads for a while (S43)."""
    return next((text for text in status.errors if text.startswith(not_current("").text)), "")


def describe_alarms(found: Sequence[Alarm]) -> str:
    """Return the alarms as text; empty if there are none."""
    return ", ".join(f"alarm {alarm.alarm.name} of member {alarm.member_id:x}" for alarm in found)


def alarms(wire: Sequence[Sequence[Any]]) -> list[Alarm]:
    """Decode a list of alarms."""
    return [Alarm(item[0], AlarmType(item[1])) for item in wire]
