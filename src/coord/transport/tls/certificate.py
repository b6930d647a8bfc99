"""Reads a node's own certificate, by means of a TLS handshake with itself in memory.

Python's `ssl` module only parses certificates that were received from the other side of a handshake.

`cryptography` could parse the file, but only OpenSSL knows what OpenSSL will accept, and the handshake asks OpenSSL.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, Final

from attrs import frozen

_RSA: Final = bytes.fromhex("06092a864886f70d01010105000382")
"""The DER bytes that introduce an RSA public key in a certificate. The next two bytes are the length of the encoded
key."""
_RSA_2048_BYTES: Final = 300
_SLOW_CURVES: Final = {bytes.fromhex("06052b81040022"): "P-384", bytes.fromhex("06052b81040023"): "P-521"}


@frozen
class CertificateInfo:
    """The facts that coord needs about a certificate. `expires_at` is in seconds since 1970."""

    expires_at: float
    hosts: frozenset[str]
    slow_key: str = ""
    """The name of the certificate's key type, such as "P-384", if that type makes handshakes several times slower.
    Otherwise empty."""


def read_certificate(cert_file: str, key_file: str, *, as_client: bool = False) -> CertificateInfo | None:
    """Return the details of a certificate, or None if it fails verification, for example because it has expired.

    This does a handshake in memory, with the certificate as its own CA, which takes a few milliseconds. With
    `as_client`, the certificate is verified as a client certificate. Raises `OSError` for invalid files.
    """
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(cert_file, key_file)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    if as_client:
        client.load_cert_chain(cert_file, key_file)
        client.verify_mode = ssl.CERT_NONE
        server.verify_mode = ssl.CERT_REQUIRED
    verifier = server if as_client else client
    verifier.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    verifier.load_verify_locations(cert_file)
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client_side = client.wrap_bio(to_client, to_server)
    server_side = server.wrap_bio(to_server, to_client, server_side=True)
    try:
        for side in (client_side, server_side) * 2:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLCertVerificationError:
        return None
    verifying = server_side if as_client else client_side
    found: Any = verifying.getpeercert()
    names = found.get("subjectAltName", ())
    return CertificateInfo(
        float(ssl.cert_time_to_seconds(found["notAfter"])),
        frozenset(normalize_host(name) for kind, name in names if kind in ("DNS", "IP Address")),
        _slow_key(verifying.getpeercert(binary_form=True) or b""),
    )


def _slow_key(certificate: bytes) -> str:
    # Python's `ssl` module does not expose the key type, so search the DER bytes for the algorithm's object identifier.
    _, is_rsa, rest = certificate.partition(_RSA)
    if is_rsa and int.from_bytes(rest[:2], "big") > _RSA_2048_BYTES:
        return "RSA with more than 2048 bits"
    return next((name for curve, name in _SLOW_CURVES.items() if curve in certificate), "")


def normalize_host(host: str) -> str:
    """Return the canonical form of a host name or IP address, so that different spellings compare equal."""
    try:
        return str(ip_address(host))
    except ValueError:
        return host.lower().removesuffix(".")
