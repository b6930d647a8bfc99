"""The names and places that the chart's templates and its programs agree on."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from attrs import frozen

from coord.client.connection.profile import Profile, pem_of
from coord.tools.certs.cluster_ca import sign_root

CA_CERTIFICATE: Final = "tls.crt"
CA_KEY: Final = "tls.key"
"""The keys of a Secret of the type kubernetes.io/tls, which cert-manager writes too."""


@frozen
class Release:
    """One installation of the chart. Its StatefulSet and its Service for clients have its name."""

    name: str
    namespace: str

    @property
    def service(self) -> str:
        """The host name that leads to the ready pods."""
        return f"{self.name}.{self.namespace}.svc"

    @property
    def service_url(self) -> str:
        """Where programs connect."""
        return f"https://{self.service}:7379"

    def pods(self, size: int) -> list[str]:
        """Return the names of the pods, which are those of the members too."""
        return [f"{self.name}-{ordinal}" for ordinal in range(size)]

    def client_url(self, pod: str) -> str:
        """Return where one pod takes clients."""
        return f"https://{self._host(pod)}:7379"

    def peer_url(self, pod: str) -> str:
        """Return where one pod takes other members."""
        return f"https://{self._host(pod)}:7380"

    def secret(self, team: str) -> str:
        """Return the name of the Secret with a team's profile."""
        return f"{self.name}-{team}"

    def _host(self, pod: str) -> str:
        return f"{pod}.{self.name}-peers.{self.namespace}.svc"


def root_profile(ca: Path, *endpoints: str) -> Profile:
    """Return a profile of root, with a new certificate from the CA in a directory. Raises `CommandError`."""
    certificate, key = sign_root(ca / CA_CERTIFICATE, ca / CA_KEY)
    return Profile(endpoints, cacert=pem_of(str(ca / CA_CERTIFICATE)), cert=certificate, key=key)
