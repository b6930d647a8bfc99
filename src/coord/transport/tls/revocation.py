"""Decides which open connections are no longer trusted after the CA file or the CRL changes. It does no I/O.

TLS checks a certificate only during the handshake. Python has no certificate parser, but it does expose the serial
number of the other side's certificate. This module searches the CRL for the DER encoding of that number, and so
needs no `cryptography`, which a client must run without.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from itertools import dropwhile
from typing import Final

from attrs import frozen

from coord.transport.tls.der import SEQUENCE, blocks, items

_INTEGER: Final = b"\x02"
_NO_CRL: Final = "the file contains no complete revocation list (CRL) in DER or PEM format"
_TIMES: Final = {0x17: "%y%m%d%H%M%SZ", 0x18: "%Y%m%d%H%M%SZ"}
"""The DER tags of UTCTime and GeneralizedTime, each with its `strptime` format."""


@frozen
class Trust:
    """The CAs that may sign certificates, and their CRLs."""

    cas: frozenset[bytes] = frozenset()
    crls: bytes = b""

    def revokes(self, serial: int, before: Trust) -> bool:
        """Return True if the certificate with `serial`, accepted under the old trust `before`, may be invalid now.

        That is the case if a CRL lists the serial number, or if any CA was removed, because that CA may have signed the
        certificate. A peer whose certificate is still valid can simply reconnect.
        """
        return not before.cas <= self.cas or _encoded(serial) in self.crls


def read_trust(cas: bytes, crls: bytes) -> Trust:
    """Build a `Trust` from the contents of the CA file and the CRL file."""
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
            # RFC 5280 §5.1: the list of revoked certificates is the only SEQUENCE after the `thisUpdate` time. If the
            # file is a certificate instead of a CRL, it has no time at this level, so the unpacking fails.
            _, *after = dropwhile(lambda item: item[0] not in _TIMES, items(signed))
            for _, entry in items(b"".join(content for tag, content in after if tag == SEQUENCE)):
                found.add(int.from_bytes(next(items(entry))[1], "big", signed=True))
    except ValueError, IndexError, StopIteration:
        raise ValueError(_NO_CRL) from None
    return frozenset(found)


def _crls(data: bytes) -> list[bytes]:
    return list(blocks(data, b"X509 CRL")) or ([data] if data and data[0] == SEQUENCE else [])


def crl_expires_at(crls: bytes) -> float | None:
    """Return the earliest `nextUpdate` of the CRLs in a PEM file, in seconds since 1970, or None if none has one."""
    ends = []
    for block in blocks(crls, b"X509 CRL"):
        # Malformed blocks are skipped, because OpenSSL validates the file when it loads it. By RFC 5280 §5.1,
        # `nextUpdate` is the second timestamp in the signed part.
        with suppress(ValueError, IndexError, StopIteration):
            signed = next(items(next(items(block))[1]))[1]
            form, text = [(_TIMES[tag], text) for tag, text in items(signed) if tag in _TIMES][1]
            ends.append(datetime.strptime(text.decode(), form).replace(tzinfo=UTC).timestamp())
    return min(ends, default=None)


def _encoded(serial: int) -> bytes:
    """Return the DER encoding of a positive integer, as a serial number appears in a CRL."""
    size = serial.bit_length() // 8 + 1
    return _INTEGER + bytes((size,)) + serial.to_bytes(size, "big")
