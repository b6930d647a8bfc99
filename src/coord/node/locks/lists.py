"""Serves the requests that list locks and services. The leader answers, as only it knows the leases' time left."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from itertools import groupby, islice
from typing import Any, Final

from attrs import define, evolve, field

from coord.codec import array_head, encode
from coord.limits import (
    INSTANCE_METADATA_BYTES_LISTED,
    LOCK_LIST_BYTES_MAX,
    LOCK_VALUE_BYTES_LISTED,
    LOCKS_LISTED_MAX,
)
from coord.mvcc.index.key_index import LEASE
from coord.mvcc.locks.holders import INSTANCES, Contender, LockQueue
from coord.mvcc.locks.lock_rules import is_of_etcd_client, obstacles
from coord.mvcc.machine import StateMachine
from coord.mvcc.records import VALUE, decode_record
from coord.mvcc.slicing import SliceBudget, Steps, slice_keys
from coord.node.core.permits import as_granted
from coord.node.core.request import Request
from coord.node.leases.lessor import Lessor
from coord.node.locks.waits import LockWaits
from coord.node.peers.leader_proxy import LeaderProxy
from coord.node.reads.reader import Reader
from coord.protocol.locks import prefix_of
from coord.protocol.ops import Method
from coord.protocol.requests import Access
from coord.protocol.services import decode_document

_ITEM_BYTES_MAX: Final = LOCK_LIST_BYTES_MAX // 4
"""The size limit for one lock's list of holders, and for its list of waiters, so that other locks fit in too."""


def holder_for(machine: StateMachine, user: str, lease: int) -> list[Any] | None:
    """Return the client that holds a lease, or None if that is unknown or `user` may not see it.

    A user may see the holder of its own leases, and of leases with a key that it may read.
    """
    holder = machine.lease_holder(lease)
    auth = machine.auth
    if holder is None:
        return None
    if auth.is_enabled and holder.user != user:
        permissions = auth.permissions_of(user)
        keys = islice(auth.leases.attached(lease), slice_keys())
        if not permissions.has(Access.READ, b"\0", None) and not any(key in permissions.reads for key in keys):
            return None
    return holder._to_wire()


