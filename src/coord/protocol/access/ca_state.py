"""The certificate authorities (CAs) of a cluster made by `coord init`, and the steps that rotate to a new CA.

Two members can still connect to each other while their states are one step apart. docs/internals/trust.md explains why
the steps are safe. Certificates and keys are strings in PEM format.
"""

from __future__ import annotations

import re
from enum import IntEnum
from hashlib import sha256
from typing import Final

from attrs import evolve, field, frozen

_HEAD: Final = re.compile(r"# coord CA, step ([0-9]{1,9})(, cross-signed)?\n")
_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----\n.*?-----END \1-----", re.DOTALL)


class Phase(IntEnum):
    """How far a rotation from an old CA to a new CA has progressed."""

    DONE = 0
    TRUSTED = 1
    """Members trust both the old and the new CA, and their own certificates are still signed by the old CA."""
    SIGNING = 2
    """Members trust both the old and the new CA, and their own certificates are now signed by the new CA."""


def phase_of(step: int) -> Phase:
    """Return the rotation phase for a step number. The steps count up forever, and cycle through the phases."""
    return Phase(step % len(Phase))


@frozen
class CaState:
    """The CA certificates and CA private keys that one host holds. In both tuples, the newest comes first."""

    step: int
    certificates: tuple[str, ...]
    keys: tuple[str, ...] = field(repr=False)
    cross: str = ""
    """The new CA's certificate, cross-signed by the old CA, or empty. It lets clients that trust only the old CA verify
    members whose certificates come from the new CA."""

    @property
    def phase(self) -> Phase:
        """The phase of the CA rotation that this state is in."""
        return phase_of(self.step)

    @property
    def rank(self) -> tuple[int, bytes]:
        """A sort key for CA states: the step number, then the hash of the newest CA certificate.

        Members adopt the state with the highest rank. The hash breaks the tie if two rotations began at the same time.
        """
        return self.step, sha256(self.certificates[0].encode()).digest()

    @property
    def signing_key(self) -> str:
        """The private key of the CA that currently signs this node's certificate."""
        return self.keys[-1]

    @property
    def for_clients(self) -> str:
        """The contents of the CA file to give to clients. It includes the old CA only while the old CA still signs."""
        return "".join(self.certificates[:1] if self.phase is Phase.SIGNING else self.certificates)

    def begun(self, certificate: str, key: str, cross: str) -> CaState:
        """Return the first state of a rotation to the new CA with this `certificate` and `key`.

        With a cross-signed certificate in `cross`, the new CA can sign at once. Without it, the old CA has to go on
        signing until all members trust the new CA.
        """
        assert self.phase is Phase.DONE
        certificates = (certificate, *self.certificates)
        if cross:
            return CaState(self.step + Phase.SIGNING, certificates, (key,), cross)
        return CaState(self.step + Phase.TRUSTED, certificates, (key, self.signing_key))

    def advanced(self) -> CaState:
        """Return the next state of the rotation. Moving to it is safe only when all members have the current state."""
        assert self.phase is not Phase.DONE
        kept = self.certificates if self.phase is Phase.TRUSTED else self.certificates[:1]
        return evolve(self, step=self.step + 1, certificates=kept, keys=self.keys[:1], cross="")

    def text(self) -> str:
        """Return the contents of the CA's key file.

        The file holds the whole state, so that a single write changes the state atomically. The signing key comes
        first, which is the order that `parse_ca_state` expects of every stored file.
        """
        head = f"# coord CA, step {self.step}{', cross-signed' if self.cross else ''}\n"
        return "".join((head, *reversed(self.keys), *self.certificates, self.cross))


def parse_ca_state(key_file: str, ca_file: str = "") -> CaState:
    """Parse the CA state from the contents of the CA's key file and certificate file. Raises `ValueError`.

    `ca_file` is used only if no rotation has begun yet. From then on, the key file holds the certificates too.
    """
    head = _HEAD.match(key_file)
    keys = _blocks(key_file, "PRIVATE KEY")
    certificates = _blocks(key_file if head else ca_file, "CERTIFICATE")
    cross = certificates.pop() if head and head[2] and certificates else ""
    if not keys or not certificates:
        raise ValueError(f"it does not contain a CA {'certificate' if keys else 'key'} in PEM format")
    return CaState(int(head[1]) if head else 0, tuple(certificates), tuple(keys[::-1] if head else keys[:1]), cross)


def _blocks(text: str, kind: str) -> list[str]:
    return [f"{block[0]}\n" for block in _BLOCK.finditer(text.replace("\r\n", "\n")) if block[1].endswith(kind)]
