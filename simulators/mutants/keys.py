"""Bugs planted in the keys of members, in removals and in rotations of the CA. `--keys` must find them."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

_KEYRING: Final = "coord.node.identity.keyring"
_MACHINE: Final = "coord.mvcc.machine"


def _mutant(name: str, finds: str, first_seed: int, *patches: Patch) -> Mutant:
    return Mutant(name, "S52", patches, seeds_max=20, first_seed=first_seed, finds=finds)


MUTANTS: Final = (
    _mutant(
        "let any key speak for a member",
        "with the key of a removed host",
        13,
        Patch(_KEYRING, "return keys is None or keys.get(member) == key", "return True"),
    ),
    _mutant(
        "take no keys from other members",
        "has not come back",
        6,
        Patch(_KEYRING, "if not self.knows(key) or self.is_current():", "if True:"),
    ),
    _mutant(
        "keep the login key at a removal",
        "signs logins",
        0,
        Patch(_MACHINE, "if self.requires_keys and self.auth.token_key:", "if False:"),
    ),
    _mutant(
        "accept every key after a restore",
        "accepts the key",
        3,
        Patch("coord.store.offline.restore", "self._required_keys |= requires_keys_in(rows)", "pass"),
    ),
    _mutant(
        "end a CA that a member still needs",
        "refuses",
        0,
        Patch(
            "coord.node.trust.ca_rotation",
            "            for one in answers:\n                # Advance",
            "            for one in ():\n                # Advance",
        ),
    ),
)


def hunt(seed: int) -> SeedResult:
    """Run one seed of the simulator with keys."""
    from coord.testing.cluster import innermost
    from simulators.nodes.sim import VACUOUS, run_keys

    try:
        report = run_keys(seed)
    except Exception as error:
        return SeedResult(0, f"a node failed: {innermost(error)!r}")
    return SeedResult(report.lines, "; ".join(what for what in report.found if not what.startswith(VACUOUS)))
