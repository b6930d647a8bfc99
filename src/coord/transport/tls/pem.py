"""Diagnoses why OpenSSL cannot read a certificate or key file, because OpenSSL's own errors give no cause."""

from __future__ import annotations

import re
from typing import Final

from coord.files.text_file import UTF_16, encoding_of

_FLAWS: Final = (
    (
        re.compile(rb"-----END [A-Z0-9 ]+-----[^\n]{0,8}-----BEGIN"),
        "an END marker and the next BEGIN marker are on the same line: insert a line break between them",
    ),
    (re.compile(rb"^[ \t]+-----(?:BEGIN|END) ", re.MULTILINE), "its lines are indented: remove the spaces before them"),
    (re.compile(rb"-----\r[^\r\n]"), "its lines end with a carriage return alone: save it with LF or CRLF"),
    (
        re.compile(rb"-----\\n"),
        "it contains the characters \\n instead of line breaks: convert them to real line breaks",
    ),
)


def pem_flaw(data: bytes) -> str:
    """Describe the formatting mistake that keeps OpenSSL from reading `data`, and how to fix it.

    Return an empty string if no known mistake is found.
    """
    if encoding_of(data) == UTF_16:
        return "it is in UTF-16: save it as UTF-8"
    if data.startswith((b"\x30\x81", b"\x30\x82", b"\x30\x77", b"\x30\x2e")) and b"-----BEGIN" not in data:
        return "it is binary (DER or PKCS #12): convert it to PEM, for example with 'openssl x509 -inform der'"
    if data.startswith(b"LS0tLS1CRUdJTi"):
        return "it is base64-encoded, as in a Kubernetes Secret: decode it with 'base64 -d'"
    return next((text for pattern, text in _FLAWS if pattern.search(data)), "")
