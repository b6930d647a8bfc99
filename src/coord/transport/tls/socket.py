"""A non-blocking TLS socket, and plain-language explanations of TLS errors."""

from __future__ import annotations

import re
import socket
import ssl
from contextlib import suppress
from typing import Any, Final

from coord.errors import WANTS_CERTIFICATE, ConnectionCause
from coord.loops.current import current_loop
from coord.reasons import Reason, ReasonCode
from coord.system import real_time
from coord.transport.link import THIS_SIDES_CERTIFICATE, TlsFailed
from coord.transport.tls.der import key_of, serial_of

_READ_BYTES: Final = 64 * 1024
_RECORD_BYTES: Final = 16 * 1024
"""The maximum plaintext size of one TLS record."""
_ENCRYPT_BYTES_MAX: Final = 64 * 1024
"""At most this many bytes are encrypted at a time. Unsent data thus stays in the link's buffer, where it counts for
back pressure and the memory budget."""
_receive: Final = socket.socket.recv
_send: Final = socket.socket.send
_HOSTS: Final = ("DNS", "IP Address")
_NAME_CHARACTERS_MAX: Final = 200
"""The names from a certificate that failed verification are cut to this many characters in error messages."""
_UNKNOWN_CA: Final = "is signed by a CA that is not trusted here: add the certificate of that CA to the CA file"
_VERIFY_ERRORS: Final = {
    3: "cannot be checked, because this side has no CRL from its CA",
    9: "is not valid yet: compare the clocks of both machines",
    10: "has expired: renew it on the other side",
    12: "cannot be checked, because the CRL has expired: renew the CRL",
    18: _UNKNOWN_CA,
    19: _UNKNOWN_CA,
    20: _UNKNOWN_CA,
    21: _UNKNOWN_CA,
    23: "was revoked",
    26: (
        "does not allow this key usage: members need one that is valid for both server and client authentication, such "
        "as 'coord cert' creates"
    ),
}
"""Maps OpenSSL's certificate verification codes to phrases that follow "the certificate of the other side"."""
_NAME_MISMATCH: Final = (62, 64)
_REASONS: Final = {
    "CERTIFICATE_REQUIRED": f"the other side {WANTS_CERTIFICATE}, and got none from this side",
    # Go programs send this alert for any problem with a certificate. The text lists the most common cause first: a
    # wrong CA file.
    "BAD_CERTIFICATE": (
        f"the other side refused {THIS_SIDES_CERTIFICATE}: it does not trust the CA that signed it, or the "
        "certificate is not for the host name that it connected to, or it is not valid yet or has expired"
    ),
    "UNKNOWN_CA": f"the other side does not know the CA that signed {THIS_SIDES_CERTIFICATE}: it must trust that CA",
    "CERTIFICATE_EXPIRED": f"{THIS_SIDES_CERTIFICATE} has expired: renew it",
    "CERTIFICATE_REVOKED": f"{THIS_SIDES_CERTIFICATE} was revoked: get a new one",
    "CERTIFICATE_UNKNOWN": f"the other side refused {THIS_SIDES_CERTIFICATE}, and may say why in its log",
    "UNSUPPORTED_CERTIFICATE": (
        f"{THIS_SIDES_CERTIFICATE} does not allow this key usage: check whether it is valid for client "
        "authentication, server authentication or both"
    ),
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the other side presented no certificate, but this side requires one",
    "WRONG_VERSION_NUMBER": "the other side does not speak TLS",
    "RECORD_LAYER_FAILURE": "the other side does not speak TLS",
    "HTTP_REQUEST": "the other side does not speak TLS",
    "UNSUPPORTED_PROTOCOL": "the other side speaks only versions of TLS that are too old",
    "NO_SHARED_CIPHER": "the two sides have no cipher in common",
}
"""Plain-language explanations for OpenSSL's reason strings. Keys are matched as suffixes, because the reason for a TLS
alert ends with the alert's name."""
_CAUSES: Final = {
    "CERTIFICATE_REQUIRED|DID_NOT_RETURN_A_CERTIFICATE": ConnectionCause.CERTIFICATE_REQUIRED,
    "CERTIFICATE|UNKNOWN_CA": ConnectionCause.CERTIFICATE_REFUSED,
    "WRONG_VERSION|RECORD_LAYER|PROTOCOL|NO_SHARED_CIPHER|HANDSHAKE_FAILURE": ConnectionCause.TLS_UNSUPPORTED,
}
"""Maps patterns in OpenSSL's reason strings to the cause of a connection failure. Any other reason is treated as
transient, such as an internal error from a proxy that is still starting."""
HANG_UPS: Final = (ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""The errors that mean that the other side closed the connection. A Python that sets `OP_IGNORE_UNEXPECTED_EOF`, like
Debian 12's, raises `SSLZeroReturnError` even for an unclean close."""


def explain(error: ssl.SSLError, host: str | None = None) -> str:
    """Return in plain words why a handshake or a connection failed. `host` is the server that was called."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in _NAME_MISMATCH:
            return (
                f"the certificate of the other side is not for {host}: add that name to it, or connect using a name "
                "that it has"
            )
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
    """Describe the peer certificate that was rejected, for an error message. Return "" if it is not available."""
    try:
        # Use a private API, because no public method returns the certificate after a failed handshake.
        found = tls._sslobj.get_verified_chain()[0].get_info()
    except AttributeError, TypeError, IndexError, ssl.SSLError:
        return ""
    subject, issuer = (", ".join(value for part in found[side] for _, value in part) for side in ("subject", "issuer"))
    names = ", ".join(name for kind, name in found.get("subjectAltName", ()) if kind in _HOSTS)
    quoted = [repr(text[:_NAME_CHARACTERS_MAX]) for text in (subject, names, issuer)]
    return " (subject {}, host names {}, issuer {}, valid until {})".format(*quoted, found["notAfter"])


class TlsSocket(socket.socket):
    """A non-blocking socket that encrypts with TLS. Links use it like any other socket.

    Call `handshake` before anything else. OpenSSL works on memory buffers here, so one system call can read many TLS
    records.
    """

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, host: str | None) -> None:
        """Take over `sock`.

        On a client, `host` is the name that the server's certificate must have. A server passes None.
        """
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
        """Encrypted bytes that the kernel has not accepted yet."""
        self._has_byte_pending = False
        """True if `send` has encrypted one more byte than it reported, to make the caller come back and flush
        `_unsent`. When the caller sends that byte again, it must be skipped."""

    async def handshake(self) -> bytes:
        """Do the TLS handshake and verify certificates. Return any application data that arrived with the handshake.

        Raises `OSError`, which says in plain words what is wrong.
        """
        loop = current_loop()
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                self._push()
            except ssl.SSLError as error:
                # Try to send the TLS alert that tells the other side why the handshake failed. If the other side has
                # already hung up, ignore that, so that the original error is the one reported.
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
        if certificate and ssl.cert_time_to_seconds(certificate["notAfter"]) < real_time.unix_time():
            raise _refuse_certificate(_VERIFY_ERRORS[10])

    def _check_serials(self) -> None:
        """Refuse the other side if a certificate that it has sent is among those that the context lists as revoked."""
        tls: Any = self._tls
        revoked = getattr(tls.context, "revoked", None)
        if revoked and not revoked.isdisjoint((self.serial(), *map(serial_of, tls.get_unverified_chain()))):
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
        """Return the SHA-256 of the public key in the other side's certificate; empty if it has shown none."""
        return key_of(self.certificate())

    def certificate(self) -> bytes:
        """Return the other side's certificate in DER; empty if it has shown none."""
        return self._tls.getpeercert(binary_form=True) or b""

    def serial(self) -> int | None:
        """Return the serial number of the other side's certificate; None if it has shown none."""
        certificate: Any = self._tls.getpeercert()
        return int(certificate["serialNumber"], 16) if certificate else None

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Return the decrypted data of one read of up to `size` bytes; empty at the end of the stream.

        Raises `OSError`.
        """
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
            # No application data is available yet: the TLS record is incomplete, or was a control message.
            raise BlockingIOError
        return plain

    def _decrypt(self) -> bytes | None:
        """Decrypt and return all complete TLS records. Return None if there is no data but the peer's close_notify."""
        incoming = self._incoming
        read = self._tls.read
        parts: list[bytes] = []
        try:
            # Read only while encrypted input remains. A read that finds nothing raises an exception, which costs more
            # than decrypting a record.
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
        """Encrypt and send `data`, and return how many of its bytes were consumed. Raises `OSError`.

        Encryption cannot be undone, so encrypted bytes that the kernel does not accept are kept in `_unsent`. The
        method then reports one byte less than it consumed, which makes the caller call again when the socket is
        writable. That next call only flushes `_unsent`, and skips the repeated byte.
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
        """Send TLS's close_notify alert, and then shut down the socket in the direction `how`."""
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        with suppress(OSError):
            self._push()
        super().shutdown(how)


async def secure(sock: socket.socket, context: ssl.SSLContext, host: str | None = None) -> tuple[TlsSocket, bytes]:
    """Do a TLS handshake on `sock`. Return the TLS socket, and any data that arrived with the handshake.

    A client passes the server's name as `host`. If the handshake fails, the socket is closed and `OSError` is raised.
    """
    secured = TlsSocket(sock, context, host)
    try:
        return secured, await secured.handshake()
    except BaseException:
        secured.close()
        raise
