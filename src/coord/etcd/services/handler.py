"""The base class of the calls in `handler_table`, and what they may use of their connection."""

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
    """What a handler uses of `EtcdConnection`."""

    node: NodePort
    encoding: Encoding
    metrics: Metrics
    activity: Activity
    login: Login
    early_login: Login | None
    """See `EtcdConnection`."""

    def start_soon(self, task: Callable[[], Awaitable[None]], name: str) -> None:
        """Start a task that ends with the connection. Its error ends the connection."""

    def fail(self, error: Exception) -> None:
        """See `Output`."""

    def at_next_tick(self, call: Callable[[], None]) -> None:
        """Run `call` at the next tick of the timer that all links share."""

    def requester_for(self, metadata: Mapping[str, str]) -> Requester:
        """Return the requester for the user of a call's token. Raises `ApiError` if the token is not valid.

        This counts as a use of the token, which prolongs it.
        """

    def answer(self, stream: int, message: bytes) -> None:
        """Send the only response of a successful call."""

    def send(self, stream: int, *messages: bytes) -> None:
        """Send responses of a call that stays open."""

    @property
    def needs_size(self) -> bool:
        """True if `begin_message` needs the size."""

    def begin_message(self, stream: int, size_bytes: int, *, is_answer: bool = True) -> None:
        """Begin a message that follows in parts. With `is_answer`, it is the response to a unary call."""

    def send_part(self, stream: int, part: bytes) -> None:
        """Send the next bytes of a message. Call `wait_for_capacity` between parts."""

    def end_message(self, stream: int, *, is_answer: bool = True) -> None:
        """End a message, and with `is_answer` its call."""

    def finish(self, stream: int, status: int, text: str, explanation: str = "") -> None:
        """End a stream. A message that was begun stays cut, so no client takes it for whole."""

    def flush(self) -> None:
        """Send what is buffered, and resume the handlers that waited for that."""

    @property
    def is_budget_full(self) -> bool:
        """True if the buffers of all clients are full. Every stream is then slow, however fast its client reads."""

    def is_open(self, stream: int) -> bool:
        """Return True if the client still waits for something on a stream."""

    def is_slow(self, stream: int = 0) -> bool:
        """Return True if so much waits to be sent that a stream should get no more. 0 stands for a new stream."""

    def when_ready(self, stream: int, resume: Callable[[], None]) -> None:
        """Call `resume` once, in a later `flush`, when a stream is no longer slow or has ended."""

    async def wait_for_capacity(self, stream: int) -> bool:
        """Let others run, and wait while a stream is slow. Return False if it has ended."""


class StreamHandler(ABC):
    """Serves one call on one stream. The class attributes describe its method, also for reflection."""

    request_type: ClassVar[str]
    response_type: ClassVar[str]
    is_client_streaming: ClassVar[bool] = False
    is_server_streaming: ClassVar[bool] = False

    def __init__(self, connection: Connection, stream: int, metadata: Mapping[str, str]) -> None:
        self.connection = connection
        self.stream = stream
        self.metadata = metadata

    def fail(self, error: Exception) -> None:
        """See `Output`."""
        self.connection.fail(error)

    def on_message(self, data: bytes) -> None:
        """Decode and handle a message of the client."""
        try:
            self.on_request(self.connection.encoding.read(self.request_type, data))
        except DecodeError as error:
            self.connection.finish(self.stream, *self.connection.encoding.decode_error_status(error))

    def send(self, name: str, revision: int, *values: Any) -> None:
        """Send a message that begins with a header."""
        encoding = self.connection.encoding
        self.connection.send(self.stream, encoding.write(name, [encoding.header(revision), *values]))

    @abstractmethod
    def on_request(self, request: list[Any]) -> None:
        """Handle a decoded request."""

    def on_half_close(self) -> None:
        """Note that the client sends no more messages."""
        return

    def end(self) -> None:
        """Note that nothing more can be sent."""
        return
