"""Answers each `lock-wait` request in the same loop pass that applies the lock's release. Nothing here is replicated.

S20: a reply is based on the current keys, never on what an earlier write found. A wait starts only after the client's
own write was applied here, or after a ReadIndex round, so the state is no older than the request. No key can get ahead
of an existing key, so a key that owns a lock in this state owns it until it is deleted.

Like a watch, a wait has no deadline. It ends when its key is deleted, its connection closes, or its permission is
revoked. It also ends when this member has no leader, or cannot write its log (S30).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from attrs import define, field

from coord import errors
from coord.codec import uint
from coord.errors import ApiError, ResourceExhausted
from coord.limits import KIB, LOCK_CONTENDERS_MAX, LOCK_WAITERS_MAX, TURN_BUDGET_S
from coord.mvcc.apply_result import ApplyResult, PutRun
from coord.mvcc.index.key_index import CREATE, LEASE
from coord.mvcc.index.watch_index import WatchIndex
from coord.mvcc.locks.rivals import Counted, Rivals, other_kinds, own_kind
from coord.mvcc.slicing import Steps, slice_keys
from coord.node.core.context import Part
from coord.node.core.ports import Refused, Sink
from coord.node.core.replies import reply_error, reply_ok
from coord.node.locks.queue import LockWaiter, Queue
from coord.protocol.locks import READ, WRITE, LockKind, LockState, LockWait, interval_of, is_named_after, prefix_of
from coord.protocol.ops import Method
from coord.types import prefix_end

_OWNED: Final = LockState.OWNED
_GONE: Final = ApiError("the connection was closed")


@define(eq=False, repr=False)
class LockWaits(Part):
    """Manages all `lock-wait` requests that are pending at this member."""

    on_refused: Refused
    is_paused: bool = False
    """True while a snapshot replaces the state."""
    is_stopping: bool = False
    load: int = 0
    """The number of queued waiters, checked against a limit. A waiter counts once more for each KiB of its key."""
    _waiters: dict[Sink, dict[int, LockWaiter]] = field(factory=dict)
    due: OrderedDict[LockWaiter, None] = field(factory=OrderedDict)
    """The waiters that the next turn must examine. All other waiters are parked in the queue of their lock."""
    queues: dict[Rivals, Queue] = field(factory=dict)
    _by_key: WatchIndex[Queue | LockWaiter] = field(factory=WatchIndex)
    """Finds what a changed key affects: queues are indexed by their prefix, and queued waiters by their own key."""

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.forget)

    def add(self, sink: Sink, request_id: int, wait: LockWait) -> None:
        """Start a validated lock wait. This does not wake the loop, so call it before `turn` in the same pass."""
        if sink in self._waiters and request_id in self._waiters[sink]:
            self._remove(self._waiters[sink][request_id])  # a reused id means that the old wait was abandoned
        if self._is_alone(wait) and (not self.machine.auth.is_enabled or self._is_permitted(sink, wait)):
            self._reply(sink, request_id, wait, _OWNED)
            return
        waiter = LockWaiter(sink, request_id, wait)
        self._waiters.setdefault(sink, {})[request_id] = waiter
        self.due[waiter] = None

    def _is_alone(self, wait: LockWait) -> bool:
        """Return True if the waiting key is the only contender for a plain lock, and so owns it right away."""
        machine = self.machine
        key = wait.key
        if wait.kind or self.is_paused or machine.is_applying:
            return False
        state = machine.index.state(key)
        is_own = state is not None and state[CREATE] == wait.create_revision
        named = machine.locks.leases.named
        prefix = prefix_of(key)
        return (
            is_own and named.get(prefix) == {key: None} and prefix + READ not in named and prefix + WRITE not in named
        )

    def _is_permitted(self, sink: Sink, wait: LockWait) -> bool:
        """Return True if the user's permission for this wait can be confirmed immediately.

        If it is denied, or the check needs several slices, return False and leave the wait to `turn`.
        """
        auth = self.machine.auth
        login = sink.login
        try:
            auth.check_login(login)
            if is_merged := login.name in auth.merged:
                auth.check(login.name, Method.LOCK_WAIT, list(wait))
        except ApiError:
            return False
        return is_merged

    def follow(self, applied: ApplyResult) -> Steps[None]:
        """Update the queues with an entry's changes, and mark the affected waiters as due.

        While there are `queues`, run this as the last slices of applying each entry. S47: even a large entry updates
        the queues in place. If they were dropped and reloaded instead, a stream of large entries could keep them from
        ever being complete.
        """
        if applied.auth_changed:
            self.due.update(dict.fromkeys(self._all()))
        locks = self.machine.locks
        changed = dict[Queue, None]()
        keys_left = slice_keys()
        for change in applied.changes:
            for key in change.keys if isinstance(change, PutRun) else change.items[::4]:
                for found in self._by_key.match(key):
                    if isinstance(found, Queue):
                        found.update(key, locks)
                        changed[found] = None
                    else:
                        self.due[found] = None
                if not (keys_left := keys_left - 1):
                    keys_left = slice_keys()
                    yield
        for queue in changed:
            for waiter in queue.waiters if queue.key_count > LOCK_CONTENDERS_MAX else queue.ready():
                self.due[waiter] = None

    def keys_of_etcd_calls(self, prefix: bytes) -> set[bytes]:
        """Return the keys under `prefix` for which a call of etcd's `Lock` or `Campaign` is waiting at this member."""
        queue = self.queues.get(Rivals(prefix, Counted.KEYS))
        return {waiter.wait.key for waiter in queue.waiters} if queue else set()

    def restart(self) -> None:
        """Discard the queues and examine all waiters again, because a snapshot may have changed any key."""
        for queue in self.queues.values():
            self._by_key.remove(queue.rivals.prefix, prefix_end(queue.rivals.prefix), queue)
        self.queues.clear()
        for waiter in self._all():
            waiter.queue = None
            waiter.is_parked = False
            self.due[waiter] = None

    def turn(self) -> bool:
        """Examine waiters until the turn's time is up. Return True if more are due."""
        due = self.due
        if not due:
            return False
        ends = self.clock() + TURN_BUDGET_S
        while True:
            waiter, _ = due.popitem(last=False)
            if waiter.error is not None:
                self._fail(waiter, waiter.error)
            elif self.is_paused or self.machine.is_applying:
                self._put_first(waiter)
                return False
            else:
                try:
                    self._examine(waiter)
                except ApiError as error:
                    self.on_refused(waiter.sink, Method.LOCK_WAIT, waiter.wait, error)
                    self._fail(waiter, error)
            if not due or self.clock() >= ends:
                return bool(due)

    def cancel(self, sink: Sink, request_id: int) -> None:
        """Fail a lock wait with the error Canceled. The contender's key is not deleted."""
        if (waiter := self._waiters.get(sink, {}).get(request_id)) is not None:
            self._fail(waiter, ApiError("request canceled", code=errors.Code.CANCELED))

    def forget(self, sink: Sink) -> None:
        """Drop the waits of a closed connection. Their keys stay, so the client can keep waiting at another member."""
        if sink in self._waiters:
            self._end(self._waiters[sink].values(), _GONE)

    def fail_all(self, error: ApiError) -> None:
        """End all waits with `error` in the next turns."""
        self._end(self._all(), error)

    def _end(self, waiters: Iterable[LockWaiter], error: ApiError) -> None:
        """Mark waiters to fail with `error` in the next turns, because failing many at once would stall the loop.

        They go to the front of `due`, since failing them does not have to wait until the state can be read.
        """
        for waiter in waiters:
            waiter.error = waiter.error or error
            self._put_first(waiter)

    def _put_first(self, waiter: LockWaiter) -> None:
        self.due[waiter] = None
        self.due.move_to_end(waiter, last=False)

    def _all(self) -> Iterator[LockWaiter]:
        return chain.from_iterable(map(dict.values, self._waiters.values()))

    def _examine(self, waiter: LockWaiter) -> None:
        """Check if a waiter owns its lock: reply to it, park it, or requeue it for more work. Raises `ApiError`."""
        wait = waiter.wait
        auth = self.machine.auth
        if waiter.is_parked and waiter.queue is not None:
            waiter.queue.unpark(waiter)
        if auth.is_enabled:
            login = waiter.sink.login
            auth.check_login(login)
            if not auth.merge_slice(login.name):
                self.due[waiter] = None
                return
            auth.check(login.name, Method.LOCK_WAIT, list(wait))
        if not self._has_key(wait):
            self._answer(waiter, LockState.DELETED if waiter.is_queued else LockState.ABSENT)
            return
        if waiter.rivals is None:
            prefix = prefix_of(wait.key)
            locks = self.machine.locks
            # To decide which other kinds of lock with this name block the waiter, treat it as a semaphore only if its
            # permits were recorded when its key was put. A client that puts its key and waits in two separate requests
            # records none, and neither do the other contenders for its semaphore.
            permits = min(wait.permits, locks.noted_permits(wait.key))
            waiter.rivals = own_kind(prefix, wait.kind) + other_kinds(locks, prefix, wait.kind, permits)
        while waiter.rivals:
            if (queue := waiter.queue or self._join(waiter, waiter.rivals[0])) is not None:
                is_complete = queue.scan(self.machine.locks)
                if queue.key_count > LOCK_CONTENDERS_MAX:
                    raise ResourceExhausted(
                        "coord: this lock or election has too many holders and waiters: the limit is "
                        f"{LOCK_CONTENDERS_MAX} keys"
                    )
                if not is_complete:
                    self.due[waiter] = None
                    return
                if queue.is_behind(wait):
                    self._keep_waiting(waiter, queue)
                    return
                self._leave(waiter, queue)
            waiter.rivals = waiter.rivals[1:]
        self._answer(waiter, LockState.OWNED)

    def _has_key(self, wait: LockWait) -> bool:
        state = self.machine.index.state(wait.key)
        # S25: check that the waiter's key still exists with the same create revision, because a key that was deleted
        # and created again has lost its place in the lock's queue. Except for etcd's locks, the key must also be
        # attached to the lease whose id is in its name.
        if state is None or state[CREATE] != wait.create_revision:
            return False
        return wait.kind == LockKind.ETCD or is_named_after(wait.key, state[LEASE])

    def _join(self, waiter: LockWaiter, rivals: Rivals) -> Queue | None:
        """Add a waiter to the queue for `rivals`, creating it if needed. Return None if no other key competes."""
        queue = self.queues.get(rivals)
        if queue is None:
            if self._first_two(rivals) in ([waiter.wait.key], []):
                return None
            queue = self.queues[rivals] = Queue(rivals, self._keys_of(rivals))
            self._by_key.add(rivals.prefix, prefix_end(rivals.prefix), queue)
        waiter.queue = queue
        queue.waiters[waiter] = None
        return queue

    def _first_two(self, rivals: Rivals) -> list[bytes]:
        if rivals.counted is Counted.KEYS:
            return self.machine.index.keys.slice(*interval_of(rivals.prefix, LockKind.ETCD), 2)
        return list(islice(self.machine.locks.leases.named.get(rivals.prefix, ()), 2))

    def _keys_of(self, rivals: Rivals) -> Iterator[bytes]:
        """Yield the keys that may be contenders. Except for etcd's locks, this skips ordinary data under the prefix.

        A lock may guard any number of such keys below its name.
        """
        if rivals.counted is not Counted.KEYS:
            yield from list(self.machine.locks.leases.named.get(rivals.prefix, ()))
            return
        start, end = interval_of(rivals.prefix, LockKind.ETCD)
        while keys := self.machine.index.keys.slice(start, end, slice_keys()):
            yield from keys
            start = keys[-1] + b"\0"

    def _leave(self, waiter: LockWaiter, queue: Queue) -> None:
        if waiter.is_parked:
            queue.unpark(waiter)
        waiter.queue = None
        del queue.waiters[waiter]
        if not queue.waiters:
            del self.queues[queue.rivals]
            self._by_key.remove(queue.rivals.prefix, prefix_end(queue.rivals.prefix), queue)

    def _keep_waiting(self, waiter: LockWaiter, queue: Queue) -> None:
        """Park a waiter that is behind other contenders, or reply at once if it only wanted a single attempt."""
        if waiter.wait.tries_once:
            self._answer(waiter, LockState.BEHIND)
            return
        if self.is_stopping:
            raise errors.server_stopped()
        if not waiter.is_queued:
            if self.load >= LOCK_WAITERS_MAX:
                raise errors.too_many_requests()
            waiter.is_queued = True
            self.load += 1 + len(waiter.wait.key) // KIB
            self._by_key.add(waiter.wait.key, b"", waiter)
            self._reply(waiter.sink, waiter.request_id, waiter.wait, LockState.QUEUED)
        queue.park(waiter)

    def _reply(self, sink: Sink, request_id: int, wait: LockWait, state: LockState) -> None:
        result = b"\x82" + uint(state) + uint(wait.create_revision)
        self.outbox.reply(sink, reply_ok(request_id, self.machine.revision, result))

    def _answer(self, waiter: LockWaiter, state: LockState) -> None:
        self._remove(waiter)
        self._reply(waiter.sink, waiter.request_id, waiter.wait, state)

    def _fail(self, waiter: LockWaiter, error: ApiError) -> None:
        self._remove(waiter)
        if error is not _GONE:
            self.outbox.reply(waiter.sink, reply_error(waiter.request_id, self.machine.revision, error))

    def _remove(self, waiter: LockWaiter) -> None:
        of_sink = self._waiters[waiter.sink]
        del of_sink[waiter.request_id]
        if not of_sink:
            del self._waiters[waiter.sink]
        self.due.pop(waiter, None)
        if waiter.queue is not None:
            self._leave(waiter, waiter.queue)
        if waiter.is_queued:
            self.load -= 1 + len(waiter.wait.key) // KIB
            self._by_key.remove(waiter.wait.key, b"", waiter)
