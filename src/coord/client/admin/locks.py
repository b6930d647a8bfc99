"""The requests for a cluster's locks and services, and their responses."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

from attrs import evolve, frozen

from coord.client.fence import KeyFence
from coord.client.requests import Request, lease_revoke
from coord.client.responses import Header, LeaseRevokeResponse
from coord.client.txn import Key, integer, key_bytes
from coord.protocol.fields import from_items
from coord.protocol.ops import Method
from coord.types import Holder, LeaseId

_LOCKS_OF_A_NAME: Final = 2
"""At most two locks can share a name: a plain lock and a read-write lock.

Listings are sorted by name, so a listing by prefix with this limit includes all locks with exactly that name."""


@frozen
class LeaseStatus:
    """A lease with its remaining TTL in whole seconds.

    `holder` is the client that the lease was granted to. It is None for a lease granted before cluster version 3.
    """

    id: LeaseId
    ttl_s: int
    granted_ttl_s: int
    holder: Holder | None


@frozen
class LockRequest:
    """A session that holds a lock, or waits for it. `value` is the beginning of its key's value.

    `since_ms` is the Unix time at which it got the lock, or began to wait. It is 0 if that is unknown.
    """

    key: bytes
    fence: int
    since_ms: int
    value: bytes
    lease: LeaseStatus
    mode: str
    """`read` or `write` in a read-write lock, and otherwise empty."""
    behind: bytes = b""
    """The key that blocks this waiter, if it waits only because etcd's lock recipe waits for any older key under the
    lock's prefix, such as a key of the lock `name/sub`.

    It is empty for other waiters, and if the user may not read that key."""
    may_hold: bool = False
    """True if this client is listed as a waiter but may in fact hold the lock, depending on its library.

    An older, unrelated key (`behind`) lies under the lock's prefix. An etcd client waits for such a key and a coord
    client ignores it, and the node does not know which kind this client is."""


@frozen
class LockStatus:
    """A lock, an election or a semaphore. `kind` is `lock`, `election`, `semaphore` or `read_write`.

    The waiters are in the order of their arrival. The counts include those that a long list leaves out.
    """

    name: bytes
    kind: str
    permits: int
    holders: list[LockRequest]
    waiters: list[LockRequest]
    holder_count: int
    waiter_count: int


@frozen
class LocksResponse:
    """Locks by name. `more` is True if further ones were left out. `now_ms` is the leader's Unix time."""

    header: Header
    locks: list[LockStatus]
    more: bool
    now_ms: int
    restored_ms: int = 0
    """The Unix time at which the cluster was last restored, recovered or resumed, or 0 if it never was.

    It can lie far in the future if a clock was wrong at the time."""

    def __bool__(self) -> bool:
        return bool(self.locks)


@frozen
class InstanceStatus:
    """An instance of a service. `metadata` is None if it is too large for a list."""

    address: str
    metadata: Mapping[str, Any] | None
    lease: LeaseStatus


@frozen
class ServiceStatus:
    """A service. `count` includes the instances that a long list leaves out."""

    name: bytes
    instances: list[InstanceStatus]
    count: int


@frozen
class ServicesResponse:
    """Services by name. `more` is True if further ones were left out."""

    header: Header
    services: list[ServiceStatus]
    more: bool

    def __bool__(self) -> bool:
        return bool(self.services)


def locks(prefix: Key, lease: int = 0) -> Request[LocksResponse]:
    """Ask for the locks whose names begin with `prefix`."""
    return Request(Method.LOCKS, [_prefix(prefix), integer(lease)], _locks)


def holder(name: Key) -> Request[LockRequest | None]:
    """Build the request for who holds the lock with exactly this name. Of several holders, it yields the oldest."""
    exact = key_bytes(name)

    def oldest(header: Header, wire: Any) -> LockRequest | None:
        # S25: report the client with the oldest key as the lock's holder, even if the node lists it as a waiter. The
        # node does that if there is an older lock `name/sub` and it takes the client for an etcd client, which would
        # wait for that lock. Either way, nobody else can take this lock.
        named = [lock for lock in _locks(header, wire).locks if lock.name == exact]
        contenders = [one for lock in named for one in (*lock.holders, *lock.waiters)]
        return min(contenders, key=lambda one: one.fence, default=None)

    return Request(Method.LOCKS, [exact, 0, _LOCKS_OF_A_NAME], oldest)


def break_lock(holder: LockRequest) -> Request[LeaseRevokeResponse]:
    """Revoke a holder's lease, but only if the holder's lock key still has the same create revision (S27)."""
    return evolve(lease_revoke(holder.lease.id), fence=KeyFence(holder.key, holder.fence))


def services(prefix: Key) -> Request[ServicesResponse]:
    """Ask for the services whose names begin with `prefix`."""
    return Request(Method.SERVICES, [_prefix(prefix)], _services)


def _prefix(prefix: Key) -> bytes:
    return b"" if prefix in ("", b"") else key_bytes(prefix)


def _lease(wire: Any) -> LeaseStatus:
    lease, ttl_s, granted_ttl_s, holder, *_ = wire
    return LeaseStatus(lease, ttl_s, granted_ttl_s, Holder.from_wire(holder))


def _requests(wire: Any) -> list[LockRequest]:
    return [
        from_items(LockRequest, key, fence, since_ms, value, _lease(lease), *rest)
        for key, fence, since_ms, value, lease, *rest in wire
    ]


def _locks(header: Header, wire: Any) -> LocksResponse:
    rows, *rest = wire
    found = [
        from_items(LockStatus, name, kind, permits, _requests(holders), _requests(waiters), *counts)
        for name, kind, permits, holders, waiters, *counts in rows
    ]
    return from_items(LocksResponse, header, found, *rest)


def _instance(wire: Any) -> InstanceStatus:
    address, metadata, lease, *_ = wire
    return InstanceStatus(address, json.loads(metadata) if metadata else None, _lease(lease))


def _services(header: Header, wire: Any) -> ServicesResponse:
    rows, more, *_ = wire
    found = [ServiceStatus(name, list(map(_instance, instances)), count) for name, instances, count, *_ in rows]
    return ServicesResponse(header, found, more)
