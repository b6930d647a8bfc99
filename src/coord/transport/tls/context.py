"""Builds SSL contexts from certificate, key, CA and CRL files, and reloads them when the files change."""

from __future__ import annotations

import errno
import os
import re
import ssl
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final, NoReturn

from attrs import define, field, frozen

from coord.limits import MIB
from coord.system import real_time
from coord.text.redaction import redacted_repr, refuse_secret
from coord.transport.tls.pem import pem_flaw
from coord.transport.tls.revocation import revoked_serials

_FILE_BYTES_MAX: Final = 16 * MIB
_ALPN_OF_SERVERS: Final = ["h2", "http/1.1"]
"""The protocols that a server offers by ALPN. h2 comes first, because a proxy that supports both may carry gRPC, which
needs h2."""
_CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""The cipher suites for TLS 1.2. Python's default also includes CBC suites, which security scanners report as weak."""
_RETRY_S: Final = 2.0
"""If the files failed to load and have not changed, wait this long before retrying, instead of retrying for every
connection."""


@frozen(kw_only=True)
class Tls:
    """How a client uses TLS: `coord.connect("https://n1:7379", tls=coord.Tls(ca_file="ca.crt"))`.

    - `ca_file`: the CAs that may sign the nodes' certificates; by default, those of this system.
    - `cert_file` and `key_file`: this client's certificate, if the nodes want one.
    - `verify`: if False, any certificate is accepted. Then a man in the middle can read and change everything.

    Changed files are read again for the next connection.
    """

    ca_file: str = field(default="", repr=redacted_repr)
    cert_file: str = field(default="", repr=redacted_repr)
    key_file: str = field(default="", repr=redacted_repr)
    verify: bool = True

    def context(self) -> ssl.SSLContext:
        """Return the context for one connection. Raises `ValueError`, which names the file and what is wrong."""
        for name in ("ca_file", "cert_file", "key_file"):
            refuse_secret(name, str(getattr(self, name)))
        context = client_context()
        context.hostname_checks_common_name = False
        context.set_alpn_protocols(["http/1.1"])
        if not self.verify:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        elif self.ca_file:
            _load_ca(context, self.ca_file)
        else:
            context.load_default_certs()
        if self.cert_file or self.key_file:
            _load_certificate(context, self.cert_file, self.key_file)
        return context


@frozen(kw_only=True)
class ServerTls:
    """How a node uses TLS for incoming connections."""

    cert_file: str
    key_file: str
    trusted_ca_file: str = ""
    """The file with the CAs that may sign the certificates of connecting clients or members."""
    rotated_ca_file: str = ""
    """The file that a CA rotation writes. Once it exists, it is used instead of `trusted_ca_file`."""
    keeps_trusted_ca: bool = False
    """If True, `trusted_ca_file` stays trusted in addition to `rotated_ca_file`, because the operator has configured
    CAs other than the cluster's own."""
    requires_certificate: bool = False
    """If True, the TLS handshake fails for a caller without a certificate. If False, such a caller can still be refused
    later with a clear HTTP error, or be served a health check."""

    crl_file: str = ""
    """The certificate revocation list for incoming connections. If OpenSSL checks it and it has expired, every
    certificate is refused."""
    reads_serials_only: bool = False
    """If True, only the serial numbers in the CRL are used, as in etcd. Its dates, issuer and signature are not
    checked."""
    requires_tls_1_3: bool = False
    """If True, TLS 1.2 is refused. Older versions always are."""
    cipher_suites: tuple[str, ...] = ()
    """The allowed cipher suites for TLS 1.2, by their OpenSSL names. If empty, coord's default list of strong suites is
    used."""

    @property
    def files(self) -> tuple[str, ...]:
        """The paths of all configured certificate, key, CA and CRL files."""
        files = self.cert_file, self.key_file, self.trusted_ca_file, self.rotated_ca_file, self.crl_file
        return tuple(filter(None, files))

    @property
    def ca_file(self) -> str:
        """The CA file in effect: `rotated_ca_file` if it exists, and otherwise `trusted_ca_file`."""
        return self.rotated_ca_file if self.rotated_ca_file and _stamp(self.rotated_ca_file) else self.trusted_ca_file

    def context(self) -> ssl.SSLContext:
        """Return a new context from the files. Raises `ValueError`, which names the file and what is wrong."""
        context = _new_context(ssl.PROTOCOL_TLS_SERVER)
        # Send no TLS 1.3 session tickets, because a resumed session would skip the verification of the client's
        # certificate.
        context.num_tickets = 0
        context.set_ciphers(":".join(self.cipher_suites) or _CIPHERS)
        context.set_alpn_protocols(_ALPN_OF_SERVERS)
        _load_certificate(context, self.cert_file, self.key_file)
        if self.trusted_ca_file:
            for file in {self.ca_file, self.trusted_ca_file} if self.keeps_trusted_ca else {self.ca_file}:
                _load_ca(context, file)
            context.verify_mode = ssl.CERT_REQUIRED if self.requires_certificate else ssl.CERT_OPTIONAL
        load_crl(context, self)
        context.minimum_version = ssl.TLSVersion.TLSv1_3 if self.requires_tls_1_3 else ssl.TLSVersion.TLSv1_2
        return context


