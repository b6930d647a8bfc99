"""Routes every request that is not a write to its handler, by its method in coord.cddl.

A linearizable read's `serve` function runs once a ReadIndex round confirms that this member's state is current. Lease
renewals (S22) wait for a round too, and so do watches without a start revision. A watch with a start revision is
created at once, as long as there is a leader (S30). Requests that depend on the leader's clock, or that change the
membership, are forwarded to the leader by `LeaderProxy`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast

from attrs import define, evolve, field

from coord import errors
from coord.codec import array_head, encode
from coord.errors import InvalidArgument, Unimplemented
from coord.limits import PEER_SEND_BUFFER_HIGH_BYTES, READ_SMALL_BYTES, REPLY_BYTES_MAX, REQUEST_TIMEOUT_MS_MAX
from coord.mvcc.auth.store import AuthStore
from coord.mvcc.reads.ranges import encode_range, is_in_key_order
from coord.mvcc.slicing import SliceBudget, Steps
from coord.node.clients.logins import Logins
from coord.node.core.context import Part
from coord.node.core.ports import Sink
from coord.node.core.request import Request, Serve, size_of
from coord.node.core.sink import ClientSink
from coord.node.core.slow_requests import LATE_S
from coord.node.deals.waits import DealWaits
from coord.node.leases.lessor import Lessor
from coord.node.leases.lookahead import Lookahead
from coord.node.locks.lists import holder_for
from coord.node.locks.waits import LockWaits
from coord.node.membership.change_requests import ChangeRequests
from coord.node.peers.calls import PeerCaller
from coord.node.peers.leader_proxy import LeaderProxy
from coord.node.reads.long_reads import SMALL_RESULT_BYTES
from coord.node.reads.reader import Reader
from coord.node.reads.sorted_lists import sorted_list
from coord.node.reads.views import ReadView, SlicedSink
from coord.node.snapshots.backups import BackupReport, Backups
from coord.node.watches.watch_broadcaster import WatchBroadcaster
from coord.node.watches.watcher import Watch, WatchFilter, WatchSet
from coord.node.writes.audit import Audit
from coord.protocol.locks import LockWait, check_lock
from coord.protocol.lost_sessions import REASON_CHARACTERS_MAX, bounded_keys, checked_cause
from coord.protocol.ops import Method
from coord.protocol.ranges import RangeRequest, parse_range
from coord.protocol.requests import CLUSTER_CHANGES, SHAPES, Privilege, check_request

type _Handler = Callable[..., None]
"""A handler takes the `Request`, and then its validated arguments. Its defaults fill in omitted arguments."""
_RANGE: Final = Method.RANGE
_VIEW_KEYS: Final = 100
_WITHOUT_LOGIN: Final = frozenset(int(method) for method in Method if SHAPES[method].privilege is Privilege.ANYBODY)
"""The methods that a client may call without logging in."""
_AUTH_READS: Final = (
    Method.AUTH_STATUS,
    Method.USER_LIST,
    Method.USER_GET,
    Method.USER_DETAILS,
    Method.ROLE_LIST,
    Method.ROLE_GET,
)
_CHECKED_BY_THEMSELVES: Final = frozenset(
    map(int, (_RANGE, Method.RANGE_PAGE, Method.TXN, Method.CANCEL, *CLUSTER_CHANGES))
)
"""The methods whose arguments `dispatch` does not validate. Their handlers get only the `Request`.

Ranges and transactions are validated when they are parsed. Cluster changes are validated where they are carried out,
which may be on another member. A cancel has no reply that could report an invalid argument."""
_AUTHORIZED_LATER: Final = frozenset(
    {method for method in Method if SHAPES[method].privilege in (Privilege.KEYS, Privilege.ANYBODY)}
    | {*_AUTH_READS, Method.LEASE_LEASES, Method.HASH_KV, Method.CLIENT_LIST}
    | {Method.STATUS, Method.MEMBER_LIST, Method.ALARM_LIST}
)
"""The methods for which `dispatch` does not check permissions, because they need at most a valid login, or are checked
later by the reader, against the state that they read.

