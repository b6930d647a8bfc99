"""Decides which CA a Helm release uses.

The CA's Secret is managed by the operator or by cert-manager, which may renew the CA with a new key. No member or
client would trust that new CA. So the chart's Jobs keep a copy of the CA in a second Secret, which outlasts pods and
volumes, and the pods mount both Secrets.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from attrs import define, field, frozen

from coord.client.connection.profile import Profile, pem_of, render_profile
from coord.command_base.errors import CommandError
from coord.files.atomic_file import write_atomically
from coord.hosts.certs.cluster_ca import sign_root
from coord.hosts.certs.files import read_ca_files
from coord.hosts.certs.issue import KeyPair, key_matches
from coord.hosts.kubernetes.release import Release

CA_CERTIFICATE: Final = "tls.crt"
CA_KEY: Final = "tls.key"
"""The names of the private key (`CA_KEY`) and the certificate (`CA_CERTIFICATE`) in a Secret of the type
kubernetes.io/tls, which is also the type that cert-manager writes."""


@frozen
class Cas:
    """The CA in the operator's Secret (`given`), and the chart's `copy` of the CA, unless that is missing or expired.

    Each has only the certificate that matches the key. The issuers in its chain are left out, because they also sign
    certificates for others.
    """

    given: KeyPair
    copy: KeyPair | None
    error: str = ""
    """Why the operator's CA Secret cannot be used, or empty. If set, `given` holds the copy instead."""

    @classmethod
    def read(cls, given: Path, copied: Path) -> Cas:
        """Read the operator's CA Secret from the directory `given`, and the chart's copy of the CA from `copied`.

        Raises `CommandError` if neither has a CA that can sign.
        """
        copy = None
        with suppress(CommandError):
            copy = _read_pair(copied)
        try:
            return cls(_read_pair(given), copy)
        except CommandError as error:
            if copy is None:
                raise
            return cls(copy, copy, error.text)

    @property
    def active(self) -> KeyPair:
        """The CA to sign with: normally the chart's saved `copy`, because the CA in the operator's Secret may change.

        The operator's CA (`given`) is used if there is no copy, or if it has the same key and subject as the copy. Such
        a renewed CA is safe to switch to, because it verifies everything that the old one signed.
        """
        if self.copy is None:
            return self.given
        new = self.given.certificate
        is_same = key_matches(self.copy.key, new) and self.copy.certificate.subject == new.subject
        return self.given if is_same else self.copy

    @property
    def for_clients(self) -> str:
        """The CA certificates for client profiles, as PEM: both the active CA and the one in the operator's Secret.

        Trusting both lets a client keep working when the members switch to the new CA.
        """
        return "".join(dict.fromkeys(one.certificate_pem().decode() for one in (self.active, self.given)))

    def warning(self, release: Release) -> str:
        """Return a warning for the operator if the CA's Secret is unusable or differs from the copy, or else ""."""
        if self.copy is None:
            return ""
        end = f"{self.copy.certificate.not_valid_after_utc:%Y-%m-%d}"
        if self.error:
            return (
                f"the CA's Secret cannot be used: {self.error}. Fix the Secret. Until then, the cluster uses its saved "
                f"copy of the CA, which expires on {end}"
            )
        if self.copy.certificate == self.given.certificate:
            return ""
        refresh = "Upgrade the Helm release to put the new CA into the teams' Secrets, and restart their programs"
        if self.active is self.given:
            return (
                "the CA was renewed, but the teams' Secrets still have its previous certificate, which expires on "
                f"{end}. {refresh}"
            )
        return (
            "the CA's Secret now holds a different CA, but the cluster keeps using the previous one, which expires on "
            f"{end}. {refresh}. After that, to retire the previous CA, run '{release.kubectl} delete secret "
            f"{release.ca_copy}', and upgrade again"
        )


@define(eq=False)
class MountedCa:
    """The CA Secret and its copy, as mounted in a member's pod.

    The active CA is written to the in-memory directory `run`, where the node and commands under `kubectl exec` read it.
    """

    given: Path
    copied: Path
    run: Path
    local_url: str
    _in_use: dict[str, str] = field(factory=dict, init=False)

    def read(self) -> Cas:
        """Read the current CAs from the two mounted Secrets. Raises `CommandError`."""
        return Cas.read(self.given, self.copied)

    def is_in_use(self, cas: Cas) -> bool:
        """Return True if the node is already using the active CA of `cas`."""
        return texts_of(cas.active) == self._in_use

    def follow(self, sign_node: Callable[[], None] = lambda: None) -> Cas:
        """Re-read the Secrets and, if the active CA has changed, install it for the node. Return the CAs.

        A change also renews the node's certificate, through `sign_node`, and root's profile. Raises `CommandError` and
        `OSError`.
        """
        if not self.is_in_use(cas := self.read()):
            texts = texts_of(cas.active)
            write_ca(self.run, texts)
            sign_node()
            write_atomically(self.run / "root.toml", render_profile(self.root(self.local_url)), 0o600)
            self._in_use = texts
        return cas

    def root(self, endpoint: str) -> Profile:
        """Return a client profile that connects to `endpoint` as the user root. Raises `CommandError`."""
        return root_profile(self.run, endpoint)


def texts_of(ca: KeyPair) -> dict[str, str]:
    """Return a CA's certificate and key as the data of a TLS Secret."""
    return {CA_CERTIFICATE: ca.certificate_pem().decode(), CA_KEY: ca.key_pem().decode()}


def write_ca(directory: Path, texts: Mapping[str, str]) -> Path:
    """Write the CA certificate and key from a Secret's data into `directory`, and return it. Raises `OSError`."""
    directory.mkdir(0o700, exist_ok=True)
    for name in (CA_KEY, CA_CERTIFICATE):
        write_atomically(directory / name, texts.get(name, ""), 0o600)
    return directory


def root_profile(ca: Path, *endpoints: str) -> Profile:
    """Return a client profile for root, with a new certificate from the CA in the directory `ca`.

    Raises `CommandError`.
    """
    certificate, key = sign_root(ca / CA_CERTIFICATE, ca / CA_KEY)
    return Profile(endpoints, cacert=pem_of(str(ca / CA_CERTIFICATE)), cert=certificate, key=key)


def _read_pair(directory: Path) -> KeyPair:
    # The kubelet updates all files of a volume at once by switching the `..data` symlink. Resolve it only once, so that
    # the key and the certificate come from the same version.
    current = (directory / "..data").resolve()
    place = current if current.is_dir() else directory
    return read_ca_files(place / CA_CERTIFICATE, place / CA_KEY, datetime.now(UTC))
