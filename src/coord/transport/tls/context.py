"""SSL contexts from files of certificates, keys, CAs and CRLs. They are reloaded when the files change."""

from __future__ import annotations

import errno
import os
import re
import ssl
import time
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final, NoReturn

from attrs import define, field, frozen

from coord.helpers.redaction import redacted_repr, refuse_secret
from coord.limits import MIB
from coord.transport.tls.pem import pem_flaw
from coord.transport.tls.revocation import revoked_serials

_FILE_BYTES_MAX: Final = 16 * MIB
_ALPN_OF_SERVERS: Final = ["h2", "http/1.1"]
"""In this order: a proxy that offers both may carry gRPC, which needs h2."""
_CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""For TLS 1.2. Python would also take those with CBC, which scanners report as weak."""
_RETRY_S: Final = 2.0
"""Files that failed to load are not read again for each connection."""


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
        context = _new_context(ssl.PROTOCOL_TLS_CLIENT)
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
    """The CAs that may sign certificates of callers."""
    rotated_ca_file: str = ""
    """Has the CAs of a rotation. Once it exists, it counts in place of `trusted_ca_file`."""
    keeps_trusted_ca: bool = False
    """If True, both count: the operator has chosen other CAs than the cluster's."""
    requires_certificate: bool = False
    """True if every caller needs a certificate. Clients without one get a clear refusal later, or a health page."""

    crl_file: str = ""
    """Lists the revoked certificates of callers. An expired CRL refuses everybody."""
    reads_serials_only: bool = False
    """If True, the dates, the issuer and the signature of the CRL do not count, as in etcd."""
    requires_tls_1_3: bool = False
    """If True, TLS 1.2 is refused. Older versions always are."""
    cipher_suites: tuple[str, ...] = ()
    """For TLS 1.2, by OpenSSL's names. If empty, all that are strong."""

    @property
    def files(self) -> tuple[str, ...]:
        """The files that are read."""
        files = self.cert_file, self.key_file, self.trusted_ca_file, self.rotated_ca_file, self.crl_file
        return tuple(filter(None, files))

    @property
    def ca_file(self) -> str:
        """The file with the current CAs."""
        return self.rotated_ca_file if self.rotated_ca_file and _stamp(self.rotated_ca_file) else self.trusted_ca_file

    def context(self) -> ssl.SSLContext:
        """Return a new context from the files. Raises `ValueError`, which names the file and what is wrong."""
        context = _new_context(ssl.PROTOCOL_TLS_SERVER)
        # A resumed session would not check the client's certificate again.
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
    """Return coord's subclass of `base`.

    gevent may replace `ssl.SSLContext` after this module was loaded. The setters of the first class then recurse.
    """

    class Context(base):  # type: ignore[valid-type, misc]
        """Drops the final dot of a server's name. It is for the resolver: neither certificates nor SNI have it."""

        revoked: frozenset[int] = frozenset()
        """Serial numbers that `TlsSocket` refuses."""

        def wrap_bio(self, *arguments: Any, server_hostname: Any = None, **options: Any) -> Any:
            options["server_hostname"] = server_hostname and server_hostname.removesuffix(".")
            return super().wrap_bio(*arguments, **options)

        def wrap_socket(self, *arguments: Any, server_hostname: Any = None, **options: Any) -> Any:
            options["server_hostname"] = server_hostname and server_hostname.removesuffix(".")
            return super().wrap_socket(*arguments, **options)

    return Context


