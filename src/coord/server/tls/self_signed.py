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
from coord.protocol.ca_state import CaState
from coord.transport.tls.certificate import normalize_host, read_certificate

RENEW_DAYS: Final = 30
_RENEW_DAYS_WITH_CA: Final = 90
"""Well before the first warning, so that an alert means a renewal that fails."""
_DAY_S: Final = 86_400.0
_NAME: Final = re.compile(r"(?:(?!-)[a-z0-9_-]{1,63}(?<!-)\.)*(?![0-9]+\.?\Z|-)[a-z0-9_-]{1,63}(?<!-)\.?")
_NAME_MAX: Final = 253

MakeCertificate = Callable[[Path, Iterable[str], int], None]
"""Makes a certificate for these hosts and days, and writes it into the directory. Raises `ConfigError`."""
MakeSuccessor = Callable[[CaState], tuple[str, str, str]]
"""Returns the arguments of `CaState.begun`. Raises `ConfigError`."""


def make_none(*_: object) -> NoReturn:
    """Stand in for these two in programs that run a node without `coord serve`."""
    raise ConfigError("only `coord serve` makes certificates: give --cert-file and --key-file")


@frozen
class SelfSignedCertificate:
    """A certificate in the node's data directory. Its CA stays, so clients trust later ones too."""

    config: ServeConfig
    make: MakeCertificate
    make_successor: MakeSuccessor = make_none
    _lock: threading.Lock = field(factory=threading.Lock, init=False, eq=False)

    @property
    def files(self) -> tuple[str, str]:
        """The certificate, and its key."""
        return str(self._directory / "node.crt"), str(self._directory / "node.key")

    @property
    def is_used(self) -> bool:
        """True if the node needs it."""
        return self.config.has_own_client_certificate or self.config.has_own_peer_certificate

    @property
    def can_serve(self) -> bool:
        """True if there is one that is valid now, so that a full disk need not prevent a start."""
        return self._is_valid(self._hosts(), 0)

    def prepare(self) -> None:
        """Make one for the start of the node, unless there is one for its hosts. Raises `ConfigError`."""
        if self.is_used and self.config.ca_key_file:
            self.sign()  # the CA may have been replaced
        else:
            self.renew(self._hosts())

    def renew(self, hosts: frozenset[str] = frozenset()) -> None:
        """Make another if it is used, and expires soon or lacks one of these hosts. Raises `ConfigError`."""
        if self.is_used and not self._is_valid(hosts, _RENEW_DAYS_WITH_CA if self.config.ca_key_file else RENEW_DAYS):
            self.sign()

    def sign(self) -> None:
        """Make another now. Raises `ConfigError`."""
        with self._lock:  # a renewal by the old CA must not overwrite the certificate of a rotation
            self.make(self._directory, sorted(self._hosts()), 365 * self.config.self_signed_cert_validity_years)

    @property
    def _directory(self) -> Path:
        return Path(self.config.data_dir).absolute() / "certificates"

    def _is_valid(self, hosts: frozenset[str], days: int) -> bool:
        try:
            found = read_certificate(*self.files)
        except OSError:
            return False
        return found is not None and found.expires_at > time.time() + days * _DAY_S and hosts <= found.hosts

    def _hosts(self) -> frozenset[str]:
        """Return by which hosts clients and members call this node, also through a balancer."""
        config = self.config
        urls = (*config.listen_client_urls, *config.advertise_client_urls, *config.initial_advertise_peer_urls)
        # A host with a name or behind NAT listens on all interfaces, and its own commands call it at 127.0.0.1.
        local = ["127.0.0.1"] if config.ca_key_file and any(url.is_unspecified for url in urls) else []
        hosts = {*local, *(url.host for url in urls if not url.is_unspecified)}
        return frozenset(map(normalize_host, hosts | set(filter(_fits_certificate, config.host_whitelist))))


def _fits_certificate(host: str) -> bool:
    """`host-whitelist` has the names of balancers. Another word there, such as *, must not prevent a start."""
    try:
        return not ip_address(host).is_unspecified and "%" not in host
    except ValueError:
        return len(host) <= _NAME_MAX and bool(_NAME.fullmatch(host))
