"""Sends requests to the node on behalf of an etcd client, and passes each reply to a callback."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, ClassVar, Final, Protocol

from coord.codec import decode_trusted
from coord.errors import ApiError
from coord.limits import FRAME_BYTES_MAX, KIB
from coord.mvcc.auth.store import ANONYMOUS, Login
from coord.node.core.ports import NodePort
from coord.node.core.sink import ClientSink
from coord.node.reads.views import ReadView, SlicedSink
from coord.observe.metrics import Metrics
from coord.protocol.id_run import REPLY_RUN_HEAD, IdRun, Ids, each_reply
from coord.protocol.ops import Method, Op
from coord.protocol.server_protocol import reply_id
from coord.protocol.write_batches import Write, encode_body

type OnReply = Callable[[int, Any, ApiError | None], None]
"""A callback `(revision, result, error)` for the node's reply to a request. `error` is None on success."""

LARGE_REPLY_BYTES: Final = 64 * KIB
_REPLY_OK: Final = 0x83
_WRITES: Final = frozenset(map(int, Op)) - {int(Op.RANGE)}


class Output(Protocol):
    """The connection or stream to which a `Requester`'s responses are written."""

    def flush(self) -> None:
        """Send what is buffered."""

    def is_slow(self) -> bool:
        """Return True if the output is backed up, so that watches should pause and later catch up from history."""

    def fail(self, error: Exception) -> None:
        """Close the connection after an unexpected exception in one of its callbacks.

        Callbacks run in tasks that the connection does not own, which must not crash. Errors of the log or the store
        are re-raised, because they must end the process (law 7).
        """


class OnLargeReply(ABC):
    """A reply callback (`OnReply`) that can also accept a reply that is too large to decode at once."""

    __slots__ = ()
    is_streamed: ClassVar[bool] = False
    """True if the range is sent to the client in chunks, as for `RangeStream`. The node then always answers with a
    `ReadView`."""

    @abstractmethod
    def __call__(self, revision: int, result: Any, error: ApiError | None) -> None:
        """Handle an ordinary decoded reply, or an error."""

    @abstractmethod
    def accept_large(self, answer: ReadView | bytes) -> bool:
        """Accept a large reply, as a view of the store or still encoded. Return False to get it decoded as usual."""


class Requester(ClientSink, SlicedSink):
    """Submits an etcd client's requests to the node, and acts as the `Sink` that receives the node's replies.

    Writes are batched, so call `send_writes` after the last `request`. `on_notification` receives the notifications of
    the watches that were created through this requester.
    """

    __slots__ = ("_last_id", "_on_notification", "_output", "_waiting", "_writes")

    def __init__(
        self,
        node: NodePort,
        metrics: Metrics,
        output: Output,
        on_notification: Callable[[bytes], None] = lambda _: None,
        login: Login = ANONYMOUS,
    ) -> None:
        super().__init__(node, metrics, login)
        self._output = output
        self._on_notification = on_notification
        self._waiting: dict[int, OnReply] = {}
        self._writes: list[tuple[int, Write]] = []
        self._last_id = 0

    def request(self, code: int, arguments: list[Any], on_reply: OnReply) -> int:
        """Submit a request with the `Op` or `Method` `code`, and return its id. `on_reply` is called with the reply.

        A write is only queued here, until `send_writes` is called.
        """
        self._last_id = request_id = self._last_id + 1
        self._waiting[request_id] = on_reply
        if code in _WRITES:
            self._writes.append((request_id, [0, code, None, arguments]))
        else:
            self.submit_requests([(request_id, code, 0, arguments)])
        return request_id

    def expect_another_reply(self, on_reply: OnReply) -> None:
        """Register `on_reply` for a second reply to the most recent request, as a queued lock wait gets."""
        self._waiting[self._last_id] = on_reply

    def cancel(self, request_id: int) -> None:
        """Tell the node that the reply to a request is no longer needed.

        The node still replies, possibly with an error.
        """
        self.submit_requests([(0, int(Method.CANCEL), 0, [request_id])])

    def send_writes(self) -> None:
        """Submit the queued writes to the node. Unless they are large, they share one Raft log entry."""
        if self._writes:
            writes, self._writes = self._writes, []
            self._send_frame(writes)

    def _send_frame(self, writes: list[tuple[int, Write]]) -> None:
        body = encode_body([write for _, write in writes])
        if len(body) > FRAME_BYTES_MAX and len(writes) > 1:
            # Split an oversized batch in half. Many large calls can complete in the same read, and together they would
            # exceed the size limit of one log entry.
            del body
            self._send_frame(writes[: len(writes) // 2])
            self._send_frame(writes[len(writes) // 2 :])
            return
        first = writes[0][0]
        last = writes[-1][0]
        ids: Ids = [(request_id, 0) for request_id, _ in writes]
        if first < last and last - first + 1 == len(ids):
            ids = IdRun(range(first, last + 1), 0)
        self.submit_writes(0, 0, ids, body, decode_trusted(body))

    def reply(self, reply: bytes) -> None:
        if len(reply) > LARGE_REPLY_BYTES and reply[0] == _REPLY_OK and self._offer_large(reply_id(reply), reply):
            return
        replies = [decode_trusted(reply)]
        for request_id, revision, result, *error in each_reply(replies) if reply[0] == REPLY_RUN_HEAD else replies:
            self.open.discard(request_id)
            on_reply = self._waiting.pop(request_id, None)
            if on_reply is not None and not self.is_gone:
                try:
                    on_reply(revision, result, ApiError.from_wire(error[0]) if error else None)
                except Exception as bug:
                    self._output.fail(bug)

    def takes_view(self, request_id: int) -> bool:
        return isinstance(self._waiting.get(request_id), OnLargeReply)

    def streams(self, request_id: int) -> bool:
        on_reply = self._waiting.get(request_id)
        return isinstance(on_reply, OnLargeReply) and on_reply.is_streamed

    def reply_from(self, request_id: int, view: ReadView) -> None:
        if not self._offer_large(request_id, view):
            view.close()

    def _offer_large(self, request_id: int, answer: ReadView | bytes) -> bool:
        on_reply = self._waiting.get(request_id)
        if self.is_gone or not isinstance(on_reply, OnLargeReply) or not on_reply.accept_large(answer):
            return False
        self.open.discard(request_id)
        del self._waiting[request_id]
        return True

    def notify(self, notification: bytes) -> None:
        if not self.is_gone:
            try:
                self._on_notification(notification)
            except Exception as bug:
                self._output.fail(bug)

    def flush(self) -> None:
        if not self.is_gone:
            try:
                self._output.flush()
            except Exception as bug:
                self._output.fail(bug)

    def is_slow(self) -> bool:
        return self._output.is_slow()
