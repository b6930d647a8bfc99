"""The types that coord's calls take and return, for annotations: `from coord.api_types import TxnResponse`.

These are the public types that neither `coord` nor `coord.errors` has. They are kept out of `coord`, because
`from coord import *` would otherwise hide a program's own names, such as `Member` or `Key`.
"""

from __future__ import annotations

from coord.client.admin.authors import Author
from coord.client.admin.events import EventsResponse
from coord.client.admin.history import DiffResponse, HistoryResponse, KeyChange, KeyVersion, RevisionAtResponse
from coord.client.admin.incidents import Evidence, Incident, IncidentsResponse
from coord.client.admin.listings import ConnectionsResponse, DiskUsageResponse, KeyListResponse, ListedKey, Usage
from coord.client.admin.locks import (
    InstanceStatus,
    LeaseStatus,
    LockRequest,
    LocksResponse,
    LockStatus,
    ServicesResponse,
    ServiceStatus,
)
from coord.client.admin.overview import MemberOverview, OverviewResponse, Series
from coord.client.admin.quotas import Quota, QuotaListResponse
from coord.client.admin.responses import (
    Alarm,
    AlarmResponse,
    AuthResponse,
    AuthStatusResponse,
    ClientListResponse,
    ClusterVersionResponse,
    CompactResponse,
    ConnectedClient,
    HashKVResponse,
    Health,
    LeaseLeasesResponse,
    LeaseTimeToLiveResponse,
    MemberAddResponse,
    MemberPromoteResponse,
    MemberRemoveResponse,
    MemberUpdateResponse,
    MoveLeaderResponse,
    NamesResponse,
    Permission,
    RoleResponse,
    SnapshotResponse,
    StatusResponse,
)
from coord.client.admin.user_limits import CloseClientsResponse, LimitUseResponse, UserLeasesResponse
from coord.client.clock import Clock
from coord.client.core.counters import Counters
from coord.client.fence import Fence
from coord.client.header import Header
from coord.client.pages import Pages
from coord.client.recipes.discovery import Policy
from coord.client.recipes.lock.decorator import CurrentLock
from coord.client.recipes.lock.lock import AcquirableLock, BlockingOwnership, LockContext, Ownership
from coord.client.recipes.registration.checks import CheckFunction
from coord.client.requests import Pairs, RangeOptions
from coord.client.responses import (
    Batch,
    DeleteResponse,
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseRevokeResponse,
    MemberListResponse,
    PutResponse,
    TxnResponse,
)
from coord.client.sync.watch import BlockingWatch
from coord.client.txn import Compare, Key, Operation, Subject
from coord.protocol.access.user_limits import LimitUse
from coord.protocol.connections import Connection
from coord.protocol.entries import Member
from coord.protocol.ops import Op
from coord.types import (
    AlarmType,
    CompareResult,
    CompareTarget,
    Deletion,
    Holder,
    LeaseId,
    PermissionType,
    Revision,
    UsageKind,
)

__all__ = [
    "AcquirableLock",
    "Alarm",
    "AlarmResponse",
    "AlarmType",
    "AuthResponse",
    "AuthStatusResponse",
    "Author",
    "Batch",
    "BlockingOwnership",
    "BlockingWatch",
    "CheckFunction",
    "ClientListResponse",
    "Clock",
    "CloseClientsResponse",
    "ClusterVersionResponse",
    "CompactResponse",
    "Compare",
    "CompareResult",
    "CompareTarget",
    "ConnectedClient",
    "Connection",
    "ConnectionsResponse",
    "Counters",
    "CurrentLock",
    "DeleteResponse",
    "Deletion",
    "DiffResponse",
    "DiskUsageResponse",
    "EventsResponse",
    "Evidence",
    "Fence",
    "HashKVResponse",
    "Header",
    "Health",
    "HistoryResponse",
    "Holder",
    "Incident",
    "IncidentsResponse",
    "InstanceStatus",
    "Key",
    "KeyChange",
    "KeyListResponse",
    "KeyVersion",
    "LeaseGrantResponse",
    "LeaseId",
    "LeaseKeepAliveResponse",
    "LeaseLeasesResponse",
    "LeaseRevokeResponse",
    "LeaseStatus",
    "LeaseTimeToLiveResponse",
    "LimitUse",
    "LimitUseResponse",
    "ListedKey",
    "LockContext",
    "LockRequest",
    "LockStatus",
    "LocksResponse",
    "Member",
    "MemberAddResponse",
    "MemberListResponse",
    "MemberOverview",
    "MemberPromoteResponse",
    "MemberRemoveResponse",
    "MemberUpdateResponse",
    "MoveLeaderResponse",
    "NamesResponse",
    "Op",
    "Operation",
    "OverviewResponse",
    "Ownership",
    "Pages",
    "Pairs",
    "Permission",
    "PermissionType",
    "Policy",
    "PutResponse",
    "Quota",
    "QuotaListResponse",
    "RangeOptions",
    "Revision",
    "RevisionAtResponse",
    "RoleResponse",
    "Series",
    "ServiceStatus",
    "ServicesResponse",
    "SnapshotResponse",
    "StatusResponse",
    "Subject",
    "TxnResponse",
    "Usage",
    "UsageKind",
    "UserLeasesResponse",
]
