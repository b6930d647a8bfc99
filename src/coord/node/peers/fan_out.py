"""Sends a request to every member, and collects each member's own answer.

This needs no leader and no quorum. The request is sent as a `Call` message, which all releases can decode. A release
that does not know the method answers with an error, and does nothing else.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

from attrs import define, field, frozen

from coord import errors
from coord.codec import decode
from coord.errors import ApiError, DecodeError, Unimplemented
from coord.limits import FAN_OUTS_OPEN_MAX, MEMBER_ANSWER_BYTES_MAX
from coord.mvcc.auth.store import Login
from coord.node.core.context import Part
from coord.node.peers.calls import Dispatch, serve_call
from coord.node.peers.links import Peers
from coord.protocol.entries import Member
from coord.protocol.peer.frames import check_call
from coord.protocol.peer.messages import Call, CallReply
from coord.protocol.requests import Trait, methods_with

TIMEOUT_S: Final = 0.5
"""The default time to wait for the members' answers. It is short so that a paused member cannot hold up a display that
refreshes every second."""
NO_LINK: Final = "it cannot be reached"
NO_ANSWER: Final = "it has not answered in time"
"""Do not reword these two. They reach clients as the reason why a member is missing from an answer, and
`node/inspect/overview.py` compares them to tell an unreachable member from one that has refused."""
OLDER_RELEASE: Final = "it runs an older release"

_SMALL_BYTES: Final = 4096
"""An answer of up to this size is sent even on a congested link. It is too small to delay anything, and operators need
these answers most during an overload."""
_BUSY: Final = errors.Unavailable("its peer connection is congested")
_TOO_LARGE: Final = errors.Unavailable("its answer is too large")


@frozen
class Answer:
    """One member's answer. If there is none, `result` is None and `problem` gives the reason."""

    member: int
    name: str
    result: Any = None
    problem: str = ""


@define(eq=False)
class _Round:
    """One request that was sent to several members. `done` is called once all have answered or timed out."""

    deadline: float
    done: Callable[[list[Answer]], None]
    awaited: dict[int, str]
    """The members that have not answered yet, as a map from id to name."""
    answers: list[Answer] = field(factory=list)

    def note(self, member: int, result: Any = None, problem: str = "") -> None:
        if member in self.awaited:
            self.answers.append(Answer(member, self.awaited.pop(member), result, problem))


