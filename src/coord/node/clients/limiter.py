"""Enforces each user's limits on requests, written bytes and connections at this member.

S53: rates are checked before a write is proposed, so the members need not agree on them. A request that exceeds a limit
is delayed. It is refused if it still exceeds the limit when its waiting time is up, or at once if the user's queue is
full. Delaying slows down a client that sends in a loop, whereas an immediate refusal would speed it up. Requests over
the limit of leases or watches are passed on after their delay: the state machine refuses the lease, and the watch
broadcaster refuses the watch.

Rate-limited requests pass in the order of arrival. The first write in the queue passes, whatever its size, as soon
as the bytes of all earlier writes are paid for. If it had to wait for tokens for its own bytes, a large write would
time out before enough had accumulated, and smaller writes would use them up.

Lease renewals and releases (writes that delete keys or revoke a lease) overtake the waiting requests. This does not
break exactly-once semantics (S18): a waiting write has not been proposed, so its sequence number is still open, and the
state machine accepts open numbers in any order. If a later frame has closed that number in the meantime, the write is
not applied.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from math import exp, inf, nextafter
from typing import Any, Final
from zlib import crc32

from attrs import define, field

from coord.codec import encode
from coord.errors import ApiError, Code, ResourceExhausted, Unavailable, not_current
from coord.limits import (
    CLIENT_WINDOW,
    USER_REQUESTS_BURST_S,
    USER_WAIT_S_MAX,
    USER_WAITING_BYTES_MAX,
    USER_WAITING_MAX,
    USER_WRITE_BYTES_BURST_S,
)
from coord.mvcc.index.key_index import CREATE
from coord.mvcc.writes.txn import Plan
from coord.node.clients.connected import ConnectedClients, users_of
from coord.node.clients.token_bucket import TokenBucket
from coord.node.core.activity import Activity
from coord.node.core.context import Part
from coord.node.core.ports import ConnectedClient, Sink
from coord.node.core.request import size_of
from coord.node.core.sink import ClientSink
from coord.node.core.slow_requests import client_of
from coord.protocol.access.user_limits import NO_LIMITS, Limits, limit_text
from coord.protocol.check import check_write
from coord.protocol.id_run import Ids
from coord.protocol.intervals import Interval, each_operation, interval
from coord.protocol.ops import Method, Op
from coord.protocol.queues.deals import Wanted
from coord.protocol.requests import Trait, methods_with
from coord.protocol.write_batches import is_run, writes_of

_FREE: Final = methods_with(Trait.FREE)
_WAIT_SHARE: Final = 0.18
"""The share of its timeout for which a request may be delayed. It is below a quarter, because at that point coord's
client also sends the request to another member, and could no longer rely on a refusal from this one."""
_SPAN_MAX: Final = CLIENT_WINDOW * 3 // 4
"""A delayed write is refused once its client has sent this many later writes. Otherwise the client's window of open
sequence numbers would fill up, and it could not send a write that releases a lock."""
_AVERAGE_S: Final = (5.0, USER_WRITE_BYTES_BURST_S)
"""The times over which a user's request rate and write rate are averaged, in that order."""
_COUNT_INTERVAL_S: Final = 2.0
_PLACE_KEPT_S: Final = 10.0
"""A refused write that is retried within this time gets its old position in the queue back."""
_EXCESS_S: Final = 5.0
"""A connection over the limit stays open for this long, so that its client can learn the reason from a refusal."""
VERSION_BYTES: Final = 128
"""The bytes charged for each put on top of its key and value.

They stand for the overhead of one version in the store, including a delete that may follow. Without this charge, a loop
of empty puts could fill the history."""
_PUT = int(Op.PUT)
_DELETE = int(Op.DELETE_RANGE)
_TXN = int(Op.TXN)


def puts_of(op: int, arguments: list[Any]) -> Iterator[list[Any]]:
    """Yield the arguments of each put that a write may make."""
    if op == Op.REVERT:
        return (change for change in arguments[3] if len(change) > 1)
    if op == Op.IMPORT_PART:
        return (put for put in arguments[2])
    return (inner for one, inner in each_operation([[op, arguments]]) if one == _PUT)


def deletes_of(op: int, arguments: list[Any]) -> list[Interval]:
    """Return the key ranges that a write may delete."""
    found = (inner for one, inner in each_operation([[op, arguments]]) if one == _DELETE)
    return [interval(inner[0], inner[1] if len(inner) > 1 else b"") for inner in found]


