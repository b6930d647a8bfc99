"""Which certificates count no longer, after the files of authorities or of revocations have changed. Pure.

TLS checks a certificate only when a connection begins. Python has no parser for certificates, but it tells the serial
number of the other side's. That is found in a list of revocations by its encoding.
"""

from __future__ import annotations

import re
from binascii import a2b_base64
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from attrs import frozen

_BLOCK: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)
_INTEGER: Final = b"\x02"
_TIMES: Final = {0x17: "%y%m%d%H%M%SZ", 0x18: "%Y%m%d%H%M%SZ"}
"""The tags of DER for a time, and their forms."""


@frozen
class Trust:
    """The authorities that may sign certificates, and the lists of those that they have revoked."""

    authorities: frozenset[bytes] = frozenset()
    revoked: bytes = b""

    def withdraws(self, serial: int, before: Trust) -> bool:
        """Tell whether a certificate that was let in before may count no longer.

        If an authority is gone, each certificate may be one of its own. Those that still count can connect again.
        """
        return not before.authorities <= self.authorities or _encoded(serial) in self.revoked


def read_trust(authorities: bytes, revocations: bytes) -> Trust:
    """Read the contents of PEM files."""
    return Trust(frozenset(_blocks(authorities, b"CERTIFICATE")), b"".join(_blocks(revocations, b"X509 CRL")))


def revocations_end_at(revocations: bytes) -> float | None:
    """Return when the first list in a PEM file is outdated, in seconds since 1970; None if none says so."""
    ends = []
    for block in _blocks(revocations, b"X509 CRL"):
        # OpenSSL judges whether the file is a list. RFC 5280 §5.1: its end is the second time in the signed part.
        with suppress(ValueError, IndexError, StopIteration):
            signed = next(_items(next(_items(block))[1]))[1]
            form, text = [(_TIMES[tag], text) for tag, text in _items(signed) if tag in _TIMES][1]
            ends.append(datetime.strptime(text.decode(), form).replace(tzinfo=UTC).timestamp())
    return min(ends, default=None)


def _items(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each item that follows another."""
    at = 0
    while at < len(der):
        tag, size, at = der[at], der[at + 1], at + 2
        if digits := size & 0x80 and size & 0x7F:
            size, at = int.from_bytes(der[at : at + digits], "big"), at + digits
        yield tag, der[at : at + size]
        at += size


def _blocks(text: bytes, wanted: bytes) -> Iterator[bytes]:
    """Yield what blocks of one kind hold. Others may be there too, such as keys."""
    for kind, content in _BLOCK.findall(text):
        if kind.endswith(wanted):
            # A file may be read while it is written. It is read again when that has ended.
            with suppress(ValueError):
                yield a2b_base64(content)


def _encoded(serial: int) -> bytes:
    """Return a positive integer in DER."""
    size = serial.bit_length() // 8 + 1
    return _INTEGER + bytes((size,)) + serial.to_bytes(size, "big")
