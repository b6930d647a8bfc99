"""Tests certificates with OpenSSL, in the way that a node and its clients use them.

The `cryptography` package is not enough for this, because it accepts more formats and checks less.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.transport.tls.context import ServerTls, Tls, read_pem
from coord.transport.tls.pem import pem_flaw

_OUT_OF_DATE: Final = (9, 10)
"""OpenSSL's verification codes for "not yet valid" and "expired". They are ignored here, because `describe` reports
these problems with the dates."""


def why_refused(path: Path, key_path: Path | None, ca_path: Path | None) -> str:
    """Return why a node cannot use these files, or an empty text. Raises `OSError`."""
    for file in filter(None, (path, ca_path)):
        # OpenSSL silently skips a malformed certificate if the file contains another one, so check the PEM text first.
        if flaw := pem_flaw(read_pem(file)):
            return f"{file}: {flaw}"
    try:
        for file in filter(None, (path, ca_path)):
            Tls(ca_file=str(file)).context()
        if key_path is None:
            return ""
        files = str(path), str(key_path), str(ca_path or "")
        ServerTls(cert_file=files[0], key_file=files[1]).context()
        if ca_path is None:
            return ""
        as_server = _why_untrusted(*files, as_client=False)
        return (
            as_server
            and _why_untrusted(*files, as_client=True)
            and f"the certificate is rejected in a test TLS handshake: {as_server}"
        )
    except ValueError as error:
        return str(error)


def _why_untrusted(cert_file: str, key_file: str, ca_file: str, *, as_client: bool) -> str:
    """Run an in-memory TLS handshake, and return why the certificate was rejected, or "" if it was accepted.

    `as_client` chooses whether it is presented as a client certificate or as a server certificate.
    """
    if as_client:
        server = ServerTls(cert_file=cert_file, key_file=key_file, trusted_ca_file=ca_file).context()
        client = Tls(cert_file=cert_file, key_file=key_file, verify=False).context()
    else:
        server = ServerTls(cert_file=cert_file, key_file=key_file).context()
        client = Tls(ca_file=ca_file).context()
        client.check_hostname = False
    up = ssl.MemoryBIO()
    down = ssl.MemoryBIO()
    try:
        for side in (client.wrap_bio(down, up), server.wrap_bio(up, down, server_side=True)) * 2:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return "" if error.verify_code in _OUT_OF_DATE else error.verify_message
    except ssl.SSLError as error:
        return str(error.reason).lower().replace("_", " ")
    return ""
