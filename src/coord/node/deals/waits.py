"""Passes the requests of this member's clients for items and turns to the leader, and relays its replies.

Like a wait for a lock, such a request has two replies if it waits, and then no deadline. Whenever the leader may have
forgotten it, the client is told to ask again (S30).
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from attrs import define, field

from coord import errors
from coord.codec import decode_trusted
from coord.errors import ApiError
from coord.limits import REQUEST_TIMEOUT_MS_DEFAULT, TURN_BUDGET_S
from coord.node.core.context import Part
from coord.node.core.ports import Sink
from coord.node.core.replies import reply_error, reply_value
from coord.node.core.request import Request
from coord.node.deals.dealer import Dealer
from coord.node.peers.links import Peers
from coord.node.reads.reader import Reader
from coord.node.watches.watch_broadcaster import WatchBroadcaster
from coord.protocol.ops import Method
from coord.protocol.peer.messages import Call, CallReply
from coord.protocol.queues.deals import Ask, Dealt, Wanted
from coord.protocol.requests import check_request

_DEAL: Final = int(Method.DEAL)
_ASK_AGAIN: Final = [int(Dealt.ASK_AGAIN)]


@define(eq=False)
class _Client:
    """The open requests of one connection."""

    number: int
    user: str
    waits: dict[int, _Wait] = field(factory=dict)
    """By request id."""
    queues: Counter[bytes] = field(factory=Counter)
    """How many of the requests wait for each queue. Each queue counts as one watch."""


@define(eq=False)
class _Wait:
    request: Request
    ask: Ask
    client: _Client
    call_id: int
    is_counted: bool = False


@define(eq=False, repr=False)
class DealWaits(Part):
    """Tracks the `deal` requests of this member's clients, and hands those of other members to the dealer."""

    dealer: Dealer
    reader: Reader
    peers: Peers
    watches: WatchBroadcaster
    refund: Callable[[str], None]
    """Takes a request off the count for a user's limit."""
    ending: deque[tuple[_Wait, Callable[[_Wait], None]]] = field(factory=deque)
    """Requests to end in the next turns, and how. Ending many at once would stall the loop."""
    _clients: dict[Sink, _Client] = field(factory=dict)
    _calls: dict[int, _Wait] = field(factory=dict)
    _route: tuple[int, int] = (0, 0)
    """The term and the leader to which the open requests were sent."""

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.forget)
        self.schedule.tick.add(lambda: self._calls and self._check_route())

    def add(self, request: Request, *arguments: Any) -> None:
        """Handle a client's request. Raises `ApiError`."""
        ask = Ask(*arguments)
        ask.check()
        if ask.wanted == Wanted.NOTHING:
            self._give_up(ask.hand)
            self.reader.responder.answer(request, None)
        elif self._check_route():
            self._relay(request, ask)
        else:
            self.reader.queue(request, partial(self._relay, request, ask))  # the reader waits for a leader

    def receive(self, message: Call | CallReply) -> bool:
        """Handle a call or a reply from another member. Return False if the message is not about a deal."""
        if isinstance(message, CallReply):
            if message.id not in self._calls:
                return False
            if message.result is None:
                self._refuse(errors.no_leader(), self._calls[message.id])
            else:
                self._on_reply(message.result)
        elif message.method != _DEAL:
            return False
        elif message.sender not in self.machine.removed:  # S52
            self._serve(message)
        self.loop.wake_for_requests()
        return True

    def link_broken(self, member: int) -> None:
        """Handle the loss of a link, on which requests or replies may have been lost."""
        self.dealer.link_broken(member)
        if member == self._route[1]:
            self._route = (0, 0)

    def restart(self) -> None:
        """Tell all clients to ask again, because the leader or the permissions have changed."""
        self._end_all(self._ask_again)

    def fail_all(self, error: ApiError) -> None:
        """End all requests with `error`, so that their clients move to another member."""
        self._end_all(partial(self._refuse, error))

    def cancel(self, sink: Sink, request_id: int) -> None:
        """End a request that its client has given up."""
        if sink in self._clients and (wait := self._clients[sink].waits.get(request_id)) is not None:
            self._refuse(ApiError("request canceled", code=errors.Code.CANCELED), wait)

    def forget(self, sink: Sink) -> None:
        """Drop the requests of a closed connection."""
        if (client := self._clients.pop(sink, None)) is not None and client.waits:
            self.ending.extend((wait, self._withdraw) for wait in client.waits.values())
            self.wake()

    def turn(self) -> bool:
        """End requests until the turn's time is up. Return True if more are left."""
        ends = self.clock() + TURN_BUDGET_S if self.ending else 0.0
        while self.ending and self.clock() < ends:
            wait, end = self.ending.popleft()
            if wait.client.waits.get(wait.request.request_id) is wait:
                end(wait)
        return bool(self.ending)

    def _end_all(self, end: Callable[[_Wait], None]) -> None:
        if self._calls:
            self.ending.extend((wait, end) for wait in self._calls.values())
            self._calls = {}
            self.wake()

    def _check_route(self) -> bool:
        """Return whether this member can serve and reach a leader. If the leader is new, restart the requests."""
        leader = self.raft.leader_id
        if not (self.reader.can_read_index and (leader == self.member_id or self.peers.is_linked(leader))):
            return False
        if self._route != (route := (self.raft.term, leader)):
            self._route = route
            self.restart()
        return True

    def _relay(self, request: Request, ask: Ask) -> None:
        if not self._check_route():
            raise self.reader.readiness.refusal()
        sink = request.sink
        if (client := self._clients.get(sink)) is None:
            client = self._clients[sink] = _Client(self.context.new_number(), sink.login.name)
        if request.request_id in client.waits:
            self._withdraw(client.waits[request.request_id])  # a reused id means that the old wait was abandoned
        wait = _Wait(request, ask, client, self.context.new_number())
        client.waits[request.request_id] = self._calls[wait.call_id] = wait
        timeout_ms = max(1, round((request.deadline - self.clock()) * 1000))
        self._call(wait.call_id, timeout_ms, [*ask[:-1], client.number], sink.login.name)

    def _give_up(self, hand: int) -> None:
        if self.raft.leader_id:
            self._call(0, REQUEST_TIMEOUT_MS_DEFAULT, [int(Wanted.NOTHING), hand, [], [], 0], "")

    def _call(self, call_id: int, timeout_ms: int, arguments: list[Any], user: str) -> None:
        call = Call(self.member_id, self.raft.leader_id, call_id, _DEAL, timeout_ms, arguments, user)
        if call.to == self.member_id:
            self.dealer.serve(call, self._on_reply)
        else:
            self.peers.send((call,))

    def _serve(self, call: Call) -> None:
        try:
            check_request(_DEAL, call.arguments)
            Ask(*call.arguments).check()
        except ApiError as error:  # the sender may run a later release
            self._send_reply(call, reply_error(call.id, 0, error))
        else:
            self.dealer.serve(call, partial(self._send_reply, call))

    def _send_reply(self, call: Call, reply: bytes) -> None:
        self.peers.send((CallReply(self.member_id, call.sender, call.id, reply),))

    def _on_reply(self, reply: bytes) -> None:
        call_id, revision, result, *error = decode_trusted(reply)
        if (wait := self._calls.get(call_id)) is None:
            return
        if error:
            self._remove(wait)
            self.reader.responder.refuse(wait.request, ApiError.from_wire(error[0]))
            return
        if result[0] != Dealt.QUEUED:
            self._remove(wait)
        elif wait.ask.wanted == Wanted.ITEM and not self._count(wait):
            return
        self.outbox.reply(wait.request.sink, reply_value(wait.request.request_id, revision, result))

    def _count(self, wait: _Wait) -> bool:
        """Count a wait for a queue among its user's watches, and not its requests. Return False if it is refused."""
        client = wait.client
        self.refund(client.user)
        (prefix,) = wait.ask.keys
        if prefix not in client.queues:
            try:
                self.watches.check_limit(wait.request.sink, client.user)
            except ApiError as error:
                self.ending.append((wait, partial(self._refuse, error)))
                self.wake()
                return False
            self.watches.count(wait.request.sink, client.user, 1)
        client.queues[prefix] += 1
        wait.is_counted = True
        return True

    def _ask_again(self, wait: _Wait) -> None:
        self._remove(wait)
        self.reader.responder.answer(wait.request, _ASK_AGAIN)

    def _refuse(self, error: ApiError, wait: _Wait) -> None:
        self._withdraw(wait)
        self.reader.responder.refuse(wait.request, error)

    def _withdraw(self, wait: _Wait) -> None:
        self._remove(wait)
        self._give_up(wait.ask.hand)

    def _remove(self, wait: _Wait) -> None:
        client = wait.client
        self._calls.pop(wait.call_id, None)
        del client.waits[wait.request.request_id]
        if wait.is_counted:
            (prefix,) = wait.ask.keys
            client.queues[prefix] -= 1
            if not client.queues[prefix]:
                del client.queues[prefix]
                self.watches.count(wait.request.sink, client.user, -1)
