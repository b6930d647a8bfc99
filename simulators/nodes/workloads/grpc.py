"""A minimal gRPC client on the simulated network. It speaks HTTP/2 to a member's real gateway."""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import unquote

import trio
from attrs import define, field

from coord.errors import ConnectionLost
from coord.testing.memory_links import MemoryLink
from coord.testing.sim.network import Endpoint
from coord.transport.http2 import frames
from coord.transport.http2.hpack import HeaderTable
from coord.transport.link import Link, LinkClosed, LinkFailed

_CANCEL: Final = 0x8
_PREFIX: Final = struct.Struct("!BL")
_WORD: Final = struct.Struct("!L")


class GrpcError(Exception):
    """A call ended without a further message. `args` are gRPC's status and its text."""


@define(eq=False)
class Stream:
    """One call. `on_message` gets its messages, if they are not to wait for `receive`."""

    channel: Channel
    id: int
    on_message: Callable[[bytes], None] | None = None
    on_end: Callable[[str], None] = lambda text: None
    status: tuple[int, str] | None = None
    _unread: bytes = b""
    _messages: deque[bytes] = field(factory=deque)
    _changed: trio.lowlevel.ParkingLot = field(factory=trio.lowlevel.ParkingLot)

    def send(self, message: bytes, *, is_last: bool = False) -> None:
        """Send a message. It must fit into one frame."""
        flags = frames.END_STREAM if is_last else 0
        self.channel.send(frames.frame(frames.DATA, flags, self.id, _PREFIX.pack(0, len(message)) + message))

    async def receive(self) -> bytes:
        """Return the next message. Raises `GrpcError` and `ConnectionLost`."""
        while not self._messages:
            if self.status is not None:
                raise GrpcError(*self.status)
            if self.channel.is_lost:
                raise ConnectionLost(f"the link to {self.channel.url} has ended")
            await self._changed.park()
        return self._messages.popleft()

    def cancel(self) -> None:
        """Cancel the call, unless it has ended."""
        if self.channel.streams.pop(self.id, None) is not None:
            self.channel.send(frames.frame(frames.RST_STREAM, 0, self.id, _WORD.pack(_CANCEL)))

    def feed(self, data: bytes) -> None:
        """Append the payload of a frame, and wake the reader."""
        self._unread += data
        while len(self._unread) >= _PREFIX.size:
            end = _PREFIX.size + _PREFIX.unpack_from(self._unread)[1]
            if len(self._unread) < end:
                break
            message = self._unread[_PREFIX.size : end]
            self._unread = self._unread[end:]
            (self.on_message or self._messages.append)(message)
        self._changed.unpark_all()

    def end(self, status: int, text: str) -> None:
        """Note how the member has ended the call."""
        del self.channel.streams[self.id]
        self.status = status, text
        self.on_end(text)
        self._changed.unpark_all()


@define(eq=False)
class Channel:
    """A connection; `run` is its task. A small `window_bytes` makes the member send each message in chunks."""

    endpoint: Endpoint
    url: str
    window_bytes: int
    is_lost: bool = False
    streams: dict[int, Stream] = field(factory=dict)
    _link: Link | None = None
    _unsent: list[bytes] = field(factory=list)
    _owed: list[bytes] | None = None
    """While the client reads slowly, the window updates that it has withheld."""
    _table: HeaderTable = field(factory=HeaderTable)
    _last_id: int = -1

    def __attrs_post_init__(self) -> None:
        settings = struct.pack("!HL", frames.SETTING_WINDOW_BYTES, self.window_bytes)
        self.send(frames.PREFACE + frames.frame(frames.SETTINGS, 0, 0, settings) + _window(0, 2**30))

    def open(self, path: str, metadata: Mapping[str, str]) -> Stream:
        """Begin a call."""
        self._last_id += 2
        fields = {":method": "POST", ":scheme": "http", ":path": path, "content-type": "application/grpc", **metadata}
        block = b"".join(b"\0" + _text(name) + _text(value) for name, value in fields.items())
        self.send(frames.frame(frames.HEADERS, frames.END_HEADERS, self._last_id, block))
        stream = self.streams[self._last_id] = Stream(self, self._last_id)
        return stream

    def send(self, data: bytes) -> None:
        """Send frames, at once or when the link is there."""
        if self._link is None:
            self._unsent.append(data)
        else:
            self._link.send(data)

    def delay(self, delay_s: float) -> None:
        """Hold back what is sent in the next `delay_s` seconds. It then arrives at once, as after a lost packet."""
        if isinstance(self._link, MemoryLink):
            self._link.delay_s += delay_s
            self._link.send(frames.frame(frames.PING, 0, 0, bytes(8)))
            self._link.delay_s -= delay_s

    def read_slowly(self, is_slow: bool) -> None:
        """Withhold the window updates of the streams, or send them again."""
        if not is_slow:
            owed = self._owed or []
            self._owed = None
            for update in owed:
                self.send(update)
        elif self._owed is None:
            self._owed = []

    def close(self) -> None:
        """Close the link. What was sent still arrives."""
        self.is_lost = True
        if self._link is not None:
            self._link.close()
        for stream in self.streams.values():
            stream.feed(b"")

    async def run(self) -> None:
        """Dial, and read until the link ends."""
        try:
            self._link = await self.endpoint.dial(self.url)
            if not self.is_lost:
                self.send(b"".join(self._unsent))
            data = b""
            while not self.is_lost:
                data = self._handle_frames(data + b"".join(await self._link.recv_many()))
        except LinkFailed, LinkClosed:
            pass
        finally:
            self.close()

    def _handle_frames(self, data: bytes) -> bytes:
        """Handle the whole frames in `data`, and return the rest."""
        while len(data) >= frames.HEAD_BYTES:
            high, low, kind, flags, stream_id = frames.unpack_head(data)
            end = frames.HEAD_BYTES + (high << 8 | low)
            if len(data) < end:
                break
            self._handle_frame(kind, flags, self.streams.get(stream_id), data[frames.HEAD_BYTES : end])
            data = data[end:]
        return data

    def _handle_frame(self, kind: int, flags: int, stream: Stream | None, payload: bytes) -> None:
        if kind in (frames.SETTINGS, frames.PING) and not flags & frames.ACK:
            self.send(frames.frame(kind, frames.ACK, 0, payload if kind == frames.PING else b""))
        elif kind == frames.HEADERS:
            fields = dict(self._table.decode(payload))
            if stream is not None and "grpc-status" in fields:
                stream.end(int(fields["grpc-status"]), unquote(fields.get("grpc-message", "")))
        elif kind == frames.RST_STREAM and stream is not None:
            stream.end(14, "the member has reset the stream")
        elif kind == frames.DATA and stream is not None and payload:
            assert len(payload) <= self.window_bytes, "the member has sent more than the window allows"
            stream.feed(payload)
            (self.send if self._owed is None else self._owed.append)(_window(stream.id, len(payload)))


def _window(stream_id: int, more_bytes: int) -> bytes:
    return frames.frame(frames.WINDOW_UPDATE, 0, stream_id, _WORD.pack(more_bytes))


def _text(text: str) -> bytes:
    """Return a string of HPACK. Two bytes hold lengths up to 254."""
    return bytes((len(text),) if len(text) < 127 else (127, len(text) - 127)) + text.encode()