def taken_operations_of(plan: Plan) -> Iterator[tuple[int, list[Any]]]:
    """Yield the operations in the branches that a transaction takes, given the `plan` from evaluating its compares."""
    for op, inner in plan[1]:
        yield from taken_operations_of(inner) if op == _TXN else [(op, inner)]


def written_bytes(op: int, arguments: list[Any], value_bytes: Callable[[bytes], int]) -> int:
    """Return how many bytes a write can add to the history. For a transaction, the larger branch counts."""
    if op == _TXN:
        return max(sum(written_bytes(one, inner, value_bytes) for one, inner in branch) for branch in arguments[1:])
    # A put with `ignore_value` stores the old value once more.
    return sum(
        VERSION_BYTES + len(put[0]) + (value_bytes(put[0]) if len(put) > 4 and put[4] else len(put[1]))
        for put in puts_of(op, arguments)
    )


@define(eq=False)
class _Request:
    """One request, which may be a write, from a user who has limits."""

    sink: Sink
    request_id: int
    timeout_ms: int
    code: int
    arguments: list[Any]
    frame: tuple[int, int] | None = None
    """For a write: the client id and the client's lowest unanswered sequence number, from the message (frame) that
    carried the write. All writes of one message share the same tuple object."""
    write: list[Any] = field(factory=list)
    written_bytes: int = 0
    memory_bytes: int = 0
    since: float = 0.0
    """The time at which the request first arrived, which determines its position in the queue."""
    digest: int | None = None
    """For a delayed write: a checksum by which the write is recognized if the client retries it."""
    deadline: float = 0.0
    missing: str = ""
    """The name of the limit that delays this request."""
    lock_note: tuple[int, bool] | None = None
    judged_at: int | None = None
    """For a write that may delete keys or revoke a lease, and would then skip the rate limit's queue: the applied index
    at which this was last checked. It is checked again once more entries are applied."""
    is_confirmed: bool = False
    """True once a ReadIndex round has shown that this member has applied everything the request's client may have
    seen."""

    @property
    def may_be_release(self) -> bool:
        """True if this delete or revoke found nothing to remove, but possibly only because this member lags.

        A write that really deletes keys or revokes a lease is a "release", which rate limits must not hold back.
        """
        return self.judged_at is not None and not self.is_confirmed

    def confirm(self) -> None:
        self.is_confirmed = True


