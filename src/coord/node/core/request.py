"""Tracks a request other than a write from its arrival to its reply, and limits the memory of waiting requests."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from sys import getsizeof
from typing import Any, Final

from attrs import define, field

from coord.errors import ApiError, Code, NodeError
from coord.limits import READS_PENDING_BYTES_MAX
from coord.mvcc.auth.store import Login
from coord.mvcc.slicing import Steps
from coord.node.core.context import Part
from coord.node.core.ports import Refused, Sink
from coord.node.core.replies import reply_error, reply_value
from coord.protocol.requests import QUESTIONS, SHAPES

type Serve = Callable[[], bytes | Steps[bytes | None] | None]
"""A function that serves a request.

It returns the encoded result, or a generator that computes the result in slices, or None if it sends the reply itself
later."""

_RECOUNT_INTERVAL_S: Final = 0.02
"""The minimum time between two recounts of the memory that waiting requests use.

A recount visits every waiting request, so a flood of requests must not trigger one each."""


@define(eq=False)
class Request:
    """A pending request. The same object is used while it waits for ReadIndex, for the leader, or for a change."""

    sink: Sink
    request_id: int
    deadline: float
    method: int = 0
    arguments: list[Any] = field(factory=list)
    """The request's arguments. Permissions for them are checked when it is served, against the state that it reads."""
    serve: Serve = field(init=False)
    """The function that produces the result. The reader sets and calls it.

    It should not refer back to this request, because a reference cycle would keep large arguments in memory."""
    min_revision: int = 0
    revision: int = 0
    """The revision that a multi-slice read pinned when it started, and reports in its reply."""
    key: bytes = b""
    """The requested key, if this request is a get of a single key, as most reads are. It allows a fast permission
    check, which just compares the key with the two ends of a range that the user may read."""
    is_due: Callable[[int], bool] | None = None
    """If set, the read is urgent (a lease renewal), and need not wait until its ReadIndex is applied.

    It is served as soon as this function returns True for the confirmed index."""
    size_bytes: int = 0
    """The memory that the request's arguments take. It is set only for requests whose arguments can be large."""
    slices: int = 0
    """How many slices of work a long read has run since it was last started or restarted."""
    since: float = 0.0
    """When `charge` last accounted for this request's time, or when the request arrived if it never did."""
    spent_s: dict[str, float] | None = None
    """The time spent in each stage, for the log of slow requests. None unless the read has had to wait."""

    def charge(self, stage: str, now: float) -> dict[str, float]:
        """Add the time since the last call to `stage`, and return the totals of all stages."""
        spent_s = self.spent_s = self.spent_s or {}
        if now > self.since:
            spent_s[stage] = spent_s.get(stage, 0.0) + now - self.since
            self.since = now
        return spent_s


@define(eq=False)
class CallbackSink:
    """A stand-in for a client connection, for requests that come from the node itself or from another member."""

    login: Login
    on_reply: Callable[[bytes], None]

    def reply(self, reply: bytes) -> None:
        """Pass the reply to the callback `on_reply`."""
        self.on_reply(reply)

    def notify(self, notification: bytes) -> None:
        """Do nothing, because requests from this node or from other members never cause notifications."""

    def flush(self) -> None:
        """Do nothing, because the links to other members are flushed separately."""

    def is_slow(self) -> bool:
        """Return False: this sink never has a backlog of unsent replies, because it passes each to a callback."""
        return False


@define(eq=False, repr=False)
class Responder(Part):
    """Sends the final reply to a request, and decides which exceptions are fatal to the node instead (law 7)."""

    on_refused: Refused

    def answer(self, request: Request, result: Any) -> None:
        """Encode `result`, and send it as the reply to a request."""
        self.outbox.reply(request.sink, reply_value(request.request_id, self.machine.revision, result))

    def answer_with(self, request: Request, make: Callable[..., Any], *arguments: Any) -> None:
        """Call `make(*arguments)` and reply with its result, or with an error if it raises."""
        try:
            self.answer(request, make(*arguments))
        except Exception as error:
            self.refuse(request, error)

    def refuse(self, request: Request, error: Exception) -> ApiError:
        """Reply to a request with an error, and return the `ApiError` that was sent.

        Failures of the log or the store are re-raised, which ends the node. So are unexpected exceptions, unless the
        request is a purely informational one (`QUESTIONS`): then the bug is logged, and the client gets an internal
        error.
        """
        if not isinstance(error, ApiError):
            if isinstance(error, NodeError) or request.method not in QUESTIONS:
                raise error
            self.log("client.request.failed", operation=SHAPES[request.method].name, error=repr(error))
            error = ApiError("coord: internal error, see this node's log", code=Code.INTERNAL)
        self.on_refused(request.sink, request.method, request.arguments, error)
        self.outbox.reply(request.sink, reply_error(request.request_id, self.machine.revision, error))
        return error


def size_of(arguments: list[Any]) -> int:
    """Return an upper estimate of the memory of decoded arguments, which can be 30 times their size on the wire."""
    size = 0
    level = arguments
    while level:
        size += sum(map(getsizeof, level))
        level = [item for one in level if type(one) is list for item in one]
    return size


@define
class ByteBudget:
    """Limits the memory of waiting requests. `count` returns the sum of their sizes.

    A request can end in many ways, and a single forgotten release would leak budget until all requests are refused. So
    nothing is ever released: the running total only grows, and is recomputed with `count` when it reaches the limit.
    """

    count: Callable[[], int]
    clock: Callable[[], float]
    _bytes: int = 0
    _counted_at: float = -inf

    def admit(self, size_bytes: int, *, is_urgent: bool = False) -> bool:
        """Return True if the budget has room for a large request to wait, and count the request.

        Urgent requests (lease renewals) have a higher limit, so that a flood of reads cannot make a lease expire.
        """
        limit = 2 * READS_PENDING_BYTES_MAX if is_urgent else READS_PENDING_BYTES_MAX
        if self._bytes >= limit and self.clock() - self._counted_at >= _RECOUNT_INTERVAL_S:
            self._bytes = self.count()
            self._counted_at = self.clock()
        if self._bytes >= limit:
            return False
        self._bytes += size_bytes
        return True
