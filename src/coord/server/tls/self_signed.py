"""The certificate that a node makes for itself, for `--ca-key-file`, `--auto-tls` and `--peer-auto-tls`."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Iterable
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NoReturn

from attrs import field, frozen

from coord.config import ServeConfig
from coord.errors import ConfigError
from coord.protocol.access.ca_state import CaState
from coord.store.data_directory import CERTIFICATES_NAME
from coord.transport.tls.certificate import normalize_host, read_certificate

RENEW_DAYS: Final = 30
_RENEW_DAYS_WITH_CA: Final = 90
"""A certificate signed by the cluster's CA is renewed this many days before it expires. That is well before the first
expiry warning, so such a warning means that renewal is failing."""
_DAY_S: Final = 86_400.0
_NAME: Final = re.compile(r"(?:(?!-)[a-z0-9_-]{1,63}(?<!-)\.)*(?![0-9]+\.?\Z|-)[a-z0-9_-]{1,63}(?<!-)\.?")
_NAME_MAX: Final = 253

type MakeCertificate = Callable[[Path, Iterable[str], int], None]
"""A function `make(directory, hosts, days)` that creates a certificate for `hosts`, valid for `days`, and writes it to
`directory`. Raises `ConfigError`."""
type MakeSuccessor = Callable[[CaState], tuple[str, str, str]]
"""A function that creates the next CA for a rotation, and returns its certificate, key and cross-certificate for
`CaState.begun`. Raises `ConfigError`."""


def make_none(*_: object) -> NoReturn:
    """Raise `ConfigError` instead of creating a certificate or a CA.

    This is the default for the callbacks that create them. The commands that run a node, such as `coord serve` and
    `coord etcd`, pass real ones.
    """
    raise ConfigError("only `coord serve` can generate certificates: specify --cert-file and --key-file")


@frozen
class SelfSignedCertificate:
    """The certificate that a node issues for itself, and keeps in its data directory.

    Renewals are signed by the same CA, so clients continue to trust them. Without `ca_key_file`, a new CA is made if
    the old one is unreadable, or would expire before the new certificate.
    """

    config: ServeConfig
    make: MakeCertificate
    make_successor: MakeSuccessor = make_none
    _lock: threading.Lock = field(factory=threading.Lock, init=False, eq=False)

    @property
    def files(self) -> tuple[str, str]:
        """The paths of the certificate file and of its private key file."""
        return str(self._directory / "node.crt"), str(self._directory / "node.key")

    @property
    def is_used(self) -> bool:
        """True if the node is configured to use a certificate of its own making, for clients or for members."""
        return self.config.has_own_client_certificate or self.config.has_own_peer_certificate

    @property
    def can_serve(self) -> bool:
        """True if a valid certificate exists, so that the node can start even if it cannot write a new one."""
        return self._is_valid(self._hosts(), 0)

    def prepare(self) -> None:
        """Make sure at startup that there is a valid certificate for the node's hosts. Raises `ConfigError`."""
        if self.is_used and self.config.ca_key_file:
            self.sign()  # Always reissue the certificate, because the CA may have been replaced.
        else:
            self.renew(self._hosts())

    def renew(self, hosts: frozenset[str] = frozenset()) -> None:
        """Issue a new certificate if the one in use expires soon, or lacks one of `hosts`. Raises `ConfigError`."""
        if self.is_used and not self._is_valid(hosts, _RENEW_DAYS_WITH_CA if self.config.ca_key_file else RENEW_DAYS):
            self.sign()

    def sign(self) -> None:
        """Issue a new certificate unconditionally. Raises `ConfigError`."""
        # The lock keeps a renewal that still uses the old CA from overwriting the certificate that a CA rotation has
        # just issued.
        with self._lock:
            self.make(self._directory, sorted(self._hosts()), 365 * self.config.self_signed_cert_validity_years)

    @property
    def _directory(self) -> Path:
        return Path(self.config.data_dir).absolute() / CERTIFICATES_NAME

    def _is_valid(self, hosts: frozenset[str], days: int) -> bool:
        try:
            found = read_certificate(*self.files)
        except OSError:
            return False
        return found is not None and found.expires_at > time.time() + days * _DAY_S and hosts <= found.hosts

    def _hosts(self) -> frozenset[str]:
        """Return the host names and addresses that the certificate must cover, including load balancers' names."""
        config = self.config
        urls = (*config.listen_client_urls, *config.advertise_client_urls, *config.initial_advertise_peer_urls)
        # Add 127.0.0.1 if the node listens on all interfaces, as it does on a host with a DNS name or behind NAT.
        # Commands on the same host connect to it at that address.
        local = ["127.0.0.1"] if config.ca_key_file and any(url.is_unspecified for url in urls) else []
        hosts = {*local, *(url.host for url in urls if not url.is_unspecified)}
        return frozenset(map(normalize_host, hosts | set(filter(_fits_certificate, config.host_whitelist))))


def _fits_certificate(host: str) -> bool:
    """Return whether an entry of `host-whitelist` is a name or address that a certificate can contain.

    That setting lists the names of load balancers, but other entries, such as `*`, must not prevent a start.
    """
    try:
        return not ip_address(host).is_unspecified and "%" not in host
    except ValueError:
        return len(host) <= _NAME_MAX and bool(_NAME.fullmatch(host))