Cluster changes are checked by the leader. `dispatch` checks the remaining methods immediately."""


@define(eq=False, repr=False)
class Dispatcher(Part):
    """Gives each request to the part that serves it. `status` returns the result of `Method.STATUS`.

    `alarms` returns the active alarms, as `(member, alarm)`.
    """

    reader: Reader
    leases: Lessor
    watches: WatchBroadcaster
    status: Callable[[], list[Any]]
    alarms: Callable[[], list[tuple[int, int]]]
    leader_proxy: LeaderProxy
    changes: ChangeRequests
    backups: Backups
    logins: Logins
    audit: Audit
    lookahead: Lookahead
    locks: LockWaits
    deals: DealWaits
    _handlers: dict[int, _Handler] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._handlers = {
            Method.RANGE: self._range,
            Method.RANGE_PAGE: self._range_page,
            Method.TXN: self._txn,
            Method.LEASE_TIME_TO_LIVE: self._time_to_live,
            Method.LEASE_LEASES: self._lease_list,
            Method.LEASE_KEEP_ALIVE: self._keep_alive,
            Method.SESSION_LOST: self._session_lost,
            Method.REVISION_SEEN: self._revision_seen,
            Method.WATCH_CREATE: self._watch_create,
            Method.WATCH_CANCEL: self._watch_cancel,
            Method.WATCH_PROGRESS: self._watch_progress,
            Method.LOCK_WAIT: self._lock_wait,
            Method.DEAL: self.deals.add,
            Method.CANCEL: self._cancel,
            Method.STATUS: self._status,
            Method.MEMBER_LIST: self._member_list,
            Method.HASH_KV: self._hash_kv,
            Method.ALARM_LIST: self._alarm_list,
            Method.SNAPSHOT: self._snapshot,
            Method.BACKUP_REPORT: self._backup_report,
            Method.AUTHENTICATE: self.logins.log_in,
            Method.PASSWORD_HASH: self.logins.hash,
            Method.CLIENT_LIST: self.logins.list_clients,
            **dict.fromkeys(_AUTH_READS, self._auth),
            **dict.fromkeys(CLUSTER_CHANGES, self._change),
        }

    def add(self, method: int, handler: _Handler) -> None:
        """Let `handler` serve a method."""
        self._handlers[method] = handler

    def dispatch(self, sink: Sink, request_id: int, method: int, timeout_ms: int, arguments: list[Any]) -> None:
        """Pass one request to the handler of its method. An invalid or unauthorized request gets an error reply."""
        handler = self._handlers.get(method)
        timeout_s = min(timeout_ms, REQUEST_TIMEOUT_MS_MAX) / 1000 if timeout_ms else self.options.request_timeout_s
        now = self.reader.now = self.clock()
        request = Request(sink, request_id, now + timeout_s, method, arguments)
        try:
            if handler is None:
                raise Unimplemented(f"unknown method {method}")
            auth = self.machine.auth
            if auth.is_enabled and sink.login is not auth.last_valid_login and method not in _WITHOUT_LOGIN:
                auth.check_login(sink.login)
            if method in _CHECKED_BY_THEMSELVES:
                handler(request)
                return
            check_request(method, arguments)
            if auth.is_enabled and method not in _AUTHORIZED_LATER:
                auth.check(sink.login.name, method, arguments)
            handler(request, *arguments)
        except Exception as error:
            self.reader.responder.refuse(request, error)

    def _range(self, request: Request) -> None:
        arguments = request.arguments
        if len(arguments) == 1 and type(key := arguments[0]) is bytes and 0 < len(key) <= READ_SMALL_BYTES:
            request.key = key
            self.reader.linearizable(request, partial(self._get, key))
            return
        asked = parse_range(arguments)
        self._queue_range(request, asked, partial(self._serve_range, request.sink, request.request_id, asked))

    def _range_page(self, request: Request) -> None:
        asked = parse_range(request.arguments)
        if asked.count_only or not is_in_key_order(asked):
            raise InvalidArgument(
                "coord: a paged read cannot be count-only or sorted other than by ascending key: use a plain range "
                "request instead"
            )
        request.method = _RANGE
        self._queue_range(request, asked, partial(self.reader.range, asked, is_page=True))

    def _queue_range(self, request: Request, asked: RangeRequest, serve: Serve) -> None:
        request.min_revision = asked.min_revision
        request.size_bytes = len(asked.key) + len(asked.range_end)
        (self.reader.serializable if asked.serializable else self.reader.linearizable)(request, serve)

    def _get(self, key: bytes) -> bytes:
        self.reader.ranges_served += 1
        record = self.machine.get(key)
        return encode_range(([], False, 0) if record is None else ([record], False, 1))

    def _serve_range(self, sink: Sink, request_id: int, request: RangeRequest) -> bytes | Steps[bytes | None] | None:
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
        """Return True if a range has enough keys that it is faster to send it from a read view of the store.

        The alternative is an encoded reply, which the etcd gateway would have to decode again.
        """
        if not request.range_end or request.count_only or request.has_filter or 0 < request.limit < _VIEW_KEYS:
            return False
        return (
            is_in_key_order(request) and len(self.machine.index.keys.slice(*request.interval, _VIEW_KEYS)) == _VIEW_KEYS
        )

    def _from_view(
        self,
        sink: SlicedSink,
        request_id: int,
        steps: Steps[bytes | None],
        request: RangeRequest | list[Any],
        size_bytes: int,
    ) -> Steps[bytes | None]:
        """Serve a range or a read-only transaction, either directly or from a read view of the store.

        The result is returned directly if it takes one step to compute, and is small or the client is keeping up.
        Otherwise a view sends it at the client's pace.
        """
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

    def _reply_from(self, sink: SlicedSink, request_id: int, view: ReadView) -> None:
        began = self.clock()
        keys = [request.key for request, _ in view.ranges[:1]]

        def note_if_late() -> None:
            if (took_s := self.clock() - began) >= LATE_S:
                self.reader.slow.read_answered(cast("Sink", sink), _RANGE, keys, {"send": took_s}, error=view.error)

        view.on_close = note_if_late
        view.user = cast("Sink", sink).login.name
        view.on_spent = partial(self.context.client_times.add, cast("Sink", sink), _RANGE, keys)
        sink.reply_from(request_id, view)

    def _txn(self, request: Request) -> None:
        sink = request.sink
        request_id = request.request_id
        arguments = request.arguments
        steps, is_serializable = self.machine.read_txn(arguments, self.options.max_txn_ops)
        size_bytes = request.size_bytes = size_of(arguments)
        if is_serializable:
            _, success, failure = arguments
            request.min_revision = max(RangeRequest(*inner).min_revision for _, inner in success + failure)
        queue = self.reader.serializable if is_serializable else self.reader.linearizable
        if isinstance(sink, SlicedSink) and sink.takes_view(request_id):
            queue(request, lambda: self._from_view(sink, request_id, steps(), arguments, size_bytes))
        else:
            queue(request, steps)

    def _time_to_live(self, request: Request, lease: int, with_keys: bool = False) -> None:
        def serve() -> Steps[bytes | None]:
            auth = self.machine.auth
            sink = request.sink
            if not self.leases.is_leading:
                self.leader_proxy.forward(request)  # S9: only the current leader knows the time left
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
            # For a request that another member has forwarded, a larger reply would overflow the peer link and break it.
            bytes_max = PEER_SEND_BUFFER_HIGH_BYTES if isinstance(sink, PeerCaller) else REPLY_BYTES_MAX
            return head + (yield from sorted_list(keys, bytes_max)) + tail

        if not self.leader_proxy.is_leader:
            self.leader_proxy.forward(request)
        else:
            # Drop `with_keys` from the arguments, so that the reader does not check permissions for all the lease's
            # keys at once. `serve` checks them in slices.
            self.reader.linearizable(evolve(request, arguments=[lease]), serve)

    def _lease_list(self, request: Request) -> None:
        sink = request.sink

        def serve() -> Steps[bytes | None]:
            auth = self.machine.auth
            order = self.leases.order()
            leases = [lease for lease, *_ in auth.leases.copy()]
            budget = SliceBudget()
            for lease in leases if auth.is_enabled else ():
                yield from auth.check_reading(sink.login.name, lease, list(auth.leases.attached(lease)), budget)
            return (yield from sorted_list(leases, REPLY_BYTES_MAX, order))

        self.reader.linearizable(request, serve)

    def _keep_alive(self, request: Request, ids: list[int]) -> None:
        sink = request.sink
        if not ids or not all(type(lease) is int for lease in ids):
            raise InvalidArgument("lease-keep-alive needs a list of lease ids")
        if isinstance(sink, ClientSink):
            sink.activity.note_leases(filter(self.machine.lease_ttl, ids), renewals=1)
        # Only the leader tracks lease deadlines, so a follower forwards the renewal.
        if self.leader_proxy.is_leader:
            request.size_bytes = size_of(ids)
            request.is_due = self.lookahead.due_check(ids, sink.login.name)
            self.reader.linearizable(request, partial(self._renew, request, ids))
        else:
            self.leader_proxy.forward(request)

    def _renew(self, read: Request, asked: list[int]) -> bytes | None:
        if not self.leases.led_term:
            # S9: this member was the leader when the request arrived, but no longer is. Its lease deadlines are invalid
            # now, so the new leader has to answer.
            self.leader_proxy.forward(read)
            return None
        ids = self.lookahead.not_ending(asked)
        lessor = self.leases
        expiring = lessor.is_expiring(ids)
        missed = 0 if expiring else lessor.clear_checkpoints(ids)
        if not expiring and not missed:
            return encode(lessor.renew(ids))
        if others := lessor.renewable_in_stall(ids):
            # S54: the Raft log is stalled, so renew just the leases that need no log entry. The client retries the
            # leases that the reply leaves out.
            return encode(lessor.renew(others))

        def is_over() -> bool:
            if lessor.renewable_in_stall(ids):
                return True
            if expiring:
                # The lease's expiry has been proposed. Wait for the outcome of that entry, which decides the reply and
                # will be known soon.
                return not lessor.is_expiring(self.lookahead.not_ending([expiring]))
            return not lessor.is_clearing(missed)

        self.reader.park(read, is_over)
        return None

    def _session_lost(self, request: Request, lease: int, cause: str, reason: str, *rest: Any) -> None:
        # S57: a client's report of a lost session cannot be verified, so it is only logged, and changes no state.
        ago_ms, ttl_s, keys = rest
        self.audit.log_lost_session(
            request.sink,
            lease=lease,
            cause=checked_cause(cause),
            reason=reason[:REASON_CHARACTERS_MAX],
            ago_ms=ago_ms,
            ttl_s=ttl_s,
            keys=bounded_keys(keys),
        )
        self.reader.responder.answer(request, None)

    def _revision_seen(self, request: Request, seen: int, found: int) -> None:
        self.audit.log_seen_revision(request.sink, seen, found)
        self.reader.responder.answer(request, None)

    def _backup_report(self, request: Request, interval_s: int) -> None:
        self.backups.last_report = BackupReport(int(self.env.wall_clock()), interval_s)
        self.reader.responder.answer(request, None)

    def _watch_create(self, request: Request, *arguments: Any) -> None:
        watch = _parse_watch(request.sink, *arguments)

        def serve() -> bytes:
            if self.life_cycle.sends_clients_away():
                # S43: this member is suspended, so the next tick would cancel the watch. Refuse it now, or the client
                # would believe until then that the watch is live.
                raise self.reader.readiness.refusal()
            start = self.watches.create(watch)
            return encode([watch.id, start])

        request.size_bytes = len(watch.key) + len(watch.range_end)
        self.reader.queue(request, serve, is_serializable=watch.next_revision > 0 and self.reader.can_read_index)

    def _watch_cancel(self, request: Request, watch_id: int) -> None:
        self.reader.responder.answer(request, self.watches.cancel(request.sink, watch_id))

    def _watch_progress(self, request: Request) -> None:
        def answer(revision: int | None) -> None:
            if revision is None:
                self.reader.responder.refuse(request, errors.request_timed_out())
            else:
                self.reader.responder.answer(request, revision)

        self.watches.when_synced(request.sink, request.deadline, answer)

    def _lock_wait(self, request: Request, *arguments: Any) -> None:
        wait = LockWait(*arguments)
        check_lock(wait.key, wait.kind, wait.permits)
        request.size_bytes = len(wait.key)
        add = partial(self.locks.add, request.sink, request.request_id, wait)
        if wait.is_serializable:
            request.min_revision = wait.create_revision
            self.reader.serializable(request, add)
        else:
            # S20: confirm by ReadIndex first, because the contender's key may have been deleted long ago without this
            # member knowing it yet.
            self.reader.linearizable(request, add)

    def _cancel(self, request: Request) -> None:
        # A cancel has no reply. A write cannot be cancelled, and is answered as usual.
        if request.arguments and type(request_id := request.arguments[0]) is int:
            for owner in (self.reader, self.locks, self.deals, self.leader_proxy):
                owner.cancel(request.sink, request_id)

    def _change(self, request: Request) -> None:
        self.audit.log_order(request.sink, request.request_id, request.method, request.arguments)
        if self.leader_proxy.is_leader:
            if self.machine.auth.is_enabled:
                self.machine.auth.check(request.sink.login.name, request.method, request.arguments)
            self.changes.submit(request)
        else:
            self.logins.check_host(request.sink.login)
            self.leader_proxy.forward(request)

    def _status(self, request: Request) -> None:
        self.reader.responder.answer(request, self.status())

    def _member_list(self, request: Request, is_linearizable: bool = False) -> None:
        self.reader.queue(request, self._members, is_serializable=not is_linearizable)

    def _members(self) -> bytes:
        members = sorted(self.machine.members.values(), key=lambda member: member.id)
        return encode([self.options.listing.to_wire(member) for member in members])

    def _hash_kv(self, request: Request, revision: int = 0) -> None:
        self.reader.queue(request, partial(self._hash, revision))

    def _hash(self, revision: int) -> Steps[bytes]:
        at = revision if revision > 0 else self.machine.revision
        if at > self.machine.revision:
            raise errors.future_revision()
        hashed, compact_revision = yield from self.machine.hash_kv(at)
        return encode([hashed, compact_revision, at])

    def _alarm_list(self, request: Request) -> None:
        self.reader.queue(request, lambda: encode([list(alarm) for alarm in self.alarms()]))

    def _auth(self, request: Request, name: str = "") -> None:
        method = request.method
        self.reader.queue(request, lambda: _read_auth(self.machine.auth, method, name))

    def _snapshot(
        self,
        request: Request,
        backup: int = 0,
        offset: int = 0,
        is_serializable: bool = False,
        is_for_etcd: bool = False,
    ) -> None:
        if backup:
            self.backups.fetch(request.sink, request.request_id, backup, offset)
            return
        self.audit.log_order(request.sink, request.request_id, request.method, request.arguments)
        begin = partial(self.backups.begin, request.sink, is_for_etcd=is_for_etcd)
        self.reader.queue(request, begin, is_serializable=is_serializable)


def _parse_watch(
    sink: Sink, key: bytes = b"", range_end: bytes = b"", start: int = 0, watch_id: int = 0, *options: bool
) -> Watch:
    if watch_id < 0:
        raise InvalidArgument(f"watch-create: watch-id {watch_id} is negative")
    no_put, no_delete, prev_kv, progress_notify, fragment, *_ = options + (False,) * 5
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


def _read_auth(auth: AuthStore, method: int, name: str) -> bytes:
    """Return the result of one of `_AUTH_READS`. Raises `ApiError` if there is no such user or role."""
    if method == Method.AUTH_STATUS:
        return encode([auth.is_enabled, auth.revision])
    if method == Method.USER_LIST:
        return encode(sorted(auth.users))
    if method == Method.ROLE_LIST:
        return encode(sorted(auth.roles))
    if method == Method.USER_DETAILS:
        return encode(auth.details_of(name))
    return encode(auth.roles_of(name) if method == Method.USER_GET else auth.permissions(name))
