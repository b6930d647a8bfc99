"""Reads DER, for what Python does not tell of certificates and CRLs. Pure.

`cryptography` could do this, but importing `cryptography.x509` costs too much. A node with TLS grows from 66 to 75 MiB,
and a client with a certificate starts 0.1 s later, which is a fifth. So only a node that signs its own certificate
loads that library. OpenSSL does all verifying: this code only finds fields.
"""

from __future__ import annotations

import re
from binascii import a2b_base64
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Final

SEQUENCE: Final = 0x30
_BLOCK: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)


def key_of(certificate: bytes) -> bytes:
    """Return the SHA-256 of a certificate's SubjectPublicKeyInfo, or nothing if it is no certificate in DER."""
    try:
        signed = next(items(next(items(certificate))[1]))[1]
        # RFC 5280 §4.1: the sequences before it are the algorithm, the issuer, the validity and the subject.
        info = [content for tag, content in items(signed) if tag == SEQUENCE][4]
    except (ValueError, IndexError, StopIteration):
        return b""
    size = len(info).to_bytes(-(-len(info).bit_length() // 8), "big")
    head = (SEQUENCE,) if len(info) < 0x80 else (SEQUENCE, 0x80 | len(size))
    return sha256(bytes(head) + size + info).digest()


def key_in(pem: bytes) -> bytes:
    """Return `key_of` the first certificate in a file."""
    return key_of(next(blocks(pem, b"CERTIFICATE"), pem))


def items(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each item that follows another."""
    at = 0
    while at < len(der):
        tag = der[at]
        size = der[at + 1]
        at = at + 2
        if digits := size & 0x80 and size & 0x7F:
            size = int.from_bytes(der[at : at + digits], "big")
            at = at + digits
        if at + size > len(der):
            raise ValueError("an item is cut off")
        yield tag, der[at : at + size]
        at += size


def blocks(text: bytes, wanted: bytes) -> Iterator[bytes]:
    """Yield what PEM blocks of one kind hold. Others may be there too, such as keys."""
    for kind, content in _BLOCK.findall(text):
        if kind.endswith(wanted):
            # A file may be read while it is written. It is read again when that has ended.
            with suppress(ValueError):
                yield a2b_base64(content)