@cache
def _context_class(base: type[ssl.SSLContext]) -> type[ssl.SSLContext]:
    """Return coord's subclass of `base`, which is the current `ssl.SSLContext`.

    The subclass is created at run time, because gevent may replace `ssl.SSLContext` after this module was imported. The
    property setters of the original class would then recurse endlessly.
    """

    class Context(base):  # type: ignore[valid-type, misc]
        """An SSL context that strips a trailing dot from server names. Only DNS uses it, not certificates or SNI."""

        revoked: frozenset[int] = frozenset()
        """The serial numbers of revoked certificates, which `TlsSocket` rejects after the handshake."""

        def wrap_bio(self, *arguments: Any, server_hostname: Any = None, **options: Any) -> Any:
            options["server_hostname"] = server_hostname and server_hostname.removesuffix(".")
            return super().wrap_bio(*arguments, **options)

        def wrap_socket(self, *arguments: Any, server_hostname: Any = None, **options: Any) -> Any:
            options["server_hostname"] = server_hostname and server_hostname.removesuffix(".")
            return super().wrap_socket(*arguments, **options)

    return Context


def client_context() -> ssl.SSLContext:
    """Return a context that verifies servers as curl and Go do, and trusts no CA yet. Make all client contexts here.

    `ssl.create_default_context` is stricter: it refuses a CA from plain `openssl req -x509`, and those of older
    Kubernetes clusters.
    """
    return _new_context(ssl.PROTOCOL_TLS_CLIENT)


def _new_context(protocol: int) -> ssl.SSLContext:
    context = _context_class(ssl.SSLContext)(protocol)
    # Trust every certificate in the CA file directly, as Go does. By default, OpenSSL would also require the root above
    # an intermediate CA, and trusting that root would admit everything else that it has signed.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def load_crl(context: ssl.SSLContext, settings: ServerTls) -> ssl.SSLContext:
    """Load `settings.crl_file` into `context`, if it is set, and return the context. Raises `ValueError`."""
    crl_file = settings.crl_file
    if crl_file and settings.reads_serials_only:
        try:
            context.revoked = revoked_serials(read_pem(crl_file))  # type: ignore[attr-defined]
        except (OSError, ValueError) as error:
            raise ValueError(f"{crl_file}: {_why(error, '')}") from None
        # Disable session tickets. A session resumed from a TLS 1.2 ticket lacks the certificate chain, so a revoked
        # intermediate CA would go unnoticed.
        context.options |= ssl.OP_NO_TICKET
    elif crl_file:
        _load_ca(context, crl_file, "the file contains no revocation list (CRL)")
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
    return context


