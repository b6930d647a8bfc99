"""A minimal DER reader, for the fields of certificates and CRLs that Python's `ssl` does not expose. It does no I/O.

`cryptography` could do this, but clients need this code, and a client must run with only attrs, cbor2 and websockets.
That library would also cost a node with TLS 9 MiB, so only a node that signs its own certificate loads it. This code
only locates fields, and leaves all verification to OpenSSL.
"""

from __future__ import annotations

import re
from binascii import a2b_base64
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Final

_INTEGER: Final = 0x02
SEQUENCE: Final = 0x30
_BLOCK: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)


def key_of(certificate: bytes) -> bytes:
    """Return the SHA-256 of a certificate's SubjectPublicKeyInfo, or empty bytes if it is not a DER certificate."""
    try:
        # The public key is the fifth SEQUENCE, after the signature algorithm, issuer, validity and subject (RFC 5280
        # §4.1).
        info = [content for tag, content in _signed_items(certificate) if tag == SEQUENCE][4]
    except ValueError, IndexError, StopIteration:
        return b""
    size = len(info).to_bytes(-(-len(info).bit_length() // 8), "big")
    head = (SEQUENCE,) if len(info) < 0x80 else (SEQUENCE, 0x80 | len(size))
    return sha256(bytes(head) + size + info).digest()


def serial_of(certificate: bytes) -> int:
    """Return the serial number of a DER certificate that OpenSSL has accepted."""
    serial = next(content for tag, content in _signed_items(certificate) if tag == _INTEGER)
    return int.from_bytes(serial, signed=True)


def _signed_items(certificate: bytes) -> Iterator[tuple[int, bytes]]:
    return items(next(items(next(items(certificate))[1]))[1])


def key_in(pem: bytes) -> bytes:
    """Return the SHA-256 of the public key of the first certificate in the content of a PEM (or DER) file."""
    return key_of(next(blocks(pem, b"CERTIFICATE"), pem))


def items(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and content of each consecutive DER item in `der`, without descending into nested items."""
    at = 0
    while at < len(der):
        tag = der[at]
        size = der[at + 1]
        at = at + 2
        if digits := size & 0x80 and size & 0x7F:
            size = int.from_bytes(der[at : at + digits], "big")
            at = at + digits
        if at + size > len(der):
            raise ValueError("a DER element is truncated")
        yield tag, der[at : at + size]
        at += size


def blocks(text: bytes, wanted: bytes) -> Iterator[bytes]:
    """Yield the decoded content of each PEM block whose label ends with `wanted`. Other blocks are skipped."""
    for kind, content in _BLOCK.findall(text):
        if kind.endswith(wanted):
            # Skip a block with invalid base64. The file may be in the middle of being written, and is read again once
            # it has changed.
            with suppress(ValueError):
                yield a2b_base64(content)