@define(eq=False)
class Account:
    """The token buckets, delayed requests, connections and statistics of one user at this member."""

    name: str
    limits: Limits = NO_LIMITS
    requests: TokenBucket = field(factory=lambda: TokenBucket(USER_REQUESTS_BURST_S))
    write_bytes: TokenBucket = field(factory=lambda: TokenBucket(USER_WRITE_BYTES_BURST_S))
    spare: TokenBucket = field(factory=lambda: TokenBucket(USER_REQUESTS_BURST_S))
    """An extra allowance of requests. It is used for watches that resume, client registrations, queries for the user's
    limits, and deletes or revokes that find nothing to free here, possibly because this member lags."""
    waiting: list[_Request] = field(factory=list)
    waiting_bytes: int = 0
    awaited: set[str] = field(factory=set)
    """The names of the rate limits that queued requests are waiting for. A new request must not jump the queue by
    taking tokens of these limits."""
    places: dict[int, tuple[float, float]] = field(factory=dict)
    """By checksum: the arrival time and the deadline of each refused write, so that a retry gets its queue position
    back. Without this, luck would decide which of the retrying clients gets through."""
    places_by_size: dict[int, tuple[float, float]] = field(factory=dict)
    """The queue position of one refused write for each size class (power of two), which a new write of that size
    inherits.

    Without this, a program that moves on to a different write after a refusal would always queue behind a program that
    retries the same write."""
    connections: set[Activity] = field(factory=set)
    """The user's connections that are within its connection limit."""
    excess: dict[Activity, float] = field(factory=dict)
    """The connections that exceed the limit and are not served, each with the time at which that was first noticed."""
    taken: list[int] = field(factory=lambda: [0, 0])
    """The number of requests and the written bytes since `rates` was last updated."""
    rates: list[float] = field(factory=lambda: [0.0, 0.0])
    delayed: Counter[str] = field(factory=Counter)
    refused: Counter[str] = field(factory=Counter)

    def fill(self, limits: Limits, now: float) -> None:
        """Adopt the user's current limits, and refill the token buckets for the time that has passed."""
        self.limits = limits
        self.requests.fill(limits.requests, now)
        self.spare.fill(limits.requests, now)
        self.write_bytes.fill(limits.write_bytes, now)

    def take(self, request: _Request) -> str:
        """Take the tokens that a request needs, and return an empty string.

        If a bucket lacks tokens, take none at all, and return the name of that limit.
        """
        if request.written_bytes and ("write_bytes" in self.awaited or not self.write_bytes.has(0)):
            self.awaited.add("write_bytes")
            return "write_bytes"
        if "requests" in self.awaited or not self.requests.has(1):
            self.awaited.add("requests")
            return "requests"
        self.requests.tokens -= 1
        self.taken[0] += 1
        self.take_bytes(request.written_bytes)
        return ""

    def take_bytes(self, size_bytes: int) -> None:
        """Charge the bytes of a write that is let through. Later writes wait until the bucket is out of debt again."""
        self.write_bytes.tokens -= size_bytes
        self.taken[1] += size_bytes

    def enqueue(self, request: _Request, now: float) -> None:
        """Add a request to the end of the queue, or at the position that it held before it was refused and retried."""
        request.since = now
        if request.write:
            request.digest = crc32(encode(request.write[1:]))
            since, refused_at = self._take_place(request.digest, request.written_bytes.bit_length()) or (now, now)
            if now - refused_at < _PLACE_KEPT_S:
                request.since = since
        insort(self.waiting, request, key=lambda one: one.since)
        self.waiting_bytes += request.memory_bytes

    def _take_place(self, digest: int, size_bits: int) -> tuple[float, float] | None:
        if own := self.places.pop(digest, None):
            if self.places_by_size.get(size_bits) == own:
                del self.places_by_size[size_bits]
            return own
        # Inherit the position of a refused write of similar size, but sort just behind it: that write may still be
        # retried, and then goes first.
        left = self.places_by_size.pop(size_bits, None)
        return left and (nextafter(left[0], inf), left[1])

    def keep_place(self, request: _Request) -> None:
        """Remember the queue position of a write that has waited too long and is refused, in case it is retried."""
        if request.digest is not None:
            place = self.places.setdefault(request.digest, (request.since, request.deadline))
            self.places_by_size.setdefault(request.written_bytes.bit_length(), place)
            if len(self.places) > USER_WAITING_MAX:
                del self.places[next(iter(self.places))]

    def take_spare(self) -> bool:
        """Take one token from the user's extra allowance of requests, `spare`. Return False if it is used up."""
        if has_one := self.spare.has(1):
            self.spare.tokens -= 1
        return has_one

    def admits(self, connection: Activity) -> bool:
        """Return True if a connection is within the user's connection limit. A new one takes a free slot."""
        if not 0 < self.limits.connections <= len(self.connections):
            self.connections.add(connection)
        return connection in self.connections