@define(eq=False, repr=False)
class FanOut(Part):
    """Tracks the requests that this member has sent to all members, and serves those that others send to it.

    `turn` checks the deadlines. It runs at every heartbeat, so the deadlines need no timers.
    """

    members: Callable[[], Mapping[int, Member]]
    peers: Peers
    serve: Dispatch
    methods: frozenset[int] = methods_with(Trait.FAN_OUT)
    _rounds: dict[int, _Round] = field(factory=dict)
    _calls: deque[Call] = field(factory=lambda: deque(maxlen=4 * FAN_OUTS_OPEN_MAX))
    """The incoming calls that are waiting to be served. If too many pile up, as after this process was paused, the
    oldest are dropped, because their senders have stopped waiting."""
    _replies: deque[CallReply] = field(factory=deque)
    _posted_bytes: Counter[int] = field(factory=Counter)
    """By member: the bytes of large answers queued since the last turn, which may not have reached the link's send
    buffer yet."""

    def ask(
        self,
        login: Login,
        method: int,
        arguments: list[Any],
        done: Callable[[list[Answer]], None],
        *,
        timeout_s: float = TIMEOUT_S,
        members: Collection[int] | None = None,
    ) -> None:
        """Send a request on behalf of `login` to all members including this one, or only to `members`.

        A later turn calls `done` with one answer per member, sorted by name. Raises `ApiError` if too many requests are
        in flight. An exception in `done` would stop the node: see `Responder.answer_with`.
        """
        assert method in self.methods, method
        check_call(arguments)
        if len(self._rounds) >= FAN_OUTS_OPEN_MAX:
            raise errors.too_many_requests()
        names = {member: row.name or f"{member:x}" for member, row in self.members().items()}
        names[self.member_id] = self.options.name
        awaited = {member: name for member, name in names.items() if members is None or member in members}
        call_id = self.context.new_number()
        # S45: extend the deadline for the members' answers if the configured Raft timers indicate a slow network.
        deadline = self.clock() + timeout_s + self.options.peer_timeouts.slack_s
        asked = self._rounds[call_id] = _Round(deadline, done, awaited)
        for member in tuple(awaited):
            call = Call(self.member_id, member, call_id, int(method), round(timeout_s * 1000), arguments, login.name)
            if member == self.member_id:
                self._calls.append(call)
            elif self.peers.is_linked(member):
                self.peers.send((call,))
            else:
                asked.note(member, problem=NO_LINK)
        self.wake()

    def receive(self, message: Call | CallReply) -> bool:
        """Queue a call or a reply from another member. Return False if the message is not part of a fan-out."""
        if isinstance(message, Call):
            if message.method not in self.methods:
                return False
            # S52: ignore calls from a removed member, whose link stays open for a short while after the removal.
            if message.sender not in self.machine.removed:
                self._calls.append(message)
        elif message.id in self._rounds:
            self._replies.append(message)
        else:
            return False
        self.wake()
        return True

    def _answer(self, call: Call, reply: bytes) -> None:
        """Send a handler's reply to the member that made the call.

        A large reply is replaced with an error if it is too large or the link is congested, so that it never delays
        Raft's messages.
        """
        to = call.sender
        size_bytes = len(reply)
        error = None
        if size_bytes > MEMBER_ANSWER_BYTES_MAX:
            error = _TOO_LARGE
        elif to != self.member_id and size_bytes > _SMALL_BYTES:
            if self.peers.buffered_bytes(to) + self._posted_bytes[to] >= MEMBER_ANSWER_BYTES_MAX:
                error = _BUSY
            else:
                self._posted_bytes[to] += size_bytes
        result, failure = (reply, None) if error is None else (None, error._to_wire())
        message = CallReply(self.member_id, to, call.id, result, failure)
        if to == self.member_id:
            self.receive(message)
        else:
            self.peers.send((message,))
            self.wake()

    def link_broken(self, member: int) -> None:
        """Stop waiting for `member` in all pending requests, because the link to it broke."""
        for asked in self._rounds.values():
            asked.note(member, problem=NO_LINK)
            self.wake()

    def turn(self) -> bool:
        """Serve one call and process one reply, then finish the requests that are complete or timed out.

        Handling only one of each lets Raft have a turn in between. Return True if more are queued.
        """
        self._posted_bytes.clear()
        if self._calls:
            serve_call(self._calls.popleft(), self.serve, self._answer)
        if self._replies:
            reply = self._replies.popleft()
            if (asked := self._rounds.get(reply.id)) is not None:
                asked.note(reply.sender, *_read(reply))
        is_busy = bool(self._calls or self._replies)
        if self._rounds:
            self._end_rounds()
        return is_busy

    def _end_rounds(self) -> None:
        now = self.clock()
        unread = {reply.id for reply in self._replies}
        for call_id, asked in tuple(self._rounds.items()):
            if not asked.awaited or (asked.deadline <= now and call_id not in unread):
                del self._rounds[call_id]
                for member in tuple(asked.awaited):
                    asked.note(member, problem=NO_ANSWER)
                asked.done(sorted(asked.answers, key=lambda answer: (answer.name, answer.member)))


def _read(reply: CallReply) -> tuple[Any, str]:
    """Return the result in a reply and an empty string, or None and the reason why there is no result.

    A follower of an older release takes the call to be meant for the leader, and marks its reply as unhandled.
    """
    if reply.is_unhandled:
        return None, OLDER_RELEASE
    try:
        items: Any = [0, 0, None, reply.error] if reply.result is None else decode(reply.result)
        _, _, result, *failed = items
        if not failed:
            return result, ""
        error = ApiError.from_wire(list(failed[0]))
    except DecodeError, TypeError, ValueError:
        return None, "its answer cannot be read"
    return None, OLDER_RELEASE if isinstance(error, Unimplemented) else error.text
