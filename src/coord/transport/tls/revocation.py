"""Decides which open connections lose their certificate when the CA file or the CRL changes. Pure.

TLS checks a certificate only when a connection begins. Python has no parser for certificates, but it gives the serial
number of the other side's. That is found in a CRL by its encoding.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from itertools import dropwhile
from typing import Final

from attrs import frozen

from coord.transport.tls.der import SEQUENCE, blocks, items

_INTEGER: Final = b"\x02"
_NO_CRL: Final = "it holds no whole CRL, in DER or PEM"
_TIMES: Final = {0x17: "%y%m%d%H%M%SZ", 0x18: "%Y%m%d%H%M%SZ"}
"""The tags of DER for a time, and their forms."""


@frozen
class Trust:
    """The CAs that may sign certificates, and their CRLs."""

    cas: frozenset[bytes] = frozenset()
    crls: bytes = b""

    def revokes(self, serial: int, before: Trust) -> bool:
        """Return True if a certificate that `before` accepted may be invalid now.

        If a CA is gone, each certificate may be one of its own. Those that are still valid can connect again.
        """
        return not before.cas <= self.cas or _encoded(serial) in self.crls


def read_trust(cas: bytes, crls: bytes) -> Trust:
    """Read the contents of the two files."""
    return Trust(frozenset(blocks(cas, b"CERTIFICATE")), b"".join(_crls(crls)))


def revoked_serials(crls: bytes) -> frozenset[int]:
    """Return the serial numbers in a file of CRLs, in PEM or DER. Raises `ValueError` if it is no such file."""
    found: set[int] = set()
    lists = _crls(crls)
    if not lists or len(lists) < crls.count(b"-----BEGIN X509 CRL"):
        raise ValueError(_NO_CRL)
    try:
        for _, crl in (item for block in lists for item in items(block)):
            (_, signed), _, _ = items(crl)
            # RFC 5280 §5.1: the list is the only sequence after thisUpdate. A certificate has no time at this level.
            _, *after = dropwhile(lambda item: item[0] not in _TIMES, items(signed))
            for _, entry in items(b"".join(content for tag, content in after if tag == SEQUENCE)):
                found.add(int.from_bytes(next(items(entry))[1], "big", signed=True))
    except (ValueError, IndexError, StopIteration):
        raise ValueError(_NO_CRL) from None
    return frozenset(found)


def _crls(data: bytes) -> list[bytes]:
    return list(blocks(data, b"X509 CRL")) or ([data] if data and data[0] == SEQUENCE else [])


def crl_expires_at(crls: bytes) -> float | None:
    """Return when the first CRL in a PEM file expires, in seconds since 1970; None if none says so."""
    ends = []
    for block in blocks(crls, b"X509 CRL"):
        # OpenSSL checks that the file is a CRL. RFC 5280 §5.1: nextUpdate is the second time in the signed part.
        with suppress(ValueError, IndexError, StopIteration):
            signed = next(items(next(items(block))[1]))[1]
            form, text = [(_TIMES[tag], text) for tag, text in items(signed) if tag in _TIMES][1]
            ends.append(datetime.strptime(text.decode(), form).replace(tzinfo=UTC).timestamp())
    return min(ends, default=None)


def _encoded(serial: int) -> bytes:
    """Return a positive integer in DER."""
    size = serial.bit_length() // 8 + 1
    return _INTEGER + bytes((size,)) + serial.to_bytes(size, "big")
