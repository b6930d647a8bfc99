"""The events that `Http2Server.receive` returns. A stream id is never reused within a connection."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class Called(NamedTuple):
    """The client has started a new gRPC call.

    `metadata` has the request headers, except for the method, scheme, path and timeout. Do not modify it, because calls
    with equal headers share the object. If a header is repeated, its first value is used. Values of `-bin` keys stay in
    base64.
    """

    stream: int
    path: str
    metadata: Mapping[str, str]
    timeout_ms: int | None
    content_type: str


class Message(NamedTuple):
    """One whole gRPC message."""

    stream: int
    data: bytes


class Compressed(NamedTuple):
    """One whole gRPC message that is still compressed with gzip.

    The consumer decompresses it later, because a single read could contain dozens of decompression bombs.
    """

    stream: int
    data: bytes


class Requested(NamedTuple):
    """The client has started a plain HTTP request, as opposed to a gRPC call.

    One or more `Body` events follow, unless the stream ends first. In `headers`, the pseudo-header `:authority` is
    renamed to `host`.
    """

    stream: int
    method: str
    target: str
    headers: Mapping[str, str]


class Body(NamedTuple):
    """The next chunk of the body of a plain (non-gRPC) HTTP request."""

    stream: int
    data: bytes
    is_last: bool


class HalfClosed(NamedTuple):
    """The client has sent everything on this gRPC stream, and waits for the rest of the answer."""

    stream: int


class TooLarge(NamedTuple):
    """A message was rejected as too large before it was fully read. Its stream or connection is ended next."""

    stream: int


class Cancelled(NamedTuple):
    """The stream was cancelled, or was ended because of an error. Nothing more can be sent on it."""

    stream: int


class Ended(NamedTuple):
    """The connection and all its streams have ended. The caller must write `data_to_send()` and close the socket."""

    reason: str


Event = Called | Message | Compressed | Requested | Body | HalfClosed | TooLarge | Cancelled | Ended
