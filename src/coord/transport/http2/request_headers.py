"""Decodes and validates the headers of an HTTP/2 request, which is a gRPC call, a plain request, or invalid."""

from __future__ import annotations

import functools
import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from coord.limits import HTTP2_HEADER_BYTES_MAX, HTTP2_HEADERS_CACHED_MAX, HTTP_HEAD_BYTES_MAX
from coord.transport.http2.frames import PROTOCOL_ERROR
from coord.transport.http2.hpack import Field, HeaderTable

RESOURCE_EXHAUSTED: Final = 8
UNIMPLEMENTED: Final = 12
INTERNAL: Final = 13
"""A gRPC status code. This module uses it, `RESOURCE_EXHAUSTED` and `UNIMPLEMENTED` to refuse calls with bad
headers."""

_CACHED_BLOCK_BYTES_MAX: Final = 1_024
_TIMEOUT: Final = re.compile(r"([0-9]{1,19})([HMSmun])")
_GRPC_TIMEOUT_CHARACTERS_MAX: Final = 9
"""gRPC limits `grpc-timeout` to 8 digits and a unit letter. The regular expression `_TIMEOUT` allows more digits,
because etcd's JSON gateway does."""
_NANOSECONDS: Final = {"H": 3600 * 10**9, "M": 60 * 10**9, "S": 10**9, "m": 10**6, "u": 10**3, "n": 1}
_CONNECTION_HEADERS: Final = frozenset({"connection", "proxy-connection", "keep-alive", "transfer-encoding", "upgrade"})
_PSEUDO: Final = frozenset({":method", ":scheme", ":path", ":authority"})
_FORBIDDEN_IN_VALUE: Final = re.compile(r"[\0\r\n]")
_LENGTH: Final = re.compile(r"[0-9]{1,18}")
_FIELD_BYTES: Final = 32
"""The overhead that counts against the header size limit for each field, on top of its name and value (RFC 9113
§6.5.2)."""


Request = tuple[str, Mapping[str, str], int | None, str]
"""The parsed headers of a gRPC call, as in the `Called` event: path, metadata, timeout in milliseconds, content
type."""


class Refusal(NamedTuple):
    """How to reject a request with invalid headers: with a gRPC status, or with RST_STREAM if `reset_code` is set."""

    status: int
    text: str
    http_status: str = "200"
    reset_code: int = 0


class PlainRequest(NamedTuple):
    """The parsed headers of a plain (non-gRPC) HTTP request, with the same fields as the `Requested` event."""

    method: str
    target: str
    headers: Mapping[str, str]


Head = Request | PlainRequest | Refusal
TRAILERS: Final = Refusal(
    INTERNAL, "the request has no HTTP/2 pseudo-headers, such as :method and :path", reset_code=PROTOCOL_ERROR
)
"""The sentinel for any valid header block without pseudo-headers. Such a block is fine as a request's trailers, but is
refused as its first block."""


class RequestReader:
    """Decodes the header blocks of one connection, which must be passed in order, and caches the results.

    Clients send identical blocks over and over, so results are cached by the raw block for as long as the HPACK table
    does not change. Each new `grpc-timeout` value changes that table, so a second cache is keyed by the decoded fields
    without the timeout.
    """

    def __init__(self) -> None:
        self._table = HeaderTable()
        self._by_block: dict[bytes, Head] = {}
        self._by_fields: dict[tuple[Field, ...], Head] = {}

    def read(self, block: bytes) -> Head:
        """Return the request in a whole header block."""
        known = self._by_block.get(block)
        if known is not None:
            return known
        changes = self._table.changes
        fields = self._table.decode(block)
        if changes != self._table.changes:
            self._by_block.clear()
        timeout = dict(fields).get("grpc-timeout")
        if timeout is not None:
            fields.remove(("grpc-timeout", timeout))
        if len(block) > _CACHED_BLOCK_BYTES_MAX:
            return _with_timeout(_interpret(fields), timeout)
        key = tuple(fields)
        request = self._by_fields.get(key)
        if request is None:
            request = _interpret(fields)
            _cache(self._by_fields, key, request)
        request = _with_timeout(request, timeout)
        if changes == self._table.changes:
            _cache(self._by_block, block, request)
        return request


