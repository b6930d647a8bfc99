"""The base class of the call handlers in `handler_table`, and the interface of the connection that they use."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, ClassVar, Protocol

from coord.errors import DecodeError
from coord.etcd.encoding.base import Encoding
from coord.etcd.requester import Requester
from coord.mvcc.auth.store import Login
from coord.node.core.activity import Activity
from coord.node.core.ports import NodePort
from coord.observe.metrics import Metrics


class Connection(Protocol):
    """The part of `EtcdConnection` that a stream handler may use."""

    node: NodePort
    encoding: Encoding
    metrics: Metrics
    activity: Activity
    login: Login
    early_login: Login | None
    """The user whose valid password this client sent while authentication was disabled, if any."""

    def start_soon(self, task: Callable[[], Awaitable[None]], name: str) -> None:
        """Start a task that is cancelled when the connection ends. An exception in the task ends the connection."""

    def fail(self, error: Exception) -> None:
        """Close the connection after an unexpected exception. Errors of the log or the store are re-raised."""

    def at_next_tick(self, call: Callable[[], None]) -> None:
        """Run `call` at the next tick of the timer that all links share."""

    def requester_for(self, metadata: Mapping[str, str]) -> Requester:
        """Return the `Requester` for the user whose auth token is in a call's `metadata`.

        This counts as a use of the token, which extends its lifetime. Raises `ApiError` if the token is not valid.
        """

    def answer(self, stream: int, message: bytes) -> None:
        """Send the only response of a successful call."""

    def send(self, stream: int, *messages: bytes) -> None:
        """Send responses of a call that stays open."""

    @property
    def needs_size(self) -> bool:
        """True if `begin_message` must be given the exact size of the message, as in gRPC. JSON does not need it."""

    def begin_message(self, stream: int, size_bytes: int, *, is_answer: bool = True) -> None:
        """Start a message whose content follows through `send_part`. `is_answer` marks the response to a unary call."""

    def send_part(self, stream: int, part: bytes) -> None:
        """Send the next bytes of a message. Call `wait_for_capacity` between parts."""

    def end_message(self, stream: int, *, is_answer: bool = True) -> None:
        """Finish a message that was sent in parts. With `is_answer`, also end the call successfully."""

    def finish(self, stream: int, status: int, text: str, explanation: str = "") -> None:
        """End a stream with a gRPC status. A partly sent message stays truncated, so the client cannot accept it."""

    def flush(self) -> None:
        """Write the buffered output, and resume the handlers that were paused by back pressure."""

    @property
    def is_budget_full(self) -> bool:
        """True if the memory budget that all clients share is exhausted. Every stream then counts as slow."""

    def is_open(self, stream: int) -> bool:
        """Return True if the connection and `stream` are still open, so that the client expects more on it."""

    def is_slow(self, stream: int = 0) -> bool:
        """Return True if too much output is queued to send more on `stream` now. Pass 0 to ask about a new stream."""

    def when_ready(self, stream: int, resume: Callable[[], None]) -> None:
        """Call `resume` once, in a later `flush`, when a stream is no longer slow or has ended."""

    async def wait_for_capacity(self, stream: int) -> bool:
        """Yield to other tasks, and wait until back pressure on `stream` ends.

        Return False if the stream has closed.
        """


class StreamHandler(ABC):
    """Serves one call on one stream. The class attributes describe its gRPC method, and are used for reflection too."""

    request_type: ClassVar[str]
    response_type: ClassVar[str]
    is_client_streaming: ClassVar[bool] = False
    is_server_streaming: ClassVar[bool] = False

    def __init__(self, connection: Connection, stream: int, metadata: Mapping[str, str]) -> None:
        self.connection = connection
        self.stream = stream
        self.metadata = metadata

    def fail(self, error: Exception) -> None:
        """Close the connection after an unexpected exception. Errors of the Raft log or the store are re-raised."""
        self.connection.fail(error)

    def on_message(self, data: bytes) -> None:
        """Decode and handle a message of the client."""
        try:
            self.on_request(self.connection.encoding.read(self.request_type, data))
        except DecodeError as error:
            self.connection.finish(self.stream, *self.connection.encoding.decode_error_status(error))

    def send(self, name: str, revision: int, *values: Any) -> None:
        """Send a response of the message type `name`: a `ResponseHeader` with `revision`, followed by `values`."""
        encoding = self.connection.encoding
        self.connection.send(self.stream, encoding.write(name, [encoding.header(revision), *values]))

    @abstractmethod
    def on_request(self, request: list[Any]) -> None:
        """Handle a decoded request."""

    def on_half_close(self) -> None:
        """Handle the client's half-close: it will send no more messages on this stream."""
        return

    def end(self) -> None:
        """Clean up after the stream has ended for any reason. Nothing more can be sent on it."""
        return
