"""The events that `Http2Server.receive` returns. A stream's number is used once in a connection."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class Called(NamedTuple):
    """A new call. Do not change `metadata`, which is shared by calls with equal headers.

    It has all headers except the path and the timeout. If a name is repeated, the first value counts. Values of `-bin`
    keys stay in base64.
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
    """One whole gRPC message in gzip. One read can hold dozens of bombs, so whoever handles it inflates it."""

    stream: int
    data: bytes


class Requested(NamedTuple):
    """A request that is no gRPC call. `Body` follows, at least once. `headers` have `host` for `:authority`."""

    stream: int
    method: str
    target: str
    headers: Mapping[str, str]


class Body(NamedTuple):
    """The next bytes of such a request."""

    stream: int
    data: bytes
    is_last: bool


class HalfClosed(NamedTuple):
    """The client has sent everything on this stream, and waits for the rest of the answer."""

    stream: int


class TooLarge(NamedTuple):
    """A message was refused for its size, before all of it was read. The end of its stream or connection follows."""

    stream: int


class Cancelled(NamedTuple):
    """The stream was cancelled, or ended by an error of the client. Nothing more can be sent on it."""

    stream: int


class Ended(NamedTuple):
    """The connection ends with all its streams. Write what `data_to_send` returns, and close it."""

    reason: str


Event = Called | Message | Compressed | Requested | Body | HalfClosed | TooLarge | Cancelled | Ended
