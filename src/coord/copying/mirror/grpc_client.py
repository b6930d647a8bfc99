"""Sends JSON gateway requests over gRPC instead, for when etcd's gateway is off or rejects a client certificate."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from http.client import HTTPException
from struct import Struct
from typing import Any, Final
from urllib.parse import unquote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

from coord.errors import DecodeError, ResourceExhausted
from coord.etcd.encoding import protobuf
from coord.etcd.encoding.json import from_object, to_object
from coord.etcd.json_paths import PATHS
from coord.limits import MIB

_WINDOW_BYTES: Final = 4 * MIB
_PREFIX_BYTES: Final = 5
"""The size of the header before each gRPC message: a compression flag and a four-byte length."""
_FRAME_HEADER_BYTES: Final = 9
_GOAWAY_TYPE: Final = 7
_GOAWAY: Final = Struct(">II")
"""The start of a GOAWAY frame's payload: the last stream that the server will answer, and an error code."""
_STREAM_ID_MASK: Final = 2**31 - 1


class GrpcConnection:
    """A gRPC connection that makes one call at a time. `url` is `scheme://host:port`."""

    def __init__(self, sock: socket.socket, url: str) -> None:
        self._sock = sock
        self._scheme, _, self._authority = url.partition("://")
        self._http = H2Connection(H2Configuration(header_encoding="utf-8"))
        self._http.initiate_connection()
        self._http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
        self._http.increment_flow_control_window(_WINDOW_BYTES)
        self._received = bytearray()
        self._last_stream = _STREAM_ID_MASK
        """The last stream that the server will answer. A GOAWAY lowers it."""
        self._is_going_away = False

    def call(self, path: str, body: dict[str, Any], token: str, bytes_max: int) -> Iterator[dict[str, Any]]:
        """Make a call, and yield its responses in the gateway's stream format: `{"result": …}` or `{"error": …}`.

        Raises `OSError`, `HTTPException`, and `ResourceExhausted` if a response is larger than `bytes_max`.
        """
        method = PATHS[path]
        name = _message_name(method)
        request = protobuf.write(f"{name}Request", from_object(f"{name}Request", body))
        status: dict[str, str] = {}
        data = bytearray()
        try:
            for event in self._exchange(method, token, len(request).to_bytes(_PREFIX_BYTES, "big") + request):
                if isinstance(event, events.DataReceived):
                    data += event.data
                    for message in _messages(data, bytes_max):
                        yield {"result": to_object(f"{name}Response", protobuf.read(f"{name}Response", message))}
                else:
                    status.update((str(header), str(value)) for header, value in event.headers)
        except (ProtocolError, DecodeError) as error:
            raise HTTPException(f"its answer is not gRPC: {error}") from None
        if not status.get("grpc-status", "").isdecimal():
            raise HTTPException(f"its answer is not gRPC: HTTP status {status.get(':status')}")
        if code := int(status["grpc-status"]):
            yield {"error": {"code": code, "message": unquote(status.get("grpc-message", ""))}}

    def _exchange(
        self, method: str, token: str, unsent: bytes
    ) -> Iterator[events.DataReceived | events.ResponseReceived | events.TrailersReceived]:
        if self._is_going_away:
            raise ConnectionResetError("it takes no more calls on this connection")
        http = self._http
        stream = self._http.get_next_available_stream_id()
        headers = {
            ":method": "POST",
            ":scheme": self._scheme,
            ":authority": self._authority,
            ":path": method,
            "content-type": "application/grpc",
            "te": "trailers",
            "hasleader": "true",
        }
        http.send_headers(stream, [*headers.items(), *([("token", token)] if token else [])])
        rest = memoryview(unsent)
        is_ended = False
        while not is_ended:
            while rest and (size := min(http.local_flow_control_window(stream), http.max_outbound_frame_size)) > 0:
                http.send_data(stream, bytes(rest[:size]), end_stream=size >= len(rest))
                rest = rest[size:]
            self._sock.sendall(http.data_to_send())
            if not (received := self._sock.recv(MIB)):
                raise ConnectionResetError("it closed the connection")
            for event in self._events(received):
                if isinstance(event, events.DataReceived):
                    http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                if is_ended or getattr(event, "stream_id", stream) != stream:
                    continue
                if isinstance(event, events.StreamReset):
                    raise ConnectionResetError("it aborted the call")
                if isinstance(event, events.DataReceived | events.ResponseReceived | events.TrailersReceived):
                    yield event
                is_ended = isinstance(event, events.StreamEnded)
            if not is_ended and stream > self._last_stream:
                raise ConnectionResetError("it aborted the call")

    def _events(self, received: bytes) -> Iterator[events.Event]:
        """Pass each complete frame to h2, except GOAWAY, and yield the events.

        A server or a proxy that recycles a connection sends a GOAWAY without an error, and still completes the calls
        that have begun (RFC 9113, 6.8). h2 would refuse every frame after it.
        """
        data = self._received
        data += received
        while len(data) >= _FRAME_HEADER_BYTES:
            size = int.from_bytes(data[:3], "big")
            is_goaway = data[3] == _GOAWAY_TYPE
            if size > self._http.max_inbound_frame_size or (is_goaway and size < _GOAWAY.size):
                raise ProtocolError("a frame has an invalid size")
            if len(data) < (end := _FRAME_HEADER_BYTES + size):
                return
            frame = bytes(data[:end])
            del data[:end]
            if is_goaway:
                last_stream, error_code = _GOAWAY.unpack_from(frame, _FRAME_HEADER_BYTES)
                self._last_stream = 0 if error_code else last_stream & _STREAM_ID_MASK
                self._is_going_away = True
            else:
                yield from self._http.receive_data(frame)


def _message_name(method: str) -> str:
    """Return the name of a gRPC method's protobuf messages, without the `Request` or `Response` suffix."""
    service, _, name = method.rpartition("/")
    return f"Auth{name}" if service.endswith(".Auth") and not name.startswith("Auth") else name


def _messages(data: bytearray, bytes_max: int) -> Iterator[bytes]:
    """Yield each complete gRPC message at the start of the buffer `data`, and remove it from the buffer."""
    while len(data) >= _PREFIX_BYTES:
        size = int.from_bytes(data[1:_PREFIX_BYTES], "big")
        if size > bytes_max:
            raise ResourceExhausted(f"a response is larger than {bytes_max // MIB} MiB")
        if len(data) < (end := _PREFIX_BYTES + size):
            return
        message = bytes(data[_PREFIX_BYTES:end])
        del data[:end]
        yield message