@define(eq=False)
class ReloadingContext:
    """Holds an SSL context, and rebuilds it when its files change.

    If the new files are invalid, the previous context stays in use, and `on_error` is called once for each new error.
    """

    make: Callable[[], ssl.SSLContext]
    files: Sequence[str]
    on_error: Callable[[str], object]
    clock: Callable[[], float] = real_time.monotonic
    _retry_at: float = field(default=0.0, init=False)
    _context: ssl.SSLContext = field(init=False)
    _seen: list[object] = field(init=False)
    error: str = field(default="", init=False)
    """Why the current files cannot be used; empty if they are in use."""
    hosts: Callable[[], Iterable[str]] = field(default=tuple, kw_only=True)
    """Returns the names in the certificate that is in use."""

    def __attrs_post_init__(self) -> None:
        # Record the files' modification stamps before loading them, so that a change in between triggers a reload.
        self._seen = self._stamps()
        self._context = self.make()

    def context(self) -> ssl.SSLContext:
        """Return the context for the next connection."""
        found = self._stamps()
        # After an error, also retry periodically. Files can become valid without being modified: their permissions may
        # be fixed, or a certificate's start date may arrive.
        if found != self._seen or (self.error and self.clock() >= self._retry_at):
            self._seen = found
            self._retry_at = self.clock() + _RETRY_S
            try:
                self._context = self.make()
                self.error = ""
            except ValueError as error:
                if self.error != str(error):
                    self.error = str(error)
                    self.on_error(self.error)
        return self._context

    def _stamps(self) -> list[object]:
        return [_stamp(file) for file in self.files]


def read_pem(file: str | Path) -> bytes:
    """Return the content of a certificate or key file. Raises `OSError`, also if the file is too large.

    The size limit guards against endless files such as devices, which OpenSSL would read forever.
    """
    with Path(file).open("rb") as opened:
        data = opened.read(_FILE_BYTES_MAX + 1)
    if len(data) > _FILE_BYTES_MAX:
        raise OSError(
            errno.EFBIG,
            f"the file is larger than {_FILE_BYTES_MAX // MIB} MiB, which is too large for certificates or a key",
        )
    return data


def certificates_in(pem: str) -> str:
    """Return only the certificates in a PEM text.

    A CA file may also contain a private key, which must not be shared.
    """
    blocks = re.finditer(r"-----BEGIN ((?:TRUSTED |X509 )?CERTIFICATE)-----[^-]*-----END \1-----", pem)
    return "".join(f"{block[0]}\n" for block in blocks)


def _stamp(file: str) -> tuple[int, int, int] | None:
    try:
        found = Path(file).stat()
    except OSError:
        return None
    return found.st_mtime_ns, found.st_ino, found.st_size


def _load_ca(context: ssl.SSLContext, file: str, otherwise: str = "the file contains no CA certificate") -> None:
    try:
        data = read_pem(file)
        otherwise = pem_flaw(data) or otherwise
        if Path(file).is_file():
            # Load a regular file by its path, because OpenSSL loads CRLs only that way, and not from `cadata`.
            context.load_verify_locations(file)
        else:
            context.load_verify_locations(cadata=data.decode("ascii", "ignore") or "\n")
    except (OSError, ValueError) as error:
        raise ValueError(f"{file}: {_why(error, otherwise)}") from None


def _load_certificate(context: ssl.SSLContext, cert_file: str, key_file: str) -> None:
    if not cert_file or not key_file:
        raise ValueError("a certificate and its private key must be used together: specify both files")

    def refuse() -> NoReturn:
        raise ValueError(
            f"{key_file}: the key is encrypted: store it without a password, in a file that only its owner can read"
        )

    flaws = []
    for file in (cert_file, key_file):
        try:
            flaws += [f"{file}: {flaw}" for flaw in [pem_flaw(read_pem(file))] if flaw]
        except OSError as error:
            raise ValueError(f"{file}: {_why(error, '')}") from None
    try:
        context.load_cert_chain(cert_file, key_file, refuse)
    except (OSError, ValueError) as error:
        reason = error.reason or "" if isinstance(error, ssl.SSLError) else ""
        if reason == "KEY_VALUES_MISMATCH":
            raise ValueError(f"{key_file}: this key does not belong to the certificate in {cert_file}") from None
        if reason.endswith(("KEY_TOO_SMALL", "MD_TOO_WEAK")):
            raise ValueError(
                f"{cert_file}: its key or signature algorithm is too weak for TLS: create a new one with a stronger "
                "key and hash"
            ) from None
        unknown = f"{cert_file} and {key_file}: found no certificate with its private key in PEM format"
        raise ValueError(_why(error, "; ".join(flaws) or unknown)) from None


def _why(error: Exception, otherwise: str) -> str:
    if isinstance(error, ssl.SSLError):
        return otherwise
    if isinstance(error, PermissionError) and hasattr(os, "geteuid"):
        return f"{error.strerror}: make it readable by the user of this process, whose id is {os.geteuid()}"
    return error.strerror or str(error) if isinstance(error, OSError) else str(error)