def _cache(known: dict[Any, Head], key: object, request: Head) -> None:
    if len(known) >= HTTP2_HEADERS_CACHED_MAX:
        known.clear()
    known[key] = request


def _with_timeout(request: Head, timeout: str | None) -> Head:
    if timeout is None or isinstance(request, Refusal):
        return request
    if isinstance(request, PlainRequest):
        return request._replace(headers={**request.headers, "grpc-timeout": timeout})
    timeout_ms = timeout_ms_of(timeout)
    if timeout_ms is None or len(timeout) > _GRPC_TIMEOUT_CHARACTERS_MAX:
        return Refusal(INTERNAL, f'malformed grpc-timeout: "{timeout}" is not 1 to 8 digits and a unit', "400")
    path, metadata, _, content_type = request
    return path, metadata, timeout_ms, content_type


@functools.lru_cache(maxsize=1_024)
def timeout_ms_of(timeout: str) -> int | None:
    """Convert a `grpc-timeout` value to milliseconds, rounded up. Return None if it is malformed.

    The result is cached, because few distinct values occur.
    """
    match = _TIMEOUT.fullmatch(timeout)
    return -(-int(match[1]) * _NANOSECONDS[match[2]] // 10**6) if match else None


def _interpret(fields: list[Field]) -> Head:
    """Validate decoded header fields, from which `grpc-timeout` was removed, and return the request or a refusal."""
    size_bytes = sum(len(name) + len(value) + _FIELD_BYTES for name, value in fields)
    if size_bytes > HTTP2_HEADER_BYTES_MAX:
        return Refusal(RESOURCE_EXHAUSTED, f"the headers of a gRPC call must not exceed {HTTP2_HEADER_BYTES_MAX} bytes")
    metadata: dict[str, str] = {}
    has_regular = False
    for name, value in fields:
        if name.startswith(":"):
            if has_regular or name not in _PSEUDO or name in metadata:
                return _malformed(f"the pseudo-header {name} is unknown, is repeated, or follows a regular header")
        elif name in _CONNECTION_HEADERS or name != name.lower() or not name:
            return _malformed(f"the header {name!r} is not allowed in HTTP/2")
        else:
            has_regular = True
        if _FORBIDDEN_IN_VALUE.search(value) or (name == "te" and value != "trailers"):
            return _malformed(f"the value of the header {name} is not allowed in HTTP/2")
        metadata.setdefault(name, value)
    if _PSEUDO.isdisjoint(metadata):
        return TRAILERS
    method, scheme, path = (metadata.pop(name, "") for name in (":method", ":scheme", ":path"))
    if not (method and scheme and path):
        return _malformed("a request must have the pseudo-headers :method, :scheme and :path")
    content_type = metadata.get("content-type", "")
    if content_type.partition(";")[0].partition("+")[0] != "application/grpc":
        return _plain_request(method, path, metadata, size_bytes)
    if method != "POST":
        text = f'Received a HEADERS frame with :method "{method}" which should be POST'
        return Refusal(INTERNAL, text, "405")
    encoding = metadata.get("grpc-encoding", "identity")
    if encoding not in ("", "identity", "gzip"):
        text = f'grpc: Decompressor is not installed for grpc-encoding "{encoding}"'
        return Refusal(UNIMPLEMENTED, text)
    return path, metadata, None, content_type


def _plain_request(method: str, target: str, headers: dict[str, str], size_bytes: int) -> PlainRequest | Refusal:
    if size_bytes > HTTP_HEAD_BYTES_MAX:
        return Refusal(RESOURCE_EXHAUSTED, f"the request headers must not exceed {HTTP_HEAD_BYTES_MAX} bytes", "431")
    if not _LENGTH.fullmatch(headers.get("content-length", "0")):
        return _malformed("content-length is not a valid number")
    if ":authority" in headers:
        headers["host"] = headers.pop(":authority")
    return PlainRequest(method, target, headers)


def _malformed(text: str) -> Refusal:
    return Refusal(INTERNAL, text, reset_code=PROTOCOL_ERROR)
