"""Forwards the requests that only the leader can answer: those about lease TTLs, and membership changes.

A request waits for a leader until its deadline. A lease request is resent when the link breaks or the leader changes. A
membership change is resent only if the receiver has answered that it did nothing (S14).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field

from coord import errors
from coord.codec import decode, uint
from coord.errors import LINK_BROKE, UNKNOWN_METHOD, ApiError, OutcomeUnknown, Unimplemented
from coord.limits import READ_SMALL_BYTES, READS_PENDING_MAX
from coord.node.core.context import Part
from coord.node.core.ports import Refused, Sink
from coord.node.core.replies import reply_error
from coord.node.core.request import ByteBudget, Request, size_of
from coord.node.core.slow_requests import LATE_S, SlowRequests
from coord.node.peers.calls import Dispatch, PeerCaller, serve_call
from coord.node.peers.links import Peers
from coord.protocol.peer.frames import check_call
from coord.protocol.peer.messages import Call, CallReply
from coord.protocol.requests import CLUSTER_CHANGES, Trait, methods_with

IDEMPOTENT: Final = methods_with(Trait.TO_LEADER)
"""Methods whose requests may be sent twice."""

_IS_ERROR: Final = 0x84

_LOST = OutcomeUnknown(f"etcdserver: {LINK_BROKE}: the change may still take effect")
_TIMED_OUT = OutcomeUnknown("etcdserver: request timed out: the change may still take effect")


@define(eq=False)
class _Pending:
    """A client's request that must go to the leader. `sent_to` is the member it was sent to, or 0 if still unsent."""

    request: Request
    received_at: float
    sent_to: int = 0
    rejected_by: int = 0
    """The member that rejected this request because it is not the leader. It is not asked again before the next
    tick."""

    @property
    def is_in_doubt(self) -> bool:
        """True for a membership change that has been sent, so that it may have taken effect and must not be resent."""
        return self.sent_to != 0 and self.request.method not in IDEMPOTENT


