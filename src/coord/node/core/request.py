"""A request that is no write, from its arrival until its reply, and the bound on the memory of those that wait."""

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

Serve = Callable[[], bytes | Steps[bytes | None] | None]
"""Makes the reply: at once, in slices, or later by itself (None)."""

_RECOUNT_INTERVAL_S: Final = 0.02
"""A count goes over all that waits, so a flood must not cause one for each request."""


@define(eq=False)
class Request:
    """The one record of a request, whether it waits for a ReadIndex round, for the leader, or for a change."""

    sink: Sink
    request_id: int
    deadline: float
    method: int = 0
    arguments: list[Any] = field(factory=list)
    """What the client has asked for. Its permissions are checked when it is served, by the state that it sees."""
    serve: Serve = field(init=False)
    """The reader sets and calls it. It should not refer to this record: a cycle keeps large arguments in memory."""
    min_revision: int = 0
    revision: int = 0
    """The revision that is shown by a read in slices."""
    key: bytes = b""
    """The key, if this is a plain get. Most reads are, and so two comparisons check their permission."""
    is_due: Callable[[int], bool] | None = None
    """Makes a read urgent: it is served when this is true for the index of its round, whatever is applied."""
    size_bytes: int = 0
    """The memory of its arguments, if these can be large."""
    slices: int = 0
    """How many slices a read has done since it last began."""
    since: float = 0.0
    """When its time was last charged, or else when it came."""
    spent_s: dict[str, float] | None = None
    """By stage. Only a read that has waited has it."""

    def charge(self, stage: str, now: float) -> dict[str, float]:
        """Count the time since the last call for a stage, and return the times of all."""
        spent_s = self.spent_s = self.spent_s or {}
        if now > self.since:
            spent_s[stage] = spent_s.get(stage, 0.0) + now - self.since
            self.since = now
        return spent_s


@define(eq=False)
class CallbackSink:
    """Stands for a connection where the node itself, or another member, asks."""

    login: Login
    on_reply: Callable[[bytes], None]

    def reply(self, reply: bytes) -> None:
        """Call back."""
        self.on_reply(reply)

    def notify(self, notification: bytes) -> None:
        """Do nothing: no such request leads to notifications."""

    def flush(self) -> None:
        """Do nothing: the links to members are flushed by their owner."""

    def is_slow(self) -> bool:
        """Return False, because nothing is buffered here."""
        return False


@define(eq=False, repr=False)
class Responder(Part):
    """Ends requests, and decides which errors end the node instead (law 7)."""

    on_refused: Refused

    def answer(self, request: Request, result: Any) -> None:
        """Reply with a result that is not encoded yet."""
        self.outbox.reply(request.sink, reply_value(request.request_id, self.machine.revision, result))

    def answer_with(self, request: Request, make: Callable[..., Any], *arguments: Any) -> None:
        """Reply with what `make` returns or raises."""
        try:
            self.answer(request, make(*arguments))
        except Exception as error:
            self.refuse(request, error)

    def refuse(self, request: Request, error: Exception) -> ApiError:
        """Reply with an error, and return it as sent. Raises errors of log and store, and bugs outside of questions."""
        if not isinstance(error, ApiError):
            if isinstance(error, NodeError) or request.method not in QUESTIONS:
                raise error
            self.log("client.request.failed", operation=SHAPES[request.method].name, error=repr(error))
            error = ApiError("coord: internal error, see this node's log", code=Code.INTERNAL)
        self.on_refused(request.sink, request.method, request.arguments, error)
        self.outbox.reply(request.sink, reply_error(request.request_id, self.machine.revision, error))
        return error


def size_of(arguments: list[Any]) -> int:
    """Return the memory of decoded arguments, or somewhat more. That can be thirty times their size on the wire."""
    size = 0
    level = arguments
    while level:
        size += sum(map(getsizeof, level))
        level = [item for one in level if type(one) is list for item in one]
    return size


@define
class ByteBudget:
    """Bounds the memory of requests that wait. `count` returns the sum of their sizes.

    A request can leave in many ways, and one forgotten release would refuse requests for good. So nothing is released:
    the sum only grows, and is counted again when it seems too high.
    """

    count: Callable[[], int]
    clock: Callable[[], float]
    _bytes: int = 0
    _counted_at: float = -inf

    def admit(self, size_bytes: int, *, is_urgent: bool = False) -> bool:
        """Return True if a large request may wait. Urgent ones have a reserve, so that no flood ends a lease."""
        limit = 2 * READS_PENDING_BYTES_MAX if is_urgent else READS_PENDING_BYTES_MAX
        if self._bytes >= limit and self.clock() - self._counted_at >= _RECOUNT_INTERVAL_S:
            self._bytes = self.count()
            self._counted_at = self.clock()
        if self._bytes >= limit:
            return False
        self._bytes += size_bytes
        return True
