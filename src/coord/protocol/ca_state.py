"""The CAs of a cluster from `coord init`, and the steps of a rotation. docs/internals/trust.md says why they are safe.

Members can link while their states are one step apart. Certificates and keys are texts in PEM format.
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
    """How far a rotation has come."""

    DONE = 0
    TRUSTED = 1
    """Members trust both CAs, and the old one signs for them."""
    SIGNING = 2
    """Members trust both CAs, and the new one signs for them."""


def phase_of(step: int) -> Phase:
    """Return the phase of a step."""
    return Phase(step % len(Phase))


@frozen
class CaState:
    """What one host has. In `certificates` and `keys`, the newest comes first."""

    step: int
    certificates: tuple[str, ...]
    keys: tuple[str, ...] = field(repr=False)
    cross: str = ""
    """The new CA's certificate as the old CA has signed it. By it, clients of the old CA verify the members."""

    @property
    def phase(self) -> Phase:
        """How far its rotation has come."""
        return phase_of(self.step)

    @property
    def rank(self) -> tuple[int, bytes]:
        """The step, and the hash of the newest CA. Members take the highest, also of two rotations begun at once."""
        return self.step, sha256(self.certificates[0].encode()).digest()

    @property
    def signing_key(self) -> str:
        """The key that signs the certificate of the node."""
        return self.keys[-1]

    @property
    def for_clients(self) -> str:
        """The CA file of a client. It has the old CA only while that signs."""
        return "".join(self.certificates[:1] if self.phase is Phase.SIGNING else self.certificates)

    def begun(self, certificate: str, key: str, cross: str) -> CaState:
        """Return the first state of a rotation. Without `cross`, the old CA has to go on signing."""
        assert self.phase is Phase.DONE
        certificates = (certificate, *self.certificates)
        if cross:
            return CaState(self.step + Phase.SIGNING, certificates, (key,), cross)
        return CaState(self.step + Phase.TRUSTED, certificates, (key, self.signing_key))

    def advanced(self) -> CaState:
        """Return the next state of a rotation. It is safe only when all members have this one."""
        assert self.phase is not Phase.DONE
        kept = self.certificates if self.phase is Phase.TRUSTED else self.certificates[:1]
        return evolve(self, step=self.step + 1, certificates=kept, keys=self.keys[:1], cross="")

    def text(self) -> str:
        """Return the key file. It has the whole state, so one write changes that. Release 0.4 reads its first key."""
        head = f"# coord CA, step {self.step}{', cross-signed' * bool(self.cross)}\n"
        return "".join((head, *reversed(self.keys), *self.certificates, self.cross))


def parse_ca_state(key_file: str, ca_file: str = "") -> CaState:
    """Return the state in the texts of a CA's files. `ca_file` counts only before a rotation. Raises `ValueError`."""
    head = _HEAD.match(key_file)
    keys = _blocks(key_file, "PRIVATE KEY")
    certificates = _blocks(key_file if head else ca_file, "CERTIFICATE")
    cross = certificates.pop() if head and head[2] and certificates else ""
    if not keys or not certificates:
        raise ValueError(f"it has no {'certificate' if keys else 'key'} in PEM format")
    return CaState(int(head[1]) if head else 0, tuple(certificates), tuple(keys[::-1] if head else keys[:1]), cross)


def _blocks(text: str, kind: str) -> list[str]:
    return [f"{block[0]}\n" for block in _BLOCK.finditer(text.replace("\r\n", "\n")) if block[1].endswith(kind)]
