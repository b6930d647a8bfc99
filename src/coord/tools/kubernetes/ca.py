"""Which CA a release uses.

The CA's Secret belongs to the operator, or to cert-manager, which renews a CA with a new key. No member and no program
would know that CA. So the Jobs keep a copy, which outlasts pods and volumes, and the pods mount both Secrets.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from attrs import define, field, frozen

from coord.client.connection.profile import Profile, pem_of, render_profile
from coord.helpers.atomic_file import write_atomically
from coord.tools.certs.cluster_ca import sign_root
from coord.tools.certs.files import read_ca_files
from coord.tools.certs.issue import KeyPair, key_matches
from coord.tools.errors import CommandError
from coord.tools.kubernetes.release import Release

CA_CERTIFICATE: Final = "tls.crt"
CA_KEY: Final = "tls.key"
"""The keys of a Secret of the type kubernetes.io/tls, which cert-manager writes too."""


@frozen
class Cas:
    """The CA in the operator's Secret, and the copy, if that exists and has not expired.

    Each is only the certificate that belongs to the key. The issuers in its chain sign for others too.
    """

    given: KeyPair
    copy: KeyPair | None
    error: str = ""
    """Why the CA's Secret cannot be used. The copy then stands for it."""

    @classmethod
    def read(cls, given: Path, copied: Path) -> Cas:
        """Read the directories of the two Secrets. Raises `CommandError` if neither has a CA that can sign."""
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
        """The CA to use. A renewal with the same key and subject verifies all that the former CA has signed."""
        if self.copy is None:
            return self.given
        new = self.given.certificate
        is_same = key_matches(self.copy.key, new) and self.copy.certificate.subject == new.subject
        return self.given if is_same else self.copy

    @property
    def for_clients(self) -> str:
        """The CAs of a team's profile. With both, a program goes on when the members change to the new one."""
        return "".join(dict.fromkeys(one.certificate_pem().decode() for one in (self.active, self.given)))

    def warning(self, release: Release) -> str:
        """Return what the operator has to do, if anything."""
        if self.copy is None:
            return ""
        end = f"{self.copy.certificate.not_valid_after_utc:%Y-%m-%d}"
        if self.error:
            return f"the CA's Secret cannot be used: {self.error}. Mend it. Until {end}, the cluster uses its copy"
        if self.copy.certificate == self.given.certificate:
            return ""
        refresh = "Upgrade the release, which gives the teams' Secrets the new CA, and restart their programs"
        if self.active is self.given:
            return f"the CA was renewed, and the teams have its former certificate, which expires on {end}. {refresh}"
        return (
            f"the CA's Secret has another CA, and the cluster goes on with the former one until {end}. {refresh}. To "
            f"end the former CA, then run '{release.kubectl} delete secret {release.ca_copy}', and upgrade again"
        )


@define(eq=False)
class MountedCa:
    """The two Secrets in a member's pod. The node and `kubectl exec` read the active CA from `run`, in memory."""

    given: Path
    copied: Path
    run: Path
    local_url: str
    _in_use: dict[str, str] = field(factory=dict, init=False)

    def read(self) -> Cas:
        """Return what the Secrets have now. Raises `CommandError`."""
        return Cas.read(self.given, self.copied)

    def is_in_use(self, cas: Cas) -> bool:
        """Return True if the node has the active CA."""
        return texts_of(cas.active) == self._in_use

    def follow(self, sign_node: Callable[[], None] = lambda: None) -> Cas:
        """Give the node the active CA, if it has another. Raises `CommandError` and `OSError`."""
        if not self.is_in_use(cas := self.read()):
            texts = texts_of(cas.active)
            write_ca(self.run, texts)
            sign_node()
            write_atomically(self.run / "root.toml", render_profile(self.root(self.local_url)), 0o600)
            self._in_use = texts
        return cas

    def root(self, endpoint: str) -> Profile:
        """Return a profile of root. Raises `CommandError`."""
        return root_profile(self.run, endpoint)


def texts_of(ca: KeyPair) -> dict[str, str]:
    """Return a CA as a Secret has it."""
    return {CA_CERTIFICATE: ca.certificate_pem().decode(), CA_KEY: ca.key_pem().decode()}


def write_ca(directory: Path, texts: Mapping[str, str]) -> Path:
    """Write the CA of a Secret into a directory, and return that. Raises `OSError`."""
    directory.mkdir(0o700, exist_ok=True)
    for name in (CA_KEY, CA_CERTIFICATE):
        write_atomically(directory / name, texts.get(name, ""), 0o600)
    return directory


def root_profile(ca: Path, *endpoints: str) -> Profile:
    """Return a profile of root, with a new certificate from the CA in a directory. Raises `CommandError`."""
    certificate, key = sign_root(ca / CA_CERTIFICATE, ca / CA_KEY)
    return Profile(endpoints, cacert=pem_of(str(ca / CA_CERTIFICATE)), cert=certificate, key=key)


def _read_pair(directory: Path) -> KeyPair:
    # The kubelet changes all files of a volume by one link. A key and a certificate of two versions would not match.
    current = (directory / "..data").resolve()
    place = current if current.is_dir() else directory
    return read_ca_files(place / CA_CERTIFICATE, place / CA_KEY, datetime.now(UTC))