def _new_context(protocol: int) -> ssl.SSLContext:
    context = _context_class(ssl.SSLContext)(protocol)
    # Each certificate in a CA file is trusted, as in Go. OpenSSL alone would want the root above an intermediate CA,
    # and with it everything else that this root has signed.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def load_crl(context: ssl.SSLContext, settings: ServerTls) -> ssl.SSLContext:
    """Add the CRL of the settings, if there is one. Raises `ValueError`."""
    crl_file = settings.crl_file
    if crl_file and settings.reads_serials_only:
        try:
            context.revoked = revoked_serials(read_pem(crl_file))  # type: ignore[attr-defined]
        except (OSError, ValueError) as error:
            raise ValueError(f"{crl_file}: {_why(error, '')}") from None
        # A ticket of TLS 1.2 lacks the chain, in which a CA may be revoked.
        context.options |= ssl.OP_NO_TICKET
    elif crl_file:
        _load_ca(context, crl_file, "it holds no CRL")
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
    return context


@define(eq=False)
class ReloadingContext:
    """A context that is made again when its files change. Invalid files change nothing, and are reported once."""

    make: Callable[[], ssl.SSLContext]
    files: Sequence[str]
    on_error: Callable[[str], object]
    clock: Callable[[], float] = time.monotonic
    _retry_at: float = field(default=0.0, init=False)
    _context: ssl.SSLContext = field(init=False)
    _seen: list[object] = field(init=False)
    error: str = field(default="", init=False)
    """Why the current files cannot be used; empty if they are in use."""
    hosts: Callable[[], Iterable[str]] = field(default=tuple, kw_only=True)
    """Returns the names in the certificate that is in use."""

    def __attrs_post_init__(self) -> None:
        # In this order: if a file changes in between, it is read again.
        self._seen = self._stamps()
        self._context = self.make()

    def context(self) -> ssl.SSLContext:
        """Return the context for the next connection."""
        found = self._stamps()
        # Invalid files can become valid without a change of their content: by their mode, or by the date.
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
    """Return a file of certificates or keys. Raises `OSError`, also if it is too large: OpenSSL would read forever."""
    with Path(file).open("rb") as opened:
        data = opened.read(_FILE_BYTES_MAX + 1)
    if len(data) > _FILE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"it has more than {_FILE_BYTES_MAX // MIB} MiB, too much for certificates or a key")
    return data


def certificates_in(pem: str) -> str:
    """Return what others may get of a CA file. Such a file can have a private key too."""
    blocks = re.finditer(r"-----BEGIN ((?:TRUSTED |X509 )?CERTIFICATE)-----[^-]*-----END \1-----", pem)
    return "".join(f"{block[0]}\n" for block in blocks)


def _stamp(file: str) -> tuple[int, int, int] | None:
    try:
        found = Path(file).stat()
    except OSError:
        return None
    return found.st_mtime_ns, found.st_ino, found.st_size


def _load_ca(context: ssl.SSLContext, file: str, otherwise: str = "it holds no CA certificate") -> None:
    try:
        data = read_pem(file)
        otherwise = pem_flaw(data) or otherwise
        if Path(file).is_file():
            # Only this way loads CRLs too.
            context.load_verify_locations(file)
        else:
            context.load_verify_locations(cadata=data.decode("ascii", "ignore") or "\n")
    except (OSError, ValueError) as error:
        raise ValueError(f"{file}: {_why(error, otherwise)}") from None


def _load_certificate(context: ssl.SSLContext, cert_file: str, key_file: str) -> None:
    if not cert_file or not key_file:
        raise ValueError("a certificate needs its key: give both files")

    def refuse() -> NoReturn:
        raise ValueError(f"{key_file}: the key is encrypted: store it without a password, readable by its user alone")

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
            raise ValueError(f"{cert_file}: its key or its signature is too weak for TLS: make a new one") from None
        unknown = f"{cert_file} and {key_file}: no certificate with its key in PEM format"
        raise ValueError(_why(error, "; ".join(flaws) or unknown)) from None


def _why(error: Exception, otherwise: str) -> str:
    if isinstance(error, ssl.SSLError):
        return otherwise
    if isinstance(error, PermissionError) and hasattr(os, "geteuid"):
        return f"{error.strerror}: make it readable by the user of this process, whose id is {os.geteuid()}"
    return error.strerror or str(error) if isinstance(error, OSError) else str(error)
