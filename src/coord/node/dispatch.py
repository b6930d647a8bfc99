"""Dispatches all requests that are not writes, by the methods of coord.cddl.

A read's `serve` runs once a ReadIndex round confirms that the state here is current. Lease renewals (S22) wait for a
round too, and so do watches without a start revision. A watch with one is created at once, as long as there is a leader
(S30). Requests that depend on the leader's clock, or that change the membership, go through `LeaderProxy`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final, cast

from attrs import define, field

from coord import errors
from coord.codec import array_head, encode
from coord.errors import ApiError, InvalidArgument, Unimplemented
from coord.limits import PEER_SEND_BUFFER_HIGH_BYTES, READ_SMALL_BYTES, REPLY_BYTES_MAX, REQUEST_TIMEOUT_MS_MAX
from coord.mvcc.auth.store import AuthStore
from coord.mvcc.machine import StateMachine
from coord.mvcc.ranges import encode_range, is_in_key_order
from coord.mvcc.slicing import SliceBudget
from coord.node.clients.logins import Logins
from coord.node.clients.outbox import Outbox
from coord.node.clients.replies import reply_error, reply_value
from coord.node.clients.sink import ClientSink
from coord.node.inspect.locks import holder_for
from coord.node.leader_proxy import LeaderProxy, PeerCaller
from coord.node.leases.lessor import Lessor
from coord.node.leases.lookahead import Lookahead
from coord.node.locks.waits import LockWaits
from coord.node.members.change_requests import ChangeRequests
from coord.node.members.listing import Listing
from coord.node.ports import Sink
from coord.node.reads.long_reads import SMALL_RESULT_BYTES
from coord.node.reads.read import Read, Steps, size_of
from coord.node.reads.reader import Reader
from coord.node.reads.sorted_lists import sorted_list
from coord.node.reads.views import SlicedSink, View
from coord.node.slow_requests import LATE_S
from coord.node.snapshots.backups import Backups
from coord.node.watches.watch_broadcaster import WatchBroadcaster
from coord.node.watches.watcher import Watch, WatchFilter, WatchSet
from coord.node.writes.audit import Audit
from coord.protocol.locks import LockWait, check_lock
from coord.protocol.ops import CLUSTER_CHANGES, Method
from coord.protocol.ranges import RangeRequest, parse_range
from coord.protocol.requests import SHAPES, Privilege, check_request

_Handler = Callable[[Sink, int, float, list[Any]], None]
_RANGE: Final = Method.RANGE
_VIEW_KEYS: Final = 100
_WITHOUT_LOGIN: Final = frozenset(int(method) for method in Method if SHAPES[method].privilege is Privilege.ANYBODY)
"""Methods of requests that need no user."""
_AUTH_READS: Final = (Method.AUTH_STATUS, Method.USER_LIST, Method.USER_GET, Method.ROLE_LIST, Method.ROLE_GET)
_CHECKED_BY_THEMSELVES: Final = frozenset((Method.RANGE, Method.RANGE_PAGE, Method.TXN, Method.CANCEL))
"""A cancel has no reply that could say what is wrong with it."""


@define
class Dispatcher:
    """Gives each request to the actor that serves it. `status` returns the result of `Method.STATUS`.

    `alarms` returns the active alarms, as `(member, alarm)`.
    """

    machine: StateMachine
    reader: Reader
    leases: Lessor
    watches: WatchBroadcaster
    outbox: Outbox
    clock: Callable[[], float]
    request_timeout_s: float
    max_txn_ops: int
    status: Callable[[], list[Any]]
    alarms: Callable[[], list[tuple[int, int]]]
    leader_proxy: LeaderProxy
    changes: ChangeRequests
    backups: Backups
    logins: Logins
    audit: Audit
    lookahead: Lookahead
    listing: Listing
    locks: LockWaits
    _handlers: dict[int, _Handler] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._handlers = {
            Method.RANGE: self._range,
            Method.RANGE_PAGE: self._range_page,
            Method.TXN: self._txn,
            Method.LEASE_TIME_TO_LIVE: self._time_to_live,
            Method.LEASE_LEASES: self._lease_list,
            Method.LEASE_KEEP_ALIVE: self._keep_alive,
            Method.WATCH_CREATE: self._watch_create,
            Method.WATCH_CANCEL: self._watch_cancel,
            Method.WATCH_PROGRESS: self._watch_progress,
            Method.LOCK_WAIT: self._lock_wait,
            Method.CANCEL: self._cancel,
            Method.STATUS: self._status,
            Method.MEMBER_LIST: self._member_list,
            Method.HASH_KV: self._hash_kv,
            Method.ALARM_LIST: self._alarm_list,
            Method.SNAPSHOT: self._snapshot,
            Method.AUTHENTICATE: self.logins.log_in,
            Method.PASSWORD_HASH: self.logins.hash,
            Method.CLIENT_LIST: self.logins.list_clients,
            **{method: partial(self._auth, method) for method in _AUTH_READS},
        }
        # Ranges are frequent, and are checked when they are parsed. So are transactions, with all that is in them.
        for code in self._handlers.keys() - _CHECKED_BY_THEMSELVES:
            self._handlers[code] = partial(_checked, code, self._handlers[code])
        # Changes of the cluster are checked where they are made, which may be on another member.
        for method in CLUSTER_CHANGES:
            self._handlers[method] = partial(self._change, method)

    def add(self, method: Method, handler: _Handler) -> None:
        """Let `handler` serve a method. Arguments and permissions are checked first, except those on keys."""

        def checked(sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
            check_request(method, arguments)
            if self.machine.auth.is_enabled and SHAPES[method].privilege is not Privilege.KEYS:
                self.machine.auth.check(sink.login.name, method, arguments)
            handler(sink, request_id, deadline, arguments)

        self._handlers[method] = checked

    def dispatch(self, sink: Sink, request_id: int, method: int, timeout_ms: int, arguments: list[Any]) -> None:
        """Handle one request. If it is wrong, the reply says so."""
        handler = self._handlers.get(method)
        timeout_s = min(timeout_ms, REQUEST_TIMEOUT_MS_MAX) / 1000 if timeout_ms else self.request_timeout_s
        try:
            if handler is None:
                raise Unimplemented(f"unknown method {method}")
            auth = self.machine.auth
            if auth.is_enabled and sink.login is not auth.last_valid_login and method not in _WITHOUT_LOGIN:
                auth.check_login(sink.login)
            now = self.reader.now = self.clock()
            handler(sink, request_id, now + timeout_s, arguments)
        except ApiError as error:
            self.audit.log_denied(sink.login, method, error)
            self.outbox.reply(sink, reply_error(request_id, self.machine.revision, error))

    def _range(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        if len(arguments) == 1 and type(arguments[0]) is bytes and 0 < len(arguments[0]) <= READ_SMALL_BYTES:
            read = Read(sink, request_id, deadline, partial(self._get, arguments[0]))
            read.method, read.arguments, read.key = _RANGE, arguments, arguments[0]
            self.reader.linearizable(read)
            return
        request = parse_range(arguments)
        serve = partial(self._serve_range, sink, request_id, request)
        self._queue_range(Read(sink, request_id, deadline, serve), request, arguments)

    def _range_page(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        request = parse_range(arguments)
        if request.count_only or not is_in_key_order(request):
            raise InvalidArgument("coord: a page has keys in their order: send a range to count or to sort")
        serve = partial(self.reader.range, request, is_page=True)
        self._queue_range(Read(sink, request_id, deadline, serve), request, arguments)

    def _queue_range(self, read: Read, request: RangeRequest, arguments: list[Any]) -> None:
        read.min_revision = request.min_revision
        read.method, read.arguments, read.size_bytes = _RANGE, arguments, len(request.key) + len(request.range_end)
        if request.serializable:
            self.reader.serializable(read)
        else:
            self.reader.linearizable(read)

    def _get(self, key: bytes) -> bytes:
        self.reader.ranges_served += 1
        record = self.machine.get(key)
        return encode_range(([], False, 0) if record is None else ([record], False, 1))

    def _serve_range(self, sink: Sink, request_id: int, request: RangeRequest) -> bytes | Steps | None:
        if not isinstance(sink, SlicedSink) or not sink.takes_view(request_id):
            return self._get(request.key) if request.is_plain_get else self.reader.range(request)
        size_bytes = len(request.key) + len(request.range_end)
        is_streamed = sink.streams(request_id)
        if is_streamed or self._has_many_keys(request):
            self.reader.ranges_served += 1
            view = self.reader.views.open(self.machine.revision, [request], None, size_bytes)
            view.holds_compaction = not is_streamed
            self._reply_from(sink, request_id, view)
            return None
        if request.is_plain_get:
            return self._get(request.key)
        return self._from_view(sink, request_id, self.reader.range(request), request, size_bytes)

    def _has_many_keys(self, request: RangeRequest) -> bool:
        """Return True if a view is faster than a reply, which the gateway would decode again."""
        if not request.range_end or request.count_only or request.has_filter or 0 < request.limit < _VIEW_KEYS:
            return False
        return (
            is_in_key_order(request) and len(self.machine.index.keys.slice(*request.interval, _VIEW_KEYS)) == _VIEW_KEYS
        )

    def _from_view(
        self, sink: SlicedSink, request_id: int, steps: Steps, request: RangeRequest | list[Any], size_bytes: int
    ) -> Steps:
        """Answer a range or a transaction at once if that takes one step and little memory, or else from a view."""
        try:
            next(steps)
        except StopIteration as stop:
            reply: bytes = stop.value
            if len(reply) <= SMALL_RESULT_BYTES or not sink.is_slow():
                return reply
        steps.close()
        revision = self.machine.revision
        if isinstance(request, RangeRequest):
            view = self.reader.views.open(revision, [request], None, size_bytes)
        else:
            plan, ranges = yield from self.machine.read_branch(request)
            view = self.reader.views.open(revision, ranges, plan, size_bytes)
        self._reply_from(sink, request_id, view)
        return None

    def _reply_from(self, sink: SlicedSink, request_id: int, view: View) -> None:
        began = self.clock()

        def note_if_late() -> None:
            if (took_s := self.clock() - began) >= LATE_S:
                keys = [request.key for request, _ in view.ranges[:1]]
                self.reader.slow.read_answered(cast("Sink", sink), _RANGE, keys, {"send": took_s}, error=view.error)

        view.on_close = note_if_late
        sink.reply_from(request_id, view)

    def _txn(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        serve, is_serializable = self.machine.read_txn(arguments, self.max_txn_ops)
        size_bytes = size_of(arguments)
        read = Read(sink, request_id, deadline, serve, method=Method.TXN, arguments=arguments, size_bytes=size_bytes)
        if isinstance(sink, SlicedSink) and sink.takes_view(request_id):
            read.serve = lambda: self._from_view(sink, request_id, serve(), arguments, size_bytes)
        if is_serializable:
            ranges = [inner for branch in arguments[1:] for _, inner in branch]
            read.min_revision = max(inner[13] if len(inner) > 13 else 0 for inner in ranges)
            self.reader.serializable(read)
        else:
            self.reader.linearizable(read)

    def _time_to_live(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        lease, with_keys = arguments if len(arguments) > 1 else (arguments[0], False)

        def serve() -> Steps:
            auth = self.machine.auth
            if not self.leases.is_leading:
                self._forward(sink, request_id, deadline, Method.LEASE_TIME_TO_LIVE, arguments)
                return None
            granted_s = self.machine.lease_ttl(lease)
            if not granted_s:
                return encode([lease, -1, 0, []])
            keys = list(auth.leases.attached(lease)) if with_keys else []
            holder = holder_for(self.machine, sink.login.name, lease)
            tail = b"" if holder is None else encode(holder)
            head = array_head(5 if tail else 4) + encode([lease, self.leases.remaining_s(lease), granted_s])[1:]
            if auth.is_enabled:
                yield from auth.check_reading(sink.login.name, lease, keys, SliceBudget())
            # A larger answer would break the link to the member that asks.
            bytes_max = PEER_SEND_BUFFER_HIGH_BYTES if isinstance(sink, PeerCaller) else REPLY_BYTES_MAX
            return head + (yield from sorted_list(keys, bytes_max)) + tail

        # The keys are left out of the reader's check, because `serve` checks them in slices.
        read = Read(sink, request_id, deadline, serve, method=Method.LEASE_TIME_TO_LIVE, arguments=[lease])
        self._on_leader(read, arguments)

    def _lease_list(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:

        def serve() -> Steps:
            auth, order = self.machine.auth, self.leases.order()
            leases = [lease for lease, *_ in auth.leases.copy()]
            budget = SliceBudget()
            for lease in leases if auth.is_enabled else ():
                yield from auth.check_reading(sink.login.name, lease, list(auth.leases.attached(lease)), budget)
            return (yield from sorted_list(leases, REPLY_BYTES_MAX, order))

        self.reader.linearizable(Read(sink, request_id, deadline, serve, method=Method.LEASE_LEASES))

    def _keep_alive(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        ids = arguments[0]
        if not ids or not all(type(lease) is int for lease in ids):
            raise InvalidArgument("lease-keep-alive needs a list of lease ids")
        if isinstance(sink, ClientSink):
            sink.activity.note_leases(filter(self.machine.lease_ttl, ids))
        read = Read(sink, request_id, deadline, lambda: self._renew(read, arguments))
        read.method, read.arguments, read.size_bytes = Method.LEASE_KEEP_ALIVE, arguments, size_of(ids)
        read.is_due = self.lookahead.due_check(ids, sink.login.name)
        self._on_leader(read, arguments)

    def _on_leader(self, read: Read, arguments: list[Any]) -> None:
        """Serve a read on the leader, because only the leader counts the time of leases."""
        if self.leader_proxy.is_leader:
            self.reader.linearizable(read)
        else:
            self.leader_proxy.forward(read.sink, read.request_id, read.deadline, read.method, arguments)

    def _forward(self, sink: Sink, request_id: int, deadline: float, method: Method, arguments: list[Any]) -> None:
        # S9: this member led when it took the request, but no longer does. What it knows of its leases is void.
        self.leader_proxy.forward(sink, request_id, deadline, method, arguments)

    def _renew(self, read: Read, arguments: list[Any]) -> bytes | None:
        if not self.leases.led_term:
            self._forward(read.sink, read.request_id, read.deadline, Method.LEASE_KEEP_ALIVE, arguments)
            return None
        ids = self.lookahead.not_ending(arguments[0])
        if expiring := self.leases.is_expiring(ids):
            # The expiry is in the log. Its result decides the answer, and is known soon.
            self.reader.park(read, lambda: not self.leases.is_expiring(self.lookahead.not_ending([expiring])))
        elif missed := self.leases.clear_checkpoints(ids):
            self.reader.park(read, lambda: not self.leases.is_clearing(missed))
        else:
            return encode(self.leases.renew(ids))
        return None

    def _watch_create(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        watch = _parse_watch(sink, arguments)

        def serve() -> bytes:
            start = self.watches.create(watch)
            return encode([watch.id, start])

        read = Read(sink, request_id, deadline, serve, method=Method.WATCH_CREATE, arguments=arguments)
        read.size_bytes = len(watch.key) + len(watch.range_end)
        if watch.next_revision > 0 and self.reader.can_read_index:
            self.reader.serializable(read)
        else:
            self.reader.linearizable(read)

    def _watch_cancel(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        existed = self.watches.cancel(sink, arguments[0])
        self.outbox.reply(sink, reply_value(request_id, self.machine.revision, existed))

    def _watch_progress(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:

        def answer(revision: int | None) -> None:
            if revision is None:
                reply = reply_error(request_id, self.machine.revision, errors.request_timed_out())
            else:
                reply = reply_value(request_id, self.machine.revision, revision)
            self.outbox.reply(sink, reply)

        self.watches.when_synced(sink, deadline, answer)

    def _lock_wait(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        wait = LockWait(*arguments)
        check_lock(wait.key, wait.kind, wait.permits)
        read = Read(sink, request_id, deadline, partial(self.locks.add, sink, request_id, wait))
        read.method, read.arguments, read.size_bytes = Method.LOCK_WAIT, arguments, len(wait.key)
        if wait.is_serializable:
            read.min_revision = wait.create_revision
            self.reader.serializable(read)
        else:
            # S20: the key may be long gone, and this member may not know it yet.
            self.reader.linearizable(read)

    def _cancel(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        # A cancel has no reply. A write cannot be cancelled, and is answered as usual.
        if arguments and type(arguments[0]) is int:
            self.reader.cancel(sink, arguments[0])
            self.locks.cancel(sink, arguments[0])
            self.leader_proxy.cancel(sink, arguments[0])

    def _change(self, method: Method, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        self.audit.log_order(sink, request_id, method, arguments)
        if self.leader_proxy.is_leader:
            if self.machine.auth.is_enabled:
                self.machine.auth.check(sink.login.name, method, arguments)
            self.changes.submit(sink, request_id, deadline, method, arguments)
        else:
            self.leader_proxy.forward(sink, request_id, deadline, method, arguments)

    def _status(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        self.outbox.reply(sink, reply_value(request_id, self.machine.revision, self.status()))

    def _member_list(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        read = Read(sink, request_id, deadline, self._members, method=Method.MEMBER_LIST)
        if arguments and arguments[0]:
            self.reader.linearizable(read)
        else:
            self.reader.serializable(read)

    def _members(self) -> bytes:
        members = sorted(self.machine.members.values(), key=lambda member: member.id)
        return encode([self.listing.to_wire(member) for member in members])

    def _hash_kv(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        revision = arguments[0] if arguments else 0
        read = Read(sink, request_id, deadline, lambda: self._hash(revision), method=Method.HASH_KV)
        self.reader.linearizable(read)

    def _hash(self, revision: int) -> Generator[None, None, bytes]:
        at = revision if revision > 0 else self.machine.revision
        if at > self.machine.revision:
            raise errors.future_revision()
        hashed, compact_revision = yield from self.machine.hash_kv(at)
        return encode([hashed, compact_revision, at])

    def _alarm_list(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        read = Read(sink, request_id, deadline, lambda: encode([list(alarm) for alarm in self.alarms()]))
        read.method = Method.ALARM_LIST
        self.reader.linearizable(read)

    def _auth(self, method: int, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        read = Read(sink, request_id, deadline, lambda: _read_auth(self.machine.auth, method, arguments))
        read.method, read.arguments, read.size_bytes = method, arguments, size_of(arguments)
        self.reader.linearizable(read)

    def _snapshot(self, sink: Sink, request_id: int, deadline: float, arguments: list[Any]) -> None:
        backup, offset, is_serializable, is_for_etcd = arguments + [0, 0, False, False][len(arguments) :]
        if self.machine.auth.is_enabled:
            self.machine.auth.check(sink.login.name, Method.SNAPSHOT, arguments)
        if backup:
            self.backups.fetch(sink, request_id, backup, offset)
            return
        self.audit.log_order(sink, request_id, Method.SNAPSHOT, arguments)
        begin = partial(self.backups.begin, sink, is_for_etcd=is_for_etcd)
        read = Read(sink, request_id, deadline, begin, method=Method.SNAPSHOT)
        if is_serializable:
            self.reader.serializable(read)
        else:
            self.reader.linearizable(read)


def _checked(
    method: int, handler: _Handler, sink: Sink, request_id: int, deadline: float, arguments: list[Any]
) -> None:
    check_request(method, arguments)
    handler(sink, request_id, deadline, arguments)


def _parse_watch(sink: Sink, arguments: list[Any]) -> Watch:
    defaults = [b"", b"", 0, 0, False, False, False, False, False]
    key, range_end, start, watch_id, *options = arguments + defaults[len(arguments) :]
    if watch_id < 0:
        raise InvalidArgument(f"watch-create: watch-id {watch_id} is negative")
    no_put, no_delete, prev_kv, progress_notify, fragment = options
    return Watch(
        WatchSet(sink),
        key or b"\0",
        range_end,
        id=watch_id,
        next_revision=start,
        filter=WatchFilter(no_put, no_delete) if no_put or no_delete else None,
        prev_kv=prev_kv,
        progress_notify=progress_notify,
        fragment=fragment,
    )


def _read_auth(auth: AuthStore, method: int, arguments: list[Any]) -> bytes:
    """Return the result of one of `_AUTH_READS`. Raises `ApiError` if there is no such user or role."""
    if method == Method.AUTH_STATUS:
        return encode([auth.is_enabled, auth.revision])
    if method == Method.USER_LIST:
        return encode(sorted(auth.users))
    if method == Method.ROLE_LIST:
        return encode(sorted(auth.roles))
    name = arguments[0]
    return encode(auth.roles_of(name) if method == Method.USER_GET else auth.permissions(name))
