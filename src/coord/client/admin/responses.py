"""The responses to calls that inspect or administer a cluster. Import them from `client/responses.py`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import field, frozen

from coord.client.header import Header
from coord.errors import Kind, not_current
from coord.protocol.entries import Member
from coord.types import AlarmType, Holder, LeaseId, PermissionType


@frozen
class CompactResponse:
    """The answer to a compaction: older revisions can no longer be read."""

    header: Header


@frozen
class LeaseTimeToLiveResponse:
    """The state of a lease: `ttl_s` is the remaining time, or -1 if there is no such lease.

    `keys` are the attached keys, if they were asked for. `holder` is None if it is unknown, or if the lease belongs to
    another user and the caller may read none of its keys.
    """

    header: Header
    id: LeaseId
    ttl_s: int
    granted_ttl_s: int
    keys: list[bytes]
    holder: Holder | None = field(default=None, eq=False)

    def __bool__(self) -> bool:
        return self.ttl_s >= 0


@frozen
class SnapshotResponse:
    """A chunk of a backup. If `piece` is empty, the node has not produced the chunk yet: ask again.

    `size` is the size of the whole file. It is 0 at first, then an estimate, and exact with the last chunk.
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

    def __bool__(self) -> bool:
        return bool(self.leases)


@frozen
class StatusResponse:
    """The state of one member; sizes are in bytes."""

    # `coord upgrade status` also reads nodes of older releases, which do not send the fields that have a default.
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
    state: str = ""
    """The member's state, such as `serving` or `joining`; empty if it does not report that."""


@frozen
class ClusterVersionResponse:
    """The new cluster version."""

    header: Header
    version: int


@frozen
class MemberAddResponse:
    """The answer to adding a member. `member` is the new one, always a learner at first; `members` lists all."""

    header: Header
    member: Member
    members: list[Member]


@frozen
class MemberRemoveResponse:
    """The answer to removing members. `members` lists the remaining ones."""

    header: Header
    members: list[Member]


@frozen
class MemberUpdateResponse:
    """The answer to changing a member's peer URLs. `members` lists all members."""

    header: Header
    members: list[Member]


@frozen
class MemberPromoteResponse:
    """The answer to promoting a learner. `members` lists all members."""

    header: Header
    members: list[Member]


@frozen
class MoveLeaderResponse:
    """The answer to a leadership transfer. `leader_id` is the new leader."""

    header: Header
    leader_id: int


@frozen
class HashKVResponse:
    """A hash of the history from `compact_revision` to `hash_revision`. Members with equal data give the same one."""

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

    def __bool__(self) -> bool:
        return bool(self.alarms)


@frozen
class AuthResponse:
    """Confirms that a change to users, roles or authentication has taken effect."""

    header: Header


@frozen
class AuthStatusResponse:
    """`enabled` is True if authentication is enabled. `revision` rises with each change of users and roles."""

    header: Header
    enabled: bool
    revision: int

    def __bool__(self) -> bool:
        return self.enabled


@frozen
class ConnectedClient:
    """The connections of one program from one address.

    If `connections` is 0, the program has disconnected, and its last connection ended `left_s` seconds ago.
    """

    user: str
    """The user name that the client presented; empty if it presented none."""
    address: str
    program: str
    """The client's name as given to `connect`, or just `program` from the default name `program[pid]@host`. For etcd's
    clients, it is `gRPC` or `JSON`."""
    connections: int
    left_s: int
    is_known: bool
    """True if `user` is the name of a user that exists in the cluster."""
    is_password_old: bool
    """True if the client logged in with the user's previous password, which `keep_old` has kept valid."""


@frozen
class ClientListResponse:
    """The clients of one member.

    `has_old_password` says whether the requested user still has a previous password that `keep_old` keeps valid.
    """

    header: Header
    has_old_password: bool
    clients: list[ConnectedClient]

    def __bool__(self) -> bool:
        return bool(self.clients)


@frozen
class NamesResponse:
    """The names of users or roles, in order."""

    header: Header
    names: list[str]

    def __bool__(self) -> bool:
        return bool(self.names)


@frozen
class Permission:
    """What a role may do with a key, or with an interval if `range_end` is not empty."""

    type: PermissionType
    key: bytes
    range_end: bytes


@frozen
class RoleResponse:
    """The permissions of a role, sorted by key. The role `root` needs none, because it may do everything."""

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

    def __bool__(self) -> bool:
        return self.is_healthy


def why_not_current(status: StatusResponse) -> str:
    """Return the error in a member's status which says that it lags behind the cluster, or "" if there is none.

    A successful read does not rule that out: a member with a hung disk may still answer reads for a while (S43).
    """
    return next((text for text in status.errors if text.startswith(not_current("").text)), "")


def why_unhealthy(status: StatusResponse) -> str:
    """Return why a member that answers reads is not healthy, or ""."""
    return why_not_current(status) or next((text for text in status.errors if text.startswith(Kind.SPLIT_BRAIN)), "")


def describe_alarms(found: Sequence[Alarm]) -> str:
    """Return the alarms as text; empty if there are none."""
    return ", ".join(f"alarm {alarm.alarm.name} of member {alarm.member_id:x}" for alarm in found)


def alarms(wire: Sequence[Sequence[Any]]) -> list[Alarm]:
    """Decode a list of alarms."""
    return [Alarm(member, AlarmType(alarm)) for member, alarm, *_ in wire]
