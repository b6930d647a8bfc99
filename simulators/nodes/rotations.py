"""The CA of a simulated cluster, and operators who replace it again and again.

Certificates are names here. After each write of a file, any two members must be able to verify each other.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from hashlib import sha256
from itertools import permutations
from typing import Final

import trio
from attrs import define, field

from coord.errors import ConfigError
from coord.node.node import Node
from coord.node.trust.ca_rotation import CaRotation
from coord.protocol.access.ca_state import CaState, Phase
from coord.protocol.ops import Method
from coord.testing.sim.node import SimHost
from simulators.nodes.operator import Operator

_SETTLE_S: Final = 30.0
_FULL_SHARE: Final = 0.1


def key_of(name: str) -> bytes:
    """Return the hash of a host's public key."""
    return sha256(name.encode()).digest()


def _pem(kind: str, name: str) -> str:
    return f"-----BEGIN {kind}-----\n{name}\n-----END {kind}-----\n"


def _names(*texts: str) -> list[str]:
    return [name for text in texts if text for name in text.split("\n")[1].split()]


def first_state(name: str) -> CaState:
    """Return the state of a CA that was never replaced. One whose name has `0.4` cannot cross-sign."""
    return CaState(0, (_pem("CERTIFICATE", name),), (_pem("PRIVATE KEY", name),))


@define(eq=False)
class SimCaFiles:
    """Implements `CaFiles`. The node's certificate was signed by `signed`, which a crash leaves behind `saved`."""

    cas: Cas
    saved: CaState
    signed: CaState
    rotation: CaRotation = field(init=False)
    hint: str = ""

    async def run(self, node: Node) -> None:
        """Do what the node's process does."""
        self.rotation = CaRotation(node, self)
        await self.rotation.run()

    async def read(self) -> CaState:
        """Return the state on the disk."""
        await trio.lowlevel.checkpoint()
        return self.saved

    async def save(self, state: CaState) -> None:
        """Write both files, slowly enough for a crash to come between them."""
        for file in ("saved", "signed"):
            if getattr(self, file) != state:
                await trio.sleep(self.cas.randomness.uniform(0, 0.5))
                if self.cas.is_full():
                    raise ConfigError("the disk is full")
                setattr(self, file, state)
                self.cas.check()

    async def new_successor(self, state: CaState) -> tuple[str, str, str]:
        """Return the arguments of `CaState.begun`."""
        await trio.sleep(self.cas.randomness.uniform(0, 0.2))
        (old,) = _names(state.signing_key)
        new = f"ca{len(self.cas.made)}"
        self.cas.made.append(key := _pem("PRIVATE KEY", new))
        cross = "" if "0.4" in old else _pem("CERTIFICATE", f"{new} {old}")
        return _pem("CERTIFICATE", new), key, cross

    def is_trusted_by(self, other: SimCaFiles) -> bool:
        """Return whether the other host verifies this one's certificate."""
        chain = _names(self.signed.signing_key, self.signed.cross)
        return not set(chain).isdisjoint(_names(*other.saved.certificates))


@define(eq=False)
class Cas:
    """The files of all members, by their names."""

    randomness: random.Random
    is_full: Callable[[], bool] = lambda: False
    files: dict[str, SimCaFiles] = field(factory=dict)
    found: list[str] = field(factory=list)
    made: list[str] = field(factory=list)
    """The keys of all new CAs."""

    def equip(self, host: SimHost, state: CaState) -> None:
        """Give a host a CA and a key of its own, before it starts."""
        settings = host.settings
        key = key_of(host.settings.name)
        assert settings.network is not None
        files = self.files[settings.name] = SimCaFiles(self, state, state)
        settings.options = {**settings.options, "key": key}
        settings.beside = files.run
        settings.network.keys[settings.name] = key
        self.check()

    def check(self) -> None:
        """Note each pair of members that could not link."""
        for (name, one), (other_name, other) in permutations(self.files.items(), 2):
            if not one.is_trusted_by(other):
                self.found.append(f"{other_name} at step {other.saved.step} refuses {name} at {one.signed.step}")

    def agree(self) -> bool:
        """Return whether all members use the same state."""
        return len({state for one in self.files.values() for state in (one.saved, one.signed)}) == 1

    async def rotate(self, operator: Operator) -> None:
        """Ask for the next step without looking at the other members, until the operator gives up."""
        self.is_full = lambda: not operator.gives_up() and self.randomness.random() < _FULL_SHARE
        while not operator.gives_up():
            await self._step(operator)
            await trio.sleep(operator.randomness.uniform(0, 1.5))

    async def finish(self, operator: Operator) -> int:
        """End the last rotation, after all faults. Return how many there were."""
        with trio.move_on_after(_SETTLE_S):
            while not self.agree() or (state := next(iter(self.files.values())).saved).phase or not state.step:
                if self.agree():
                    await self._step(operator)
                await trio.sleep(2.0)
            return state.step // len(Phase)
        self.found.append(f"no rotation ends: { {name: one.saved.step for name, one in self.files.items()} }")
        return 0

    async def _step(self, operator: Operator) -> None:
        state = operator.randomness.choice(list(self.files.values())).saved
        await operator.request(Method.CA_STEP, *state.rank)