@define(eq=False, repr=False)
class Limiter(Part):
    """Delays or refuses requests that exceed their user's limits. Requests of users without limits never come here.

    Delayed requests and writes that are let through are handed to the `pass_*` callbacks.
    """

    connected: ConnectedClients
    watches_by_user: Counter[str]
    pass_writes: Callable[[Sink, int, int, Ids, bytes, list[Any]], None]
    pass_lock_note: Callable[[Sink, int, int, bool], None]
    pass_request: Callable[[Sink, int, int, int, list[Any]], None]
    after_read_index: Callable[[Callable[[], None], float], None]
    accounts: dict[str, Account] = field(factory=dict)
    backlog: dict[str, Account] = field(factory=dict)
    """By user name: the accounts that may have delayed requests in their queue."""
    delayed: Counter[str] = field(factory=Counter)
    refused: Counter[str] = field(factory=Counter)
    """By name of the limit: how many requests of all users were refused since the node started."""
    _counted_at: float = 0.0

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.forget)
        self.connected.on_closed = self._on_closed
        self.schedule.tick.add(self._tick)
        self.schedule.second.add(self._count)

    def writes(self, sink: Sink, client: int, low: int, ids: Ids, body: bytes, decoded: list[Any]) -> None:
        """Pass on those writes of one client message that are within the user's limits. Delay or refuse the others."""
        account = self._account(sink.login.name)
        frame = (client, low)
        passed = list[_Request]()
        writes = writes_of(decoded)
        is_checked = is_run(decoded)
        version = self.machine.version
        for (request_id, timeout_ms), write in zip(ids, writes, strict=True):
            if not is_checked and (error := check_write(write, self.options.max_txn_ops, version)) is not None:
                self.outbox.refuse(sink, [(request_id, 0)], error)
                self.wake()
                continue
            request = _Request(sink, request_id, int(timeout_ms), write[1], write[3], frame, write)
            request.written_bytes = written_bytes(write[1], write[3], self.machine.value_bytes)
            if self._is_release(account, request) or self._admit(account, request):
                passed.append(request)
        if len(passed) == len(ids):
            self.pass_writes(sink, client, low, ids, body, decoded)
        else:
            self._pass(passed)
        if client and account.waiting and (oldest := max(write[0] for write in writes) - _SPAN_MAX) >= low:
            self._give_up(account, lambda one: one.sink is sink and bool(one.write) and one.write[0] <= oldest)

    def admits(self, sink: Sink, request_id: int, method: int, timeout_ms: int, arguments: list[Any]) -> bool:
        """Return True if a request other than a write may proceed now. Otherwise it is queued here, or refused."""
        if method == Method.CANCEL and arguments:
            self._cancel(sink, arguments[0])
        if method in _FREE or (method == Method.DEAL and arguments[:1] == [Wanted.NOTHING]):
            return True
        account = self._account(sink.login.name)
        request = _Request(sink, request_id, timeout_ms, method, arguments)
        if method == Method.LIMIT_USE and account.take_spare():
            # Let a query for the user's own limits and usage through on the extra allowance, because the error for an
            # exceeded limit tells the user to make that query.
            return True
        return self._admit(account, request)

    def refund_wait(self, user: str) -> None:
        """Give back the token of a request that only waits for an item, so that idle workers use up no limit."""
        if (account := self.accounts.get(user)) is not None:
            account.requests.tokens += 1
            account.taken[0] = max(account.taken[0] - 1, 0)

    def keeps_lock_note(self, sink: Sink, request_id: int, permits: int, is_election: bool) -> bool:
        """If the rate limiter is delaying the put `request_id`, attach the lock's details to it, and return True.

        The details (`permits`, `is_election`) are passed on with the put when the delay ends. On False, the caller must
        pass them on itself.
        """
        if (request := self._find(sink, request_id)) is not None:
            request.lock_note = permits, is_election
        return request is not None

    def forget(self, sink: Sink) -> None:
        """Drop the delayed requests of a closed connection. None of them has been proposed yet."""
        for account in self.backlog.values():
            self._drop(account, lambda request: request.sink is sink)

    def note(self, user: str, name: str, *, is_refused: bool) -> None:
        """Count a request of `user` that was delayed or refused by the limit called `name`."""
        account = self._account(user)
        for counts in (self.refused, account.refused) if is_refused else (self.delayed, account.delayed):
            counts[name] += 1

    def requests_per_s(self, user: str) -> int:
        """Return a user's limit of requests per second, or 0 if the user has none or authentication is disabled."""
        auth = self.machine.auth
        return auth.limits.get(user, NO_LIMITS).requests if auth.is_enabled else 0

    def note_rest(self, user: str) -> None:
        """Count and log that a user's long-running reads are being paused because of the user's request limit."""
        self.note(user, "requests", is_refused=False)
        allowed = self.requests_per_s(user)
        self.log("client.limit.delayed", client=None, user=user, peer=None, limit="requests", allowed=allowed)

    def refusal(self, sink: Sink, user: str, name: str) -> ApiError:
        """Count and log a refusal by a limit, and return its error."""
        self.note(user, name, is_refused=True)
        limit = getattr(self.accounts[user].limits, name)
        self.log("client.limit.refused", **client_of(sink), limit=name, allowed=limit)
        return ResourceExhausted(limit_text(user, name, limit))

    def _tick(self) -> None:
        """Forward the delayed requests that can now get their tokens, and refuse those that have waited too long."""
        for name in [*self.backlog]:
            account = self._account(name)
            passed = list[_Request]()
            late = list[tuple[_Request, str]]()
            waiting, account.waiting, now = account.waiting, [], self.clock()
            account.awaited.clear()
            for request in waiting:
                is_late = request.deadline <= now
                is_release = self._has_become_release(account, request)
                missing = "" if is_release else self._take(account, request, is_late=is_late)
                if not missing:
                    passed.append(request)
                    self._refund(account, request)
                elif is_late:
                    late.append((request, missing))
                    account.keep_place(request)
                else:
                    account.waiting.append(request)
            account.waiting_bytes = sum(request.memory_bytes for request in account.waiting)
            if not account.waiting:
                account.awaited.clear()
                del self.backlog[name]
            # Forward and answer only after the queue is consistent again, because an answer can immediately bring the
            # client's next request into the limiter.
            self._pass(passed)
            for request, missing in late:
                if request.may_be_release:
                    self._answer(request, not_current(f"{self.options.name} has not caught up with the leader"))
                else:
                    self._refuse(account, request, missing)

    def _account(self, name: str) -> Account:
        account = self.accounts.get(name) or self.accounts.setdefault(name, Account(name))
        account.fill(self.machine.auth.limits.get(name, NO_LIMITS), self.clock())
        return account

    def _is_release(self, account: Account, request: _Request) -> bool:
        """Return True if a write skips the queue because it is a release: it deletes keys or revokes a lease.

        A client's registration can skip the queue too, because it must be applied before the client's first release.
        """
        if request.written_bytes:
            return request.write[2] is not None and _may_delete_fence(request) and self._frees(account, request)
        if deleted := deletes_of(request.code, request.arguments):
            self._refuse_overtaken(account, request.sink, deleted)
        elif request.code != Op.LEASE_REVOKE:
            return request.code == Op.REGISTER and account.take_spare()
        return self._frees(account, request) or account.take_spare()

    def _has_become_release(self, account: Account, request: _Request) -> bool:
        """Return True if a delayed write turns out to delete keys or revoke a lease, now that more entries are applied.

        When the write arrived, this member may not yet have applied the keys or the lease that its client had seen.
        """
        return request.judged_at not in (None, self.machine.applied_index) and self._frees(account, request)

    def _frees(self, account: Account, request: _Request) -> bool:
        """Return True if a write would revoke a lease or delete keys in the current state.

        A write that also contains puts qualifies only if it deletes its own fence key, the key whose create revision it
        is conditional on. A worker does that when it gives a queue item back. The write's bytes are then charged here.
        This cannot be used to evade the rate limit: it works only once for each put of the fence key, and that put was
        itself rate-limited.
        """
        machine = self.machine
        request.judged_at = self.machine.applied_index
        if request.code == Op.LEASE_REVOKE:
            return request.arguments[0] in machine.auth.leases
        deleted = [one for taken in self._operations_of(account.name, request) for one in deletes_of(*taken)]
        if not request.written_bytes:
            return any(machine.index.keys.slice(start, end, 1) for start, end in deleted)
        key, fence = request.write[2]
        state = machine.index.state(key)
        if is_release := interval(key, b"") in deleted and state is not None and state[CREATE] == fence:
            account.take_bytes(request.written_bytes)
        return is_release

    def _refund(self, account: Account, request: _Request) -> None:
        """Refund the bytes of a delayed transaction whose compares now select a branch that writes nothing.

        Several workers may be waiting to take the same queue item, and only one wins. Charging all of them would waste
        most of the user's write rate.
        """
        if request.written_bytes and request.code == Op.TXN:
            taken = self._operations_of(account.name, request)
            if not any(written_bytes(*one, self.machine.value_bytes) for one in taken):
                account.take_bytes(-request.written_bytes)

    def _operations_of(self, user: str, request: _Request) -> list[tuple[int, list[Any]]]:
        """Return the operations that a write would perform in the current state.

        If one slice of work is not enough to find out which branch of a transaction runs, return the whole transaction.
        """
        machine = self.machine
        try:
            if machine.auth.merge_slice(user):
                # Check permissions first. Otherwise the response time would reveal something about keys and values that
                # the user may not read.
                machine.auth.check(user, request.code, request.arguments)
                if request.code == Op.TXN:
                    next(machine.read_branch(request.arguments))
        except StopIteration as stop:
            return [*taken_operations_of(stop.value[0])]
        except ApiError:
            return []
        return [(request.code, request.arguments)]

    def _refuse_overtaken(self, account: Account, sink: Sink, deleted: list[Interval]) -> None:
        """Refuse a connection's delayed puts of keys that a later delete from the same connection covers.

        S26: a lock contender that gives up deletes its key. If the delete overtook the delayed put, the key would be
        created afterwards and hold the lock for nobody. coord's clients prevent this with sequence numbers, but etcd's
        clients have none.
        """

        def is_overtaken(one: _Request) -> bool:
            if not one.written_bytes or one.write[0] or _connection_of(one.sink) is not _connection_of(sink):
                return False
            keys = [put[0] for put in puts_of(one.code, one.arguments)]
            return any(start <= key and (end is None or key < end) for key in keys for start, end in deleted)

        self._give_up(account, is_overtaken)

    def _give_up(self, account: Account, chosen: Callable[[_Request], bool]) -> None:
        """Refuse the delayed requests for which `chosen` returns True, without waiting for their deadlines."""
        for request in self._drop(account, chosen):
            self._refuse(account, request, request.missing)

    def _take(self, account: Account, request: _Request, *, is_late: bool = False) -> str:
        """Return the name of the limit that delays a request.

        If none does, take its tokens and return an empty string.
        """
        connection = _connection_of(request.sink)
        limits = account.limits
        if isinstance(connection, Activity) and connection.is_open and not self._serves(account, connection):
            return "connections"
        if request.code == Op.LEASE_GRANT and not is_late:
            if 0 < limits.leases <= len(self.machine.auth.leases.by_user.get(account.name, ())):
                return "leases"
        elif request.code == Method.WATCH_CREATE:
            if not is_late and 0 < limits.watches <= self.watches_by_user[account.name]:
                return "watches"
            if any(request.arguments[2:3]):
                # This watch has a start revision, so it may be resuming. After a failover all watches resume at once,
                # and a refusal would end them, so such watches may be delayed but are then let through.
                is_crowded = len(account.waiting) >= USER_WAITING_MAX // 2
                is_crowded |= account.waiting_bytes >= USER_WAITING_BYTES_MAX // 2
                return "" if is_late or is_crowded or account.take_spare() else "requests"
        return account.take(request)

    def _serves(self, account: Account, connection: Activity) -> bool:
        """Return True if a connection is within the limit, or holds a lease or a watch, which no limit may end.

        Such a connection is served in full, because keeping it open while refusing its requests would save nothing. A
        worker would then keep its partitions and its position in a queue without doing any work, and others would wait
        for it in vain.
        """
        return (
            account.admits(connection) or connection.watches > 0 or any(map(self.machine.lease_ttl, connection.leases))
        )

    def _admit(self, account: Account, request: _Request) -> bool:
        if not (missing := self._take(account, request)):
            return True
        self.backlog[account.name] = account
        if len(account.waiting) >= USER_WAITING_MAX or account.waiting_bytes >= USER_WAITING_BYTES_MAX:
            self._refuse(account, request, missing)
            return False
        wait_s = min(USER_WAIT_S_MAX, request.timeout_ms / 1000 * _WAIT_SHARE or USER_WAIT_S_MAX)
        request.deadline = self.clock() + wait_s
        request.memory_bytes = size_of(request.write or request.arguments)
        request.missing = missing
        account.enqueue(request, self.clock())
        if request.may_be_release:
            self.after_read_index(request.confirm, request.deadline)
        self.note(account.name, missing, is_refused=False)
        self.log(
            "client.limit.delayed", **client_of(request.sink), limit=missing, allowed=getattr(account.limits, missing)
        )
        self.loop.wake_for_requests()  # an idle node would otherwise skip its ticks
        return False

    def _refuse(self, account: Account, request: _Request, name: str) -> None:
        error = self.refusal(request.sink, account.name, name)
        # If the refused write may release a lock or a lease, which this member can miss while it lags, answer
        # `Unavailable`. Clients retry after that error, so the release is not lost.
        self._answer(request, Unavailable(error.text) if request.may_be_release else error)

    def _answer(self, request: _Request, error: ApiError) -> None:
        self.outbox.refuse(request.sink, [(request.request_id, 0)], error)
        self.loop.wake_for_requests()

    def _cancel(self, sink: Sink, request_id: int) -> None:
        """Remove a delayed read that its client has cancelled, and answer it with `CANCELED`."""
        if (request := self._find(sink, request_id)) is not None and request.frame is None:
            self._drop(self.backlog[sink.login.name], lambda one: one is request)
            self.outbox.refuse(sink, [(request_id, 0)], ApiError("request canceled", code=Code.CANCELED))

    def _find(self, sink: Sink, request_id: int) -> _Request | None:
        account = self.backlog.get(sink.login.name)
        waiting = reversed(account.waiting) if account else ()
        return next((one for one in waiting if one.request_id == request_id and one.sink is sink), None)

    def _drop(self, account: Account, chosen: Callable[[_Request], bool]) -> list[_Request]:
        if dropped := list(filter(chosen, account.waiting)):
            gone = set(dropped)
            account.waiting = [request for request in account.waiting if request not in gone]
        return dropped

    def _pass(self, requests: Sequence[_Request]) -> None:
        """Forward requests in order. Consecutive writes that arrived in the same frame are forwarded together."""
        for _, group in groupby(requests, lambda request: id(request.frame or request)):
            some = list(group)
            first = some[0]
            if first.frame is None:
                self.pass_request(first.sink, first.request_id, first.code, _left_ms(first), first.arguments)
                continue
            ids = [(one.request_id, _left_ms(one)) for one in some]
            writes = [one.write for one in some]
            self.pass_writes(first.sink, *first.frame, ids, encode(writes), writes)
            for one in some:
                if one.lock_note is not None:
                    self.pass_lock_note(one.sink, one.request_id, *one.lock_note)

    # ---- usage statistics and connection counts

    def _on_closed(self, connection: Activity, users: list[str]) -> None:
        for name in users:
            if name in self.accounts:
                self.accounts[name].connections.discard(connection)

    def _count(self) -> None:
        """Update each user's average rates, and recount each user's connections, including idle ones."""
        auth = self.machine.auth
        now = self.clock()
        if not (auth.limits or self.accounts) or (took_s := now - self._counted_at) < _COUNT_INTERVAL_S:
            return
        self._counted_at = now
        limited = auth.limits if auth.is_enabled else {}
        self.accounts = {name: one for name, one in self.accounts.items() if name in limited or name in self.backlog}
        clients: dict[str, list[ConnectedClient]] = {}
        for client, _ in self.connected.opened() if limited else ():
            for name in filter(limited.__contains__, users_of(client)):
                clients.setdefault(name, []).append(client)
        for name in {**self.accounts, **clients}:
            account = self._account(name)
            for place, average_s in enumerate(_AVERAGE_S):
                rate = account.taken[place] / took_s
                account.taken[place] = 0
                account.rates[place] = rate + (account.rates[place] - rate) * exp(-took_s / average_s)
            self._count_connections(account, clients.get(name, []), now)

    def _count_connections(self, account: Account, clients: list[ConnectedClient], now: float) -> None:
        """Reassign a user's connection slots: first to the connections that already have one, then to the oldest.

        A connection that has gone unserved for `_EXCESS_S` is closed.
        """
        placed = account.connections
        found_at = account.excess
        account.connections = set()
        account.excess = {}
        for client in sorted(clients, key=lambda one: one.activity not in placed):
            if not self._serves(account, activity := client.activity):
                since = account.excess[activity] = found_at.get(activity, now)
                if now - since >= _EXCESS_S:
                    self.note(account.name, "connections", is_refused=True)
                    who = {"client": client.name or None, "user": account.name, "peer": client.peer}
                    self.log("client.limit.refused", **who, limit="connections", allowed=account.limits.connections)
                    client.drop(f"too many connections: the limit for this user is {account.limits.connections}")


def _connection_of(sink: Sink) -> object:
    """Return an object that identifies the connection of a sink. Several sinks can belong to one connection."""
    return sink.activity if isinstance(sink, ClientSink) else sink


def _may_delete_fence(request: _Request) -> bool:
    return interval(request.write[2][0], b"") in deletes_of(request.code, request.arguments)


def _left_ms(request: _Request) -> int:
    """Return a request's timeout, reduced by the maximum waiting time if the request was delayed.

    The answer must arrive within the original timeout, or the client would consider this member broken.
    """
    if not request.deadline or not request.timeout_ms:
        return request.timeout_ms
    return request.timeout_ms - int(min(USER_WAIT_S_MAX * 1000, request.timeout_ms * _WAIT_SHARE))