@define(eq=False, repr=False)
class LeaderProxy(Part):
    """Forwards leader-only requests from this member's clients, and serves those that other members forward here."""

    peers: Peers
    serve: Dispatch
    no_leader: Callable[[], ApiError]
    on_refused: Refused
    slow: SlowRequests
    _waiting: list[_Pending] = field(factory=list)
    _open: dict[int, _Pending] = field(factory=dict)
    _inbox: list[Call | CallReply] = field(factory=list)
    _budget: ByteBudget = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.forget)
        self.schedule.tick.add(self.expire)
        self._budget = ByteBudget(
            lambda: sum(pending.request.size_bytes for pending in (*self._waiting, *self._open.values())), self.clock
        )

    @property
    def is_leader(self) -> bool:
        """True if this member is the leader, so that it need not forward leader-only requests."""
        return self.raft.leader_id == self.member_id

    @property
    def open_count(self) -> int:
        """How many calls of this member's clients have not been answered."""
        return len(self._waiting) + len(self._open)

    @property
    def is_empty(self) -> bool:
        """True if no call waits for a leader or for its answer."""
        return not self._open and not self._waiting

    @property
    def is_idle(self) -> bool:
        """True if no membership change has been forwarded to the leader and is still waiting for its answer."""
        return not any(pending.is_in_doubt for pending in self._open.values())

    def forward(self, request: Request) -> None:
        """Forward a request to the leader. Raises `ApiError` if too many requests are pending.

        A request that another member forwarded here, wrongly taking this member for the leader, is rejected instead of
        being forwarded again.
        """
        if isinstance(request.sink, PeerCaller):
            self._reject(request.sink.call)
            return
        check_call(request.arguments)
        size_bytes = request.size_bytes = size_of(request.arguments)
        if self.open_count >= READS_PENDING_MAX or (
            size_bytes > READ_SMALL_BYTES and not self._budget.admit(size_bytes)
        ):
            raise errors.too_many_requests()
        # If this member is the leader and still has to forward the request, it has only just been elected or is about
        # to step down. Wait until the next tick before trying it again.
        rejected_by = self.member_id if self.is_leader else 0
        self._waiting.append(_Pending(request, self.clock(), rejected_by=rejected_by))
        self.wake()

    def receive(self, message: Call | CallReply) -> None:
        """Queue a request that another member has forwarded here, or the reply to one that this member forwarded."""
        self._inbox.append(message)
        self.wake()

    def link_broken(self, member: int) -> None:
        """Retry or fail the calls that were sent to `member`, because the link broke and they may be lost."""
        for call_id, pending in list(self._open.items()):
            if pending.sent_to == member:
                del self._open[call_id]
                if pending.request.method in IDEMPOTENT:
                    self._wait_again(pending)
                else:
                    self._fail(pending, _LOST)

    def turn(self) -> bool:
        """Serve calls from other members, process replies, and send waiting requests if a leader is known."""
        inbox, self._inbox = self._inbox, []
        for message in inbox:
            if isinstance(message, Call):
                self._on_call(message)
            else:
                self._on_reply(message)
        leader = self.raft.leader_id
        if not leader:
            return False
        for call_id, pending in list(self._open.items()):
            if pending.sent_to != leader and pending.request.method in IDEMPOTENT:
                del self._open[call_id]
                self._wait_again(pending)
        if self._waiting and (leader == self.member_id or self.peers.is_linked(leader)):
            self._send_waiting(leader)
        return False

    def expire(self) -> None:
        """Answer calls past their deadline."""
        if self.is_empty:
            return
        now = self.clock()
        for pending in self._waiting:
            pending.rejected_by = 0
        for pending in self._drop(lambda pending: pending.request.deadline <= now):
            if pending.is_in_doubt:
                self._fail(pending, _TIMED_OUT)
            else:
                self._fail(pending, errors.request_timed_out() if self.raft.leader_id else self.no_leader())

    def cancel(self, sink: Sink, request_id: int) -> None:
        """Answer a pending request with `CANCELED`, unless it is a membership change that has already been sent.

        Such a change cannot be cancelled, and may still happen.
        """

        def matches(pending: _Pending) -> bool:
            return pending.request.sink is sink and pending.request.request_id == request_id and not pending.is_in_doubt

        for pending in self._drop(matches):
            self._fail(pending, ApiError("request canceled", code=errors.Code.CANCELED))

    def forget(self, sink: Sink) -> None:
        """Drop the calls of a connection that has gone."""
        self._drop(lambda pending: pending.request.sink is sink)

    def fail_all(self, error: ApiError) -> None:
        """Fail all pending requests with `error`.

        Membership changes that were already sent get `OutcomeUnknown` instead, because they may still happen.
        """
        for pending in self._drop(lambda pending: True):
            self._fail(pending, _LOST if pending.is_in_doubt else error)

    def _on_call(self, call: Call) -> None:
        if not self.is_leader:
            self._reject(call)
        elif call.method not in IDEMPOTENT and call.method not in CLUSTER_CHANGES:
            self._answer(
                call,
                reply_error(
                    call.id,
                    0,
                    Unimplemented(
                        f"{UNKNOWN_METHOD}{call.method} in the leader's release of coord: the leader "
                        "probably runs an older release than this request requires"
                    ),
                ),
            )
        else:
            serve_call(call, self.serve, self._answer)

    def _answer(self, call: Call, reply: bytes) -> None:
        self.peers.send((CallReply(self.member_id, call.sender, call.id, reply),))

    def _reject(self, call: Call) -> None:
        error = errors.no_leader()._to_wire()
        self.peers.send((CallReply(self.member_id, call.sender, call.id, None, error, is_unhandled=True),))

    def _on_reply(self, reply: CallReply) -> None:
        pending = self._open.pop(reply.id, None)
        if pending is None:
            return
        if reply.is_unhandled:
            pending.rejected_by = reply.sender
            self._wait_again(pending)
        elif reply.result is not None:
            # Relay the leader's encoded reply unchanged, except that the call id is replaced with the client's request
            # id.
            error = None
            if reply.result[0] == _IS_ERROR:
                error = ApiError.from_wire(decode(reply.result)[3])
                self.on_refused(pending.request.sink, pending.request.method, pending.request.arguments, error)
            tail = reply.result[1 + len(uint(reply.id)) :]
            self.outbox.reply(pending.request.sink, reply.result[:1] + uint(pending.request.request_id) + tail)
            self._note_if_late(pending, error)
        else:
            self._fail(pending, ApiError.from_wire(list(reply.error or _LOST._to_wire())))

    def _wait_again(self, pending: _Pending) -> None:
        pending.sent_to = 0
        self._waiting.append(pending)
        self.wake()

    def _send_waiting(self, leader: int) -> None:
        waiting, self._waiting = self._waiting, []
        messages = []
        now = self.clock()
        for pending in waiting:
            request = pending.request
            timeout_ms = max(1, round((request.deadline - now) * 1000))
            if pending.rejected_by == leader:
                self._waiting.append(pending)
            elif leader == self.member_id:
                self.serve(request.sink, request.request_id, request.method, timeout_ms, request.arguments)
            else:
                call_id = self.context.new_number()
                pending.sent_to = leader
                self._open[call_id] = pending
                user = request.sink.login.name
                call = Call(self.member_id, leader, call_id, request.method, timeout_ms, request.arguments, user)
                messages.append(call)
        if messages:
            self.peers.send(messages)

    def _drop(self, chosen: Callable[[_Pending], bool]) -> list[_Pending]:
        dropped = [pending for pending in self._waiting if chosen(pending)]
        dropped += [pending for pending in self._open.values() if chosen(pending)]
        if dropped:
            gone = set(map(id, dropped))
            self._waiting = [pending for pending in self._waiting if id(pending) not in gone]
            self._open = {call_id: pending for call_id, pending in self._open.items() if id(pending) not in gone}
        return dropped

    def _fail(self, pending: _Pending, error: ApiError) -> None:
        self.outbox.reply(pending.request.sink, reply_error(pending.request.request_id, 0, error))
        self._note_if_late(pending, error)

    def _note_if_late(self, pending: _Pending, error: ApiError | None) -> None:
        if (took_s := self.clock() - pending.received_at) >= LATE_S:
            request = pending.request
            self.slow.read_answered(request.sink, request.method, request.arguments, {"quorum": took_s}, error=error)
