"""TLS for the sockets of links, clients and HTTP pages."""

from __future__ import annotations

import re
import socket
import ssl
import time
from contextlib import suppress
from typing import Any, Final

from coord.errors import ConnectionCause
from coord.reasons import Reason, ReasonCode
from coord.runtime.current import current_loop
from coord.transport.link import TlsFailed
from coord.transport.tls.der import key_of

_READ_BYTES: Final = 64 * 1024
_RECORD_BYTES: Final = 16 * 1024
"""No record holds more."""
_ENCRYPT_BYTES_MAX: Final = 64 * 1024
"""So much is encrypted at a time. The rest stays in the link's buffer, where back pressure and the budget see it."""
_receive: Final = socket.socket.recv
_send: Final = socket.socket.send
_HOSTS: Final = ("DNS", "IP Address")
_NAME_CHARACTERS_MAX: Final = 200
"""So many characters of an unverified peer's names go into an error."""
_UNKNOWN_CA: Final = "is signed by a CA that is not trusted here: add the certificate of that CA to the CA file"
_VERIFY_ERRORS: Final = {
    3: "cannot be checked, because there is no CRL of its CA here",
    9: "is not valid yet: compare the clocks of both machines",
    10: "has expired: renew it there",
    12: "cannot be checked, because the CRL has expired: renew the CRL",
    18: _UNKNOWN_CA,
    19: _UNKNOWN_CA,
    20: _UNKNOWN_CA,
    21: _UNKNOWN_CA,
    23: "was revoked",
    26: "is not made for this use: members need one for both servers and clients, as 'coord cert' makes",
}
"""What OpenSSL's codes say about the other side's certificate."""
_NAME_MISMATCH: Final = (62, 64)
_REASONS: Final = {
    "CERTIFICATE_REQUIRED": "the other side wants a certificate, and got none",
    # Programs in Go send this one alert whatever they dislike, and a wrong CA file is the most common cause.
    "BAD_CERTIFICATE": (
        "the other side refused this side's certificate: it does not trust the CA that signed it, "
        "or the certificate lacks the name that was called, or it is not valid yet or has expired"
    ),
    "UNKNOWN_CA": "the other side does not know the CA that signed this side's certificate: it must trust that CA",
    "CERTIFICATE_EXPIRED": "this side's certificate has expired: renew it",
    "CERTIFICATE_REVOKED": "this side's certificate was revoked: get another one",
    "CERTIFICATE_UNKNOWN": "the other side refused this side's certificate, and may say why in its log",
    "UNSUPPORTED_CERTIFICATE": "this side's certificate is not made for this use: clients, servers or both",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the other side has no certificate, and needs one here",
    "WRONG_VERSION_NUMBER": "the other side does not speak TLS",
    "RECORD_LAYER_FAILURE": "the other side does not speak TLS",
    "HTTP_REQUEST": "the other side does not speak TLS",
    "UNSUPPORTED_PROTOCOL": "the other side speaks only versions of TLS that are too old",
    "NO_SHARED_CIPHER": "the two sides have no cipher in common",
}
"""What the reasons of OpenSSL mean. Those of alerts have the alert's name at their end."""
_CAUSES: Final = {
    "CERTIFICATE_REQUIRED|DID_NOT_RETURN_A_CERTIFICATE": ConnectionCause.CERTIFICATE_REQUIRED,
    "CERTIFICATE|UNKNOWN_CA": ConnectionCause.CERTIFICATE_REFUSED,
    "WRONG_VERSION|RECORD_LAYER|PROTOCOL|NO_SHARED_CIPHER|HANDSHAKE_FAILURE": ConnectionCause.TLS_UNSUPPORTED,
}
"""By parts of those reasons. Any other may pass, such as the internal error of a proxy that is starting."""
HANG_UPS: Final = (ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""A Python that sets `OP_IGNORE_UNEXPECTED_EOF`, as that of Debian 12 does, raises the second for any hang-up."""


def explain(error: ssl.SSLError, host: str | None = None) -> str:
    """Return in plain words why a handshake or a connection failed. `host` is the server that was called."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in _NAME_MISMATCH:
            return f"the certificate of the other side is not for {host}: it must have that name, or call another one"
        fault = _VERIFY_ERRORS.get(error.verify_code, f"is not accepted: {error.verify_message}")
        return f"the certificate of the other side {fault}"
    if isinstance(error, HANG_UPS):
        return "the other side closed the connection instead of speaking TLS"
    reason = error.reason or ""
    return next((words for end, words in _REASONS.items() if reason.endswith(end)), f"TLS failed: {reason or error}")


def _failure(error: ssl.SSLError, host: str | None = None, details: str = "") -> ConnectionError:
    if isinstance(error, HANG_UPS):
        return ConnectionResetError(explain(error))
    reason = error.reason or ""
    cause = next((cause for parts, cause in _CAUSES.items() if re.search(parts, reason)), ConnectionCause.UNREACHABLE)
    if isinstance(error, ssl.SSLCertVerificationError):
        code = ReasonCode.PEER_CERTIFICATE
    elif cause is ConnectionCause.CERTIFICATE_REFUSED:
        code = ReasonCode.OWN_CERTIFICATE
    else:
        code = ReasonCode.TLS_SETTINGS
    return TlsFailed(Reason(explain(error, host) + details, code), cause)


def _refuse_certificate(why: str) -> TlsFailed:
    return TlsFailed(Reason(f"the certificate of the other side {why}", ReasonCode.PEER_CERTIFICATE))


def _describe_certificate(tls: Any) -> str:
    """Describe the certificate that the other side has shown and this one has refused, if Python gives it."""
    try:
        # No public method gives it after a failed handshake.
        found = tls._sslobj.get_verified_chain()[0].get_info()
    except (AttributeError, TypeError, IndexError, ssl.SSLError):
        return ""
    subject, issuer = (", ".join(value for part in found[side] for _, value in part) for side in ("subject", "issuer"))
    names = ", ".join(name for kind, name in found.get("subjectAltName", ()) if kind in _HOSTS)
    quoted = [repr(text[:_NAME_CHARACTERS_MAX]) for text in (subject, names, issuer)]
    return " (it is of {}, for {}, from {}, and valid until {})".format(*quoted, found["notAfter"])


class TlsSocket(socket.socket):
    """A non-blocking socket whose bytes are encrypted. Links use it like any other socket.

    `handshake` comes first. OpenSSL works in memory, so one system call reads any number of records.
    """

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, host: str | None) -> None:
        """Take over `sock`. `host` is the name that the certificate must have; None means that this is the server."""
        family = sock.family
        kind = sock.type
        number = sock.proto
        super().__init__(family, kind, number, sock.detach())
        self.setblocking(False)
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._host = host
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=host is None, server_hostname=host)
        self._unsent = b""
        """Encrypted bytes that the system has not taken yet."""
        self._has_byte_pending = False
        """True if they have a last byte that the caller was told to send again."""

    async def handshake(self) -> bytes:
        """Agree on keys, and check certificates. Return what the other side has sent after that.

        Raises `OSError`, which says in plain words what is wrong.
        """
        loop = current_loop()
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                self._push()
            except ssl.SSLError as error:
                # An alert tells the other side why. If that has hung up, the reason still belongs in the log.
                with suppress(OSError):
                    self._push()
                is_verify_error = isinstance(error, ssl.SSLCertVerificationError)
                raise _failure(
                    error, self._host, _describe_certificate(self._tls) if is_verify_error else ""
                ) from error
            else:
                self._push()
                self._check_expiry()
                self._check_serials()
                return self._decrypt() or b""
            await loop.wait_readable(self.fileno())
            with suppress(BlockingIOError):
                received = super().recv(_READ_BYTES)
                if received:
                    self._incoming.write(received)
                else:
                    self._incoming.write_eof()

    def _check_expiry(self) -> None:
        """Refuse an expired certificate. OpenSSL does not check it again when a client resumes its session."""
        certificate: Any = self._tls.getpeercert()
        if certificate and ssl.cert_time_to_seconds(certificate["notAfter"]) < time.time():
            raise _refuse_certificate(_VERIFY_ERRORS[10])

    def _check_serials(self) -> None:
        """Refuse the other side if a certificate that it has sent is among those that the context lists as revoked."""
        tls: Any = self._tls
        if revoked := getattr(tls.context, "revoked", None):
            # The method is public only from Python 3.13 on.
            chain = [int(one.get_info()["serialNumber"], 16) for one in tls._sslobj.get_unverified_chain() or ()]
            if not revoked.isdisjoint((self.serial(), *chain)):
                raise _refuse_certificate(_VERIFY_ERRORS[23] + _describe_certificate(tls))

    @property
    def has_chosen_http2(self) -> bool:
        """True if both sides have agreed on HTTP/2 in the handshake."""
        return self._tls.selected_alpn_protocol() == "h2"

    def names(self) -> frozenset[str] | None:
        """Return the hosts and addresses in the other side's certificate; None if it has shown none."""
        certificate: Any = self._tls.getpeercert()
        if not certificate:
            return None
        return frozenset(name.lower() for kind, name in certificate.get("subjectAltName", ()) if kind in _HOSTS)

    def common_name(self) -> str:
        """Return the common name of the other side's certificate, or an empty string."""
        certificate: Any = self._tls.getpeercert() or {}
        names = [value for part in certificate.get("subject", ()) for kind, value in part if kind == "commonName"]
        return names[0] if len(names) == 1 and names[0].isprintable() else ""

    def key(self) -> bytes:
        """See `Link.key`."""
        return key_of(self.certificate())

    def certificate(self) -> bytes:
        """See `Link.certificate`."""
        return self._tls.getpeercert(binary_form=True) or b""

    def serial(self) -> int | None:
        """Return the serial number of the other side's certificate; None if it has shown none."""
        certificate: Any = self._tls.getpeercert()
        return int(certificate["serialNumber"], 16) if certificate else None

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Return what has arrived, at most about `size` bytes; empty at the end. Raises `OSError`."""
        received = _receive(self, size, flags)
        if not received:
            return b""
        self._incoming.write(received)
        try:
            plain = self._decrypt()
        except ssl.SSLError as error:
            raise _failure(error) from error
        if self._outgoing.pending:
            self._push()
        if plain is None:
            return b""
        if not plain:
            # The record is incomplete, or has nothing for the caller.
            raise BlockingIOError
        return plain

    def _decrypt(self) -> bytes | None:
        """Return what has arrived in whole records; None if the other side has sent close_notify."""
        incoming = self._incoming
        read = self._tls.read
        parts: list[bytes] = []
        try:
            # OpenSSL takes whole records. To ask it for one that is not there costs more than to decrypt one.
            while incoming.pending:
                if not (part := read(_RECORD_BYTES)):
                    return b"".join(parts) or None
                parts.append(part)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            return b"".join(parts) or None
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def send(self, data: bytes | bytearray | memoryview, flags: int = 0) -> int:  # type: ignore[override]
        """Send `data`, and return how much was taken. Raises `OSError`.

        Encrypted bytes cannot be taken back. If the system does not take them all, the caller is told to send the last
        byte again, and so comes back when the socket is writable. That call only sends the rest.
        """
        if self._unsent:
            self._push()
            if self._unsent:
                raise BlockingIOError
        if self._has_byte_pending:
            self._has_byte_pending = False
            return 1
        taken = 0
        size = len(data)
        while taken < size:
            taken += self._tls.write(data if size <= _ENCRYPT_BYTES_MAX else data[taken : taken + _ENCRYPT_BYTES_MAX])
            encrypted = self._outgoing.read()
            try:
                sent = _send(self, encrypted)
            except BlockingIOError:
                sent = 0
            if sent < len(encrypted):
                self._unsent = encrypted[sent:]
                self._has_byte_pending = True
                return taken - 1
        return taken

    def _push(self) -> None:
        encrypted = self._unsent + self._outgoing.read()
        try:
            self._unsent = encrypted[super().send(encrypted) :] if encrypted else b""
        except BlockingIOError:
            self._unsent = encrypted

    def shutdown(self, how: int) -> None:
        """Send close_notify, and close a direction."""
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        with suppress(OSError):
            self._push()
        super().shutdown(how)


async def secure(sock: socket.socket, context: ssl.SSLContext, host: str | None = None) -> tuple[TlsSocket, bytes]:
    """Return a socket that speaks TLS over `sock`, and what has arrived on it. Closes `sock` if that fails.

    A client names the server's `host`. Raises `OSError`.
    """
    secured = TlsSocket(sock, context, host)
    try:
        return secured, await secured.handshake()
    except BaseException:
        secured.close()
        raise
