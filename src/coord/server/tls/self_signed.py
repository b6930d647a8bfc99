"""The certificate that a node makes for itself, for `--auto-tls` and `--peer-auto-tls`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from attrs import frozen

from coord.config import ServeConfig
from coord.errors import ConfigError
from coord.transport.tls.certificate import normalize_host, read_certificate

RENEW_DAYS: Final = 30
_DAY_S: Final = 86_400.0

MakeCertificate = Callable[[Path, Iterable[str], int], None]
"""Makes a certificate for these hosts and days, and writes it into the directory. Raises `ConfigError`."""


def make_none(directory: Path, hosts: Iterable[str], days: int) -> None:
    """Stand in for `MakeCertificate` in programs that run a node without `coord serve`."""
    raise ConfigError("only `coord serve` makes certificates: give --cert-file and --key-file")


@frozen
class SelfSignedCertificate:
    """A certificate in the node's data directory. The CA beside it stays, so clients trust later ones too."""

    config: ServeConfig
    make: MakeCertificate

    @property
    def files(self) -> tuple[str, str]:
        """The certificate, and its key."""
        return str(self._directory / "node.crt"), str(self._directory / "node.key")

    @property
    def is_used(self) -> bool:
        """True if the node needs it."""
        return self.config.has_own_client_certificate or self.config.has_own_peer_certificate

    def prepare(self) -> None:
        """Make one for the start of the node, unless there is one for its hosts. Raises `ConfigError`."""
        self.renew(self._hosts())

    def renew(self, hosts: frozenset[str] = frozenset()) -> None:
        """Make another if it is used, and expires soon or lacks one of these hosts. Raises `ConfigError`."""
        if self.is_used and not self._is_valid(hosts):
            self.make(self._directory, sorted(self._hosts()), 365 * self.config.self_signed_cert_validity_years)

    @property
    def _directory(self) -> Path:
        return Path(self.config.data_dir).absolute() / "certificates"

    def _is_valid(self, hosts: frozenset[str]) -> bool:
        try:
            found = read_certificate(*self.files)
        except OSError:
            return False
        return found is not None and found.expires_at > time.time() + RENEW_DAYS * _DAY_S and hosts <= found.hosts

    def _hosts(self) -> frozenset[str]:
        """Return by which hosts clients and members call this node."""
        config = self.config
        urls = (*config.listen_client_urls, *config.advertise_client_urls, *config.initial_advertise_peer_urls)
        return frozenset(normalize_host(url.host) for url in urls if not url.is_unspecified)
