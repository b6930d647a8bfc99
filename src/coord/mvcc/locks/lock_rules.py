"""Finds the clients that are first in a lock's queue (S25), but may still be waiting for some other key.

That key can belong to another kind of lock with the same name. Also, a client of etcd waits for every older key under
`name/`, including those of a lock `name/a`, and its own key looks like that of a coord client. That a coord client
granted the lease proves nothing, since anybody can use the lease. A key is known to be a coord client's only if a
number of permits is recorded in its metadata (`LockNote`).
"""

from __future__ import annotations

import re
from collections.abc import Container
from typing import Final, NamedTuple

from coord.mvcc.index.key_index import CREATE
from coord.mvcc.locks.holders import Contender, LockQueue, Locks
from coord.mvcc.locks.rivals import other_kinds
from coord.mvcc.slicing import SliceBudget, Steps, slice_keys
from coord.protocol.locks import WRITE, LockKind, interval_of, prefix_of

_USER_AGENT: Final = re.compile(r"\w/\d+\.\d")
"""Matches client names that are HTTP user agents, such as `grpc-go/1.59.0` or `curl/8.5.0`."""


class Obstacle(NamedTuple):
    """An older key that blocks a client which otherwise appears to hold a lock.

    If `is_certain` is False, the client might not be waiting for that key, and might really hold the lock.
    """

    key: bytes
    is_certain: bool


def is_of_etcd_client(locks: Locks, one: Contender) -> bool:
    """Return True if the lock key `one` seems to be an etcd client's, as its lease holder's name is a user agent."""
    holder = locks.leases.holders.get(one.lease)
    return holder is not None and is_user_agent(holder.name)


def is_user_agent(name: str) -> bool:
    """Return True if a client's name is a user agent, as those of etcd's clients are."""
    return _USER_AGENT.search(name) is not None


def obstacles(
    locks: Locks, queue: LockQueue, etcd_calls: Container[bytes], budget: SliceBudget
) -> Steps[dict[Contender, Obstacle]]:
    """Return, for each apparent holder in `queue` that may still be waiting, the older key that blocks it.

    `etcd_calls` holds the keys that are known to come from etcd's lock and election calls.
    """
    found: dict[Contender, Obstacle] = {}
    other_fence, other_key = yield from _oldest_of_other_kinds(locks, queue, budget)
    for place, one in enumerate(queue.contenders[: queue.held]):
        if 0 < other_fence < one.fence:
            found[one] = Obstacle(other_key, True)
        elif not locks.leases.note_of(one.lease, one.key, one.fence).permits:
            is_etcd = one.key in etcd_calls or is_of_etcd_client(locks, one)
            if place and is_etcd:
                # An etcd client knows no shared locks, and waits until its key is the oldest. So the first key of the
                # queue certainly blocks it.
                found[one] = Obstacle(queue.contenders[0].key, True)
            elif not place and (is_etcd or not one.mode) and (key := (yield from _older_key(locks, one, budget))):
                found[one] = Obstacle(key, is_etcd)
        if place and budget.should_yield(1):
            yield
    return found


def _oldest_of_other_kinds(locks: Locks, queue: LockQueue, budget: SliceBudget) -> Steps[tuple[int, bytes]]:
    """Return the create revision and key of the oldest contender for another kind of lock with the same name.

    Return `(0, b"")` if there is none.
    """
    name = queue.name + b"/"
    prefix, kind = (name + WRITE, LockKind.WRITE) if queue.kind == "read_write" else (name, LockKind.PLAIN)
    found = []
    for rivals in other_kinds(locks, prefix, kind, 1):
        for key in list(locks.leases.named.get(rivals.prefix, ())):
            if fence := rivals.create_revision(locks, key):
                found.append((fence, key))
            if budget.should_yield(1):
                yield
    return min(found, default=(0, b""))


def _older_key(locks: Locks, one: Contender, budget: SliceBudget) -> Steps[bytes]:
    start, end = interval_of(prefix_of(one.key), LockKind.ETCD)
    has_more = locks.has_other_keys(start)
    while has_more and (keys := locks.index.keys.slice(start, end, slice_keys())):
        for key in keys:
            if (state := locks.index.state(key)) is not None and state[CREATE] < one.fence:
                return key
        start = keys[-1] + b"\0"
        has_more = len(keys) == slice_keys()
        if budget.should_yield(len(keys)):
            yield
    return b""