@define
class LockLists:
    """Serves `Method.LOCKS` and `Method.SERVICES`."""

    machine: StateMachine
    reader: Reader
    leases: Lessor
    leader_proxy: LeaderProxy
    waits: LockWaits
    restored_ms: Callable[[], int]
    _since_ms: dict[tuple[int, bytes], int] = field(factory=dict)
    """Caches when each holder in the previous listing acquired its lock.

    The web UI requests the list every second, and finding these times in the history can be slow."""

    def serve(self, request: Request, *arguments: Any) -> None:
        """Serve a validated request to list locks or services, or forward it if this member is not the leader."""
        list_for = self._locks if request.method == Method.LOCKS else self._services

        def steps() -> Steps[bytes | None]:
            if not self.leases.is_leading:
                self.leader_proxy.forward(request)
                return None
            return (yield from list_for(request.sink.login.name, *arguments))

        if self.leader_proxy.is_leader:
            # Give the reader a copy of the request, because it may remove the deadline, which forwarding still needs.
            self.reader.queue(evolve(request), steps)
        else:
            self.leader_proxy.forward(request)

    def _locks(self, user: str, prefix: bytes = b"", lease: int = 0, limit: int = 0) -> Steps[bytes]:
        budget = SliceBudget()
        locks = self.machine.locks
        listed = _Listed()
        if lease:
            names = yield from locks.of_lease(lease, budget)
        else:
            names = yield from locks.names([one for one in locks.leases.named if one.startswith(prefix)], budget)
        known: dict[tuple[int, bytes], int] = {}
        for lock, _ in groupby(names):
            if budget.should_yield(4):
                yield
            if not lock[0].startswith(prefix):
                continue
            queue = as_granted((yield from locks.queue(lock, budget)))
            # A contender's position in the queue reveals something about the others. So a user sees a lock only if it
            # may read the keys of all contenders.
            if not queue.contenders or not (yield from self._may_see(user, queue, budget)):
                continue
            if 0 < limit <= len(listed.items):
                listed.is_cut = True
                break
            if not listed.add((yield from self._lock(user, queue, known, budget))):
                break
        if not lease:
            self._since_ms = known
        times = encode(int(self.leases.wall_clock() * 1000)) + encode(self.restored_ms())
        return b"\x84" + listed.encoded() + encode(listed.is_cut) + times

    def _may_see(self, user: str, queue: LockQueue, budget: SliceBudget) -> Steps[bool]:
        is_long = len(queue.contenders) > slice_keys()
        for one in queue.contenders if self.machine.auth.is_enabled else ():
            if not self._may_read(user, one.key):
                return False
            if is_long and budget.should_yield(1):
                yield
        return True

    def _lock(
        self, user: str, queue: LockQueue, known: dict[tuple[int, bytes], int], budget: SliceBudget
    ) -> Steps[list[Any]]:
        machine = self.machine
        held = queue.held
        holders = queue.contenders[: min(held, LOCKS_LISTED_MAX)]
        waiters = queue.contenders[held:][:LOCKS_LISTED_MAX]
        # Build the reply's items for the lock's holders and waiters before this generator first yields. Writes are
        # applied while it is paused, so a contender's key or lease may be gone afterwards.
        holding = _fitting(map(self._contender, holders))
        waiting = _fitting(map(self._contender, waiters))
        kind = "election" if queue.kind == "lock" and self._is_etcd_candidate(holders[0]) else queue.kind
        budget.work += 3 * (len(holding) + len(waiting))
        times = [self._since_ms.get(one[:2], 0) for one in holders]
        if not all(times):
            times = yield from machine.locks.since_ms(queue, len(holders), machine.compact_revision, budget)
        calls = self.waits.keys_of_etcd_calls(prefix_of(holders[0].key))
        # If the sole holder also held the lock in the previous listing, skip the search for keys ahead of it, because
        # no older key can appear later.
        is_settled = held == 1 and holders[0][:2] in self._since_ms
        ahead = {} if is_settled else (yield from obstacles(machine.locks, queue, calls, budget))
        sure = []
        behind = []
        for one, row, since_ms in zip(holders, holding, times, strict=False):
            if obstacle := ahead.get(one):
                shown = obstacle.key[:LOCK_VALUE_BYTES_LISTED] if self._may_read(user, obstacle.key) else b""
                behind.append([*row, shown, not obstacle.is_certain])
            else:
                sure.append([*row[:2], since_ms, *row[3:]])
        known.update((one[:2], since_ms) for one, since_ms in zip(holders, times, strict=True) if one not in ahead)
        held -= len(ahead)
        return [queue.name, kind, queue.permits, sure, behind + waiting, held, len(queue.contenders) - held]

    def _is_etcd_candidate(self, one: Contender) -> bool:
        """Return True if a contender is an etcd client's candidate in an election, rather than for a lock.

        Go's `concurrency` package uses the same transaction for both, but only a candidate's key has a value. coord's
        own locks may have values too, so the rule applies only to clients that are named by a user agent.
        """
        return is_of_etcd_client(self.machine.locks, one) and bool(self._value(one.key))

    def _contender(self, one: Contender) -> list[Any]:
        since_ms = self.machine.locks.queued_ms(one)
        value = self._value(one.key)[:LOCK_VALUE_BYTES_LISTED]
        return [one.key, one.fence, since_ms, value, self._status(one.lease), one.mode]

    def _services(self, user: str, prefix: bytes = b"") -> Steps[bytes]:
        budget = SliceBudget()
        named = self.machine.auth.leases.named
        listed = _Listed()
        found = [one[: -len(INSTANCES)] for one in named if one.endswith(INSTANCES)]
        for name in sorted(one for one in found if one.startswith(prefix)):
            instances = []
            for key in sorted(named.get(name + INSTANCES, ())):
                state = self.machine.index.state(key)
                if state is not None and self._may_read(user, key) and (document := _document(self._value(key))):
                    instances.append([*document, self._status(state[LEASE])])
                if budget.should_yield(4):
                    yield
            if instances and not listed.add([name, _fitting(instances[:LOCKS_LISTED_MAX]), len(instances)]):
                break
        return b"\x82" + listed.encoded() + encode(listed.is_cut)

    def _status(self, lease: int) -> list[Any]:
        holder = self.machine.lease_holder(lease)
        left_s = max(self.leases.remaining_s(lease), 0)
        return [lease, left_s, self.machine.lease_ttl(lease), holder and holder._to_wire()]

    def _value(self, key: bytes) -> bytes:
        record = self.machine.get(key)
        return b"" if record is None else decode_record(record)[VALUE]

    def _may_read(self, user: str, key: bytes) -> bool:
        auth = self.machine.auth
        return not auth.is_enabled or auth.permissions_of(user).has(Access.READ, key, key + b"\0")


@define
class _Listed:
    """Collects the encoded items of a listing, until the size limit of a reply is reached."""

    items: list[bytes] = field(factory=list)
    size_bytes: int = 0
    is_cut: bool = False

    def add(self, item: list[Any]) -> bool:
        encoded = encode(item)
        self.size_bytes += len(encoded)
        self.is_cut = self.size_bytes > LOCK_LIST_BYTES_MAX and bool(self.items)
        if not self.is_cut:
            self.items.append(encoded)
        return not self.is_cut

    def encoded(self) -> bytes:
        return array_head(len(self.items)) + b"".join(self.items)


def _fitting(rows: Iterable[list[Any]]) -> list[list[Any]]:
    fitting = []
    size_bytes = 0
    for row in rows:
        fitting.append(row)
        if (size_bytes := size_bytes + len(encode(row))) > _ITEM_BYTES_MAX:
            break
    return fitting


def _document(value: bytes) -> tuple[str, str] | None:
    """Parse a service instance's value into its address and its JSON metadata, or return None if it is invalid."""
    if (document := decode_document(value)) is None:
        return None
    address, metadata = document
    try:
        text = json.dumps(metadata, separators=(",", ":"), allow_nan=False)
    except ValueError, RecursionError:
        text = ""
    return address, text if len(text) <= INSTANCE_METADATA_BYTES_LISTED else ""
