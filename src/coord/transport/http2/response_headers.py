"""Encodes the HPACK header blocks of responses.

The blocks never use the dynamic table, so those of successful calls are constants. Strings are not Huffman-coded: they
are short, and clients decode them faster this way.
"""

from __future__ import annotations

import functools
import re
from base64 import b64encode
from collections.abc import Iterable
from typing import Final

CONTENT_TYPE: Final = "application/grpc"
_STATUS_200: Final = b"\x88"
"""`:status: 200`, number 8 of the static table."""
_TEXT_BYTES_MAX: Final = 4_096
"""A `grpc-message` is truncated to this many bytes, because Java clients accept only 8 KiB of headers in total."""
_EXPLANATION_BYTES_MAX: Final = 1_024
DEBUG_INFO: Final = "type.googleapis.com/google.rpc.DebugInfo"
"""The protobuf type URL of the gRPC error detail in which coord sends its longer explanation of an error."""
_UNSAFE: Final = re.compile(rb"[^ -$&-~]")


def _string(data: bytes) -> bytes:
    """Return a string in HPACK without Huffman coding (RFC 7541 §5.2)."""
    size = len(data)
    if size < 0x7F:
        return bytes((size,)) + data
    prefix = bytearray((0x7F,))
    size = size - 0x7F
    while size >= 0x80:
        prefix.append(size & 0x7F | 0x80)
        size >>= 7
    prefix.append(size)
    return bytes(prefix) + data


def _field(name: bytes, value: bytes) -> bytes:
    """Encode a header as an HPACK literal that the client does not add to its table (RFC 7541 §6.2.2)."""
    return b"\x00" + _string(name) + _string(value)


@functools.lru_cache(maxsize=64)
def header_block(content_type: str, http_status: str = "200") -> bytes:
    """Return the header block at the start of an answer with this content type."""
    status = _STATUS_200 if http_status == "200" else _field(b":status", http_status.encode())
    return status + _field(b"content-type", content_type.encode("latin-1"))


def plain_header_block(status: int, headers: Iterable[tuple[str, str]]) -> bytes:
    """Return the header block of the answer to a request that is no gRPC call."""
    fields = ((":status", str(status)), *headers)
    return b"".join(_field(name.lower().encode(), value.encode("latin-1")) for name, value in fields)


def _protobuf_field(number: int, data: bytes) -> bytes:
    """Encode `data`, which must be shorter than 16 KiB, as a length-delimited protobuf field."""
    size = len(data)
    return bytes((number << 3 | 2, size) if size < 0x80 else (number << 3 | 2, size & 0x7F | 0x80, size >> 7)) + data


def _details(status: int, text: str, explanation: str) -> bytes:
    """Return the value of `grpc-status-details-bin`: a `google.rpc.Status` with `explanation` in a `DebugInfo`.

    Clients reject the details unless they repeat the call's status code and message.
    """
    cut = explanation.encode("utf-8", "replace")[:_EXPLANATION_BYTES_MAX].decode("utf-8", "ignore").encode()
    detail = _protobuf_field(1, DEBUG_INFO.encode()) + _protobuf_field(2, _protobuf_field(2, cut))
    message = bytes((1 << 3, status)) + _protobuf_field(2, text.encode()) + _protobuf_field(3, detail)
    return b64encode(message).rstrip(b"=")


def trailer_block(status: int, text: str, explanation: str = "") -> bytes:
    """Return the trailers that end a gRPC response. A `text` of more than 4 KiB is truncated."""
    block = _field(b"grpc-status", b"%d" % status)
    if not text:
        return block
    if explanation:
        block += _field(b"grpc-status-details-bin", _details(status, text, explanation))
    # gRPC requires percent-encoding for `%` and for bytes outside printable ASCII. For example, a newline becomes
    # `%0A`.
    encoded = _UNSAFE.sub(lambda match: b"%%%02X" % match[0][0], text.encode("utf-8", "replace"))
    if len(encoded) > _TEXT_BYTES_MAX:
        encoded = re.sub(rb"%.?$", b"", encoded[:_TEXT_BYTES_MAX])
    return block + _field(b"grpc-message", encoded)


HEADERS_OK: Final = header_block(CONTENT_TYPE)
TRAILERS_OK: Final = trailer_block(0, "")
