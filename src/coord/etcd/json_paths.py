"""Maps the URL paths of etcd's JSON gateway to gRPC methods, such as `/v3/kv/range` to `KV/Range`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

_TEXT: Final = """
etcdserverpb.KV            kv/range=Range kv/put=Put kv/deleterange=DeleteRange kv/txn=Txn kv/compaction=Compact
etcdserverpb.Watch         watch=Watch
etcdserverpb.Lease         lease/grant=LeaseGrant lease/revoke=LeaseRevoke lease/keepalive=LeaseKeepAlive
                           lease/timetolive=LeaseTimeToLive lease/leases=LeaseLeases kv/lease/revoke=LeaseRevoke
                           kv/lease/timetolive=LeaseTimeToLive kv/lease/leases=LeaseLeases
etcdserverpb.Cluster       cluster/member/add=MemberAdd cluster/member/remove=MemberRemove
                           cluster/member/update=MemberUpdate cluster/member/list=MemberList
                           cluster/member/promote=MemberPromote
etcdserverpb.Maintenance   maintenance/alarm=Alarm maintenance/status=Status maintenance/defragment=Defragment
                           maintenance/hash=HashKV maintenance/hashkv=HashKV maintenance/snapshot=Snapshot
                           maintenance/transfer-leadership=MoveLeader maintenance/downgrade=Downgrade
etcdserverpb.Auth          auth/enable=AuthEnable auth/disable=AuthDisable auth/status=AuthStatus
                           auth/authenticate=Authenticate auth/user/add=UserAdd auth/user/get=UserGet
                           auth/user/list=UserList auth/user/delete=UserDelete auth/user/changepw=UserChangePassword
                           auth/user/grant=UserGrantRole auth/user/revoke=UserRevokeRole auth/role/add=RoleAdd
                           auth/role/get=RoleGet auth/role/list=RoleList auth/role/delete=RoleDelete
                           auth/role/grant=RoleGrantPermission auth/role/revoke=RoleRevokePermission
v3lockpb.Lock              lock/lock=Lock lock/unlock=Unlock
v3electionpb.Election      election/campaign=Campaign election/proclaim=Proclaim election/leader=Leader
                           election/observe=Observe election/resign=Resign
"""
_PREFIX: Final = re.compile(r"/v3(?:alpha|beta)?/")
"""Matches the version prefix of a gateway path. Clients of etcd 3.2 and 3.3 use `/v3alpha/` and `/v3beta/`."""


def _paths() -> dict[str, str]:
    paths = {}
    service = ""
    for word in _TEXT.split():
        path, _, method = word.partition("=")
        if method:
            paths[path] = f"/{service}/{method}"
        else:
            service = word
    return paths


PATHS: Final[Mapping[str, str]] = _paths()
"""Maps each URL path, without its `/v3/` prefix, to the full path of the gRPC method."""


def is_api(path: str) -> bool:
    """Return True if `path` has the JSON gateway's prefix, such as `/v3/`, even if no such method exists."""
    return _PREFIX.match(path) is not None


def method_of(path: str) -> str | None:
    """Return the gRPC method's path for a URL path of the JSON gateway, or None if there is no such method."""
    return PATHS.get(_PREFIX.sub("", path, count=1))
