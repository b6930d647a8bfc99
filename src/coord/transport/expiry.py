"""Reads a node's own certificate. Python shows only certificates that the other side of a handshake has sent."""

from __future__ import annotations

import ssl
from contextlib import suppress
from ipaddress import ip_address
from typing import Any

from attrs import frozen


@frozen
class Summary:
    """What a certificate says. `ends_at` is in seconds since 1970."""

    ends_at: float
    hosts: frozenset[str]


def read_certificate(cert_file: str, key_file: str, *, is_of_caller: bool = False) -> Summary | None:
    """Return what a certificate says; None if it cannot be used now. Raises `OSError` for wrong files.

    A handshake in memory, with the certificate itself as the authority, takes some milliseconds. With `is_of_caller`,
    the certificate is judged as that of a client.
    """
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(cert_file, key_file)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    if is_of_caller:
        client.load_cert_chain(cert_file, key_file)
        client.verify_mode, server.verify_mode = ssl.CERT_NONE, ssl.CERT_REQUIRED
    judge = server if is_of_caller else client
    judge.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    judge.load_verify_locations(cert_file)
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    asking, answering = client.wrap_bio(back, there), server.wrap_bio(there, back, server_side=True)
    try:
        for side in (asking, answering) * 2:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLCertVerificationError:
        return None
    found: Any = (answering if is_of_caller else asking).getpeercert()
    names = found.get("subjectAltName", ())
    return Summary(
        float(ssl.cert_time_to_seconds(found["notAfter"])),
        frozenset(plain_host(name) for kind, name in names if kind in ("DNS", "IP Address")),
    )


def plain_host(host: str) -> str:
    """Return a host name or an address in the one form that can be compared."""
    try:
        return str(ip_address(host))
    except ValueError:
        return host.lower()
