"""The interface between protocols and connections.

A link carries whole messages in order, in both directions. Sending never waits: data is buffered until the other side
takes it. A sender of much data checks `buffered_bytes`. Receiving waits, and reports the end of the link.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from enum import Enum
from types import TracebackType
from typing import Final, Self

from attrs import frozen

from coord.errors import ConnectionCause, CoordError
from coord.limits import PING_IDLE_S, PING_TIMEOUT_S, SEND_BUFFER_HARD_BYTES
from coord.reasons import Reason, code_of
from coord.transport.budget import BufferBudget

ROUND_TRIP_INTERVAL_S: Final = 5.0
"""A link that measures round trips pings so often."""

CLOSE_NORMAL: Final = 1000
CLOSE_GOING_AWAY: Final = 1001
CLOSE_PROTOCOL_ERROR: Final = 1002
CLOSE_UNSUPPORTED: Final = 1003
CLOSE_ABNORMAL: Final = 1006
"""Never sent. It means that there was no close message."""
CLOSE_INVALID_DATA: Final = 1007
CLOSE_POLICY: Final = 1008
CLOSE_TOO_BIG: Final = 1009
CLOSE_INTERNAL: Final = 1011
CLOSE_RESTART: Final = 1012
CLOSE_TRY_LATER: Final = 1013

COALESCE_BYTES: Final = 16 * 1024
"""Messages up to this size together are sent with one system call. Joining more would cost more than it saves."""


class LinkEnd(Enum):
    """How a link ended. For S10, the end of a stream is a sign that the process died, and silence is not."""

    LOCAL = "local"
    """This side closed it."""
    PEER = "peer"
    """The other side sent a close message."""
    BROKEN = "broken"
    """A reset, or the end of the stream without a close message."""
    SILENT = "silent"
    """Given up: pings were not answered, or the other side took no data."""
    MISUSED = "misused"
    """The other side broke the protocol. A close message has said so."""


class LinkClosed(CoordError):
    """The link has ended. `code` and `reason` are those of RFC 6455 §7.4, and `end` says how it ended.

    `silent_ms` is for how long pings went unanswered, if that ended it.
    """

    def __init__(self, code: int, reason: str, end: LinkEnd, silent_s: float | None = None) -> None:
        text = f"link closed ({end.value}, {code})" + (f": {reason}" if reason else "")
        super().__init__(Reason(text, code_of(reason)))
        self.silent_ms = silent_s and silent_s * 1000
        self.code = code
        self.reason = reason
        self.end = end


class TlsFailed(ConnectionError):
    """The two sides do not agree on TLS, or the files for it cannot be read."""

    def __init__(self, text: str, cause: ConnectionCause = ConnectionCause.CERTIFICATE_REFUSED) -> None:
        super().__init__(text)
        self.cause = cause


class LinkFailed(CoordError):
    """A link could not be opened. The message has the address and the reason.

    `is_refused` is True if the host answered, but nobody listens there (S10). `status` is the HTTP status of a refused
    handshake, or 0. `is_unanswered` is True if the host accepted the connection, but no process answered the handshake.
    `has_hung_up` is True if it closed that connection instead.
    """

    def __init__(
        self,
        text: str,
        cause: ConnectionCause = ConnectionCause.UNREACHABLE,
        *,
        is_refused: bool = False,
        status: int = 0,
        is_unanswered: bool = False,
        has_hung_up: bool = False,
    ) -> None:
        super().__init__(text)
        self.cause = cause
        self.is_unanswered = is_unanswered
        self.has_hung_up = has_hung_up
        self.is_refused = is_refused
        self.status = status


@frozen
class PingTimeouts:
    """A silent link is pinged after `idle_s`, and given up after `give_up_s` (S30)."""

    idle_s: float = PING_IDLE_S
    give_up_s: float = PING_TIMEOUT_S


CLIENT_PING_TIMEOUTS: Final = PingTimeouts()


MessageHandler = Callable[[list[bytes]], None]
"""Handles one or more received messages, in order."""


class Link(ABC):
    """A message link. One task receives, and any code on the loop may send.

    Its owner closes it, with `async with link:` or `await link.aclose()`.
    """

    __slots__ = ()

    peer: str
    """The other side's address, for logs."""
    subprotocol: str
    """The subprotocol of the connection."""
    closed: LinkClosed | None
    """How the link ended, or None while it is open."""
    budget: BufferBudget | None = None
    """What counts the link's buffers. Only a node's links to its clients have one."""
    on_abort: Callable[[], None] | None = None
    """Called when a link over a socket is dropped. Its owner must free what it holds for the link."""
    on_partial: Callable[[], None] | None = None
    """Called when more of a message has arrived, but not its end."""

    @property
    def names(self) -> frozenset[str] | None:
        """The hosts and addresses in the other side's certificate; None if it has shown none."""
        return None

    @property
    def common_name(self) -> str:
        """The name of the subject of the other side's certificate, or an empty string."""
        return ""

    @property
    def key(self) -> bytes:
        """The SHA-256 of the public key in the other side's certificate; empty if it has shown none."""
        return b""

    @property
    def certificate(self) -> bytes:
        """The other side's certificate in DER; empty if it has shown none."""
        return b""

    @property
    def is_encrypted(self) -> bool:
        """True if TLS protects the link."""
        return False

    @property
    def serial(self) -> int | None:
        """The serial number of the other side's certificate; None if it has shown none."""
        return None

    @property
    @abstractmethod
    def buffered_bytes(self) -> int:
        """How many sent bytes the other side has not taken yet."""

    def is_receiving(self) -> bool:
        """Return whether a message has arrived in part."""
        return False

    def peek(self, size_bytes: int) -> bytes:
        """Return the start of a node's message that has arrived in part, or nothing if it is not known."""
        return b""

    def count_waiting(self, size_bytes: int) -> None:  # noqa: B027  # only links over sockets are counted
        """Report to the budget that the protocol above the link holds back `size_bytes` of output."""

    def measure_round_trips(self, observe: Callable[[float], None]) -> None:  # noqa: B027  # only peers' links do
        """Ping the other side every few seconds, and pass the seconds until each answer to `observe`."""

    def pong(self) -> None:  # noqa: B027  # HTTP/2 has window updates instead
        """Tell the other side, unasked, that this one lives. Its ping may wait behind much data (S45)."""

    @abstractmethod
    def send(self, message: bytes) -> None:
        """Send a message without waiting.

        After the end of the link, this does nothing, and the receiving task gets the error. If too much is buffered,
        the link is closed.
        """

    def send_many(self, messages: Sequence[bytes]) -> None:
        """Send messages in order, like `send`."""
        for message in messages:
            self.send(message)

    @abstractmethod
    async def recv_many(self) -> list[bytes]:
        """Return all messages from one read, at least one.

        Raises `LinkClosed` when the link has ended and all messages were returned. A cancelled call loses nothing.
        """

    async def deliver(self, handle: MessageHandler, pause_bytes: int = SEND_BUFFER_HARD_BYTES) -> LinkClosed:
        """Pass the messages of each read to `handle` until the link ends, and return how. Raises what it raises.

        If more than `pause_bytes` wait to be sent, nothing is read until half of them are gone. So a peer that does not
        read its answers cannot send more requests.
        """
        try:
            while True:
                messages = await self.recv_many()
                if self.buffered_bytes > pause_bytes:
                    await self.wait_drained(pause_bytes // 2)
                handle(messages)
        except LinkClosed as end:
            return end

    @abstractmethod
    async def recv(self) -> bytes:
        """Return the next message. This is slower than `recv_many`, and is for handshakes and tests."""

    async def recv_short(self, bytes_max: int) -> bytes:
        """Return the first message of an unknown caller. A link over a socket ends if it is longer."""
        return await self.recv()

    @abstractmethod
    async def wait_drained(self, to_bytes: int = 0) -> None:
        """Wait until at most `to_bytes` are buffered. Raises `LinkClosed` if the link ends first."""

    @abstractmethod
    def close(self, code: int = CLOSE_NORMAL, reason: str = "") -> None:
        """Send a close message after the sent data, without waiting. The receiving task gets `LinkClosed`."""

    @abstractmethod
    def abort(self) -> None:
        """Drop the link and all buffered data at once."""

    @abstractmethod
    async def aclose(self, code: int = CLOSE_NORMAL, reason: str = "") -> None:
        """Close the link, and wait briefly until the sent data is gone. If it is cancelled, it aborts."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()
