"""Decodes HPACK header blocks (RFC 7541).

There is no general encoder, because response headers are nearly constant. `response_headers.py` builds them.
"""

from __future__ import annotations

from typing import Final

from coord.limits import HTTP2_HEADER_BYTES_MAX
from coord.transport.http2 import huffman
from coord.transport.http2.frames import COMPRESSION_ERROR, HEADER_TABLE_BYTES, ConnectionFault

Field = tuple[str, str]

_STATIC: Final[tuple[Field, ...]] = (
    ("", ""), (":authority", ""), (":method", "GET"), (":method", "POST"), (":path", "/"), (":path", "/index.html"),
    (":scheme", "http"), (":scheme", "https"), (":status", "200"), (":status", "204"), (":status", "206"),
    (":status", "304"), (":status", "400"), (":status", "404"), (":status", "500"), ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"), ("accept-language", ""), ("accept-ranges", ""), ("accept", ""),
    ("access-control-allow-origin", ""), ("age", ""), ("allow", ""), ("authorization", ""), ("cache-control", ""),
    ("content-disposition", ""), ("content-encoding", ""), ("content-language", ""), ("content-length", ""),
    ("content-location", ""), ("content-range", ""), ("content-type", ""), ("cookie", ""), ("date", ""), ("etag", ""),
    ("expect", ""), ("expires", ""), ("from", ""), ("host", ""), ("if-match", ""), ("if-modified-since", ""),
    ("if-none-match", ""), ("if-range", ""), ("if-unmodified-since", ""), ("last-modified", ""), ("link", ""),
    ("location", ""), ("max-forwards", ""), ("proxy-authenticate", ""), ("proxy-authorization", ""), ("range", ""),
    ("referer", ""), ("refresh", ""), ("retry-after", ""), ("server", ""), ("set-cookie", ""),
    ("strict-transport-security", ""), ("transfer-encoding", ""), ("user-agent", ""), ("vary", ""), ("via", ""),
    ("www-authenticate", ""),
)  # fmt: skip
"""HPACK's static table (RFC 7541, appendix A). Its indexes start at 1, so the first item is a placeholder."""
_NEWEST: Final = len(_STATIC)
"""The index of the newest entry of the dynamic table, right after the static table. Older entries have higher
indexes."""
_FIELD_BYTES: Final = 32
"""The overhead that HPACK counts for each table entry, on top of its name and value (RFC 7541 §4.1)."""
_FIELDS_MAX: Final = HTTP2_HEADER_BYTES_MAX // _FIELD_BYTES
"""The most fields that a header block may have: as many empty fields as fit into the header size limit. Without this
bound, each byte of a block could expand to a 4 KiB field from the table."""
_INTEGER_BITS_MAX: Final = 28


class HeaderTable:
    """The static and the dynamic table of one client, for decoding its header blocks."""

    def __init__(self) -> None:
        self.changes = 0
        """Counts modifications of the dynamic table. As long as the count is unchanged, identical header blocks decode
        to identical fields, so results can be cached."""
        self._fields = list(_STATIC)
        """The static table followed by the dynamic table, so that an HPACK index is an index into this list."""
        self._bytes = 0
        self._bytes_max = HEADER_TABLE_BYTES

    def decode(self, block: bytes) -> list[Field]:
        """Decode a whole header block, and add the fields that are marked for indexing to the dynamic table."""
        try:
            return self._decode(block)
        except (ValueError, IndexError) as error:
            raise ConnectionFault(COMPRESSION_ERROR, f"cannot decode an HPACK header block: {error}") from None

    def _decode(self, block: bytes) -> list[Field]:
        fields: list[Field] = []
        known = self._fields
        at = 0
        end = len(block)
        for _ in range(_FIELDS_MAX):
            if at >= end:
                return fields
            byte = block[at]
            at += 1
            if byte > 0x80:
                index = byte & 0x7F
                if index == 0x7F:
                    index, at = _long_integer(block, at, index)
                fields.append(known[index])
            elif byte == 0x80:
                raise ValueError("index 0 is not a valid header field index")
            elif byte & 0x40:
                field, at = self._literal(block, at, byte & 0x3F, 0x3F)
                self._insert(field)
                fields.append(field)
            elif byte & 0x20:
                size, at = _long_integer(block, at, 0x1F) if byte & 0x1F == 0x1F else (byte & 0x1F, at)
                if fields or size > HEADER_TABLE_BYTES:
                    raise ValueError(
                        "a dynamic table size update is not at the start of the block, or exceeds the allowed size of "
                        f"{HEADER_TABLE_BYTES} bytes"
                    )
                self._bytes_max = size
                self._evict()
            else:
                field, at = self._literal(block, at, byte & 0x0F, 0x0F)
                fields.append(field)
        raise ValueError(f"the block has more than {_FIELDS_MAX} header fields")

    def _literal(self, block: bytes, at: int, index: int, most: int) -> tuple[Field, int]:
        """Decode the literal header field at offset `at`, and return it with the offset that follows it.

        A non-zero `index` refers to the field's name in the table. If `index` equals `most`, the index continues in the
        next bytes.
        """
        if index == most:
            index, at = _long_integer(block, at, most)
        if index:
            name = self._fields[index][0]
        else:
            name, at = _string(block, at)
        value, at = _string(block, at)
        return (name, value), at

    def _insert(self, field: Field) -> None:
        self._fields.insert(_NEWEST, field)
        self._bytes += len(field[0]) + len(field[1]) + _FIELD_BYTES
        self._evict()

    def _evict(self) -> None:
        self.changes += 1
        while self._bytes > self._bytes_max:
            name, value = self._fields.pop()
            self._bytes -= len(name) + len(value) + _FIELD_BYTES


def _long_integer(block: bytes, at: int, number: int) -> tuple[int, int]:
    """Decode the continuation bytes of an HPACK integer (RFC 7541 §5.1). Return its value and the next offset."""
    for shift in range(0, _INTEGER_BITS_MAX, 7):
        byte = block[at]
        at += 1
        number += (byte & 0x7F) << shift
        if byte < 0x80:
            return number, at
    raise ValueError("an encoded integer is too large")


def _string(block: bytes, at: int) -> tuple[str, int]:
    """Decode the HPACK string at offset `at`, and return it with the offset that follows it."""
    byte = block[at]
    size = byte & 0x7F
    at = at + 1
    if size == 0x7F:
        size, at = _long_integer(block, at, size)
    end = at + size
    if end > len(block):
        raise ValueError("a string extends beyond the end of the block")
    data = block[at:end]
    return (huffman.decode(data) if byte & 0x80 else data.decode("latin-1")), end
