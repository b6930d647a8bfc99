"""Bugs planted in the margin of a session. The simulator of the recipes must find them."""

from __future__ import annotations

from typing import Final

from simulators.mutants.clients import hunt
from simulators.mutants.hunt import Mutant, Patch

__all__ = ["MUTANTS", "hunt"]

_LEASE: Final = "coord.client.recipes.lease."
_SCENARIO: Final = "a_holder_takes_its_margin_to_stop"

MUTANTS: Final = (
    Mutant(
        "count on the margin of a lease",
        "S24",
        (Patch(_LEASE + "deadline", "        ttl_s -= self.margin_s\n", ""),),
        1,
        finds="of its margin left",
        setting=_SCENARIO,
    ),
    Mutant(
        "revoke a lost lease during its margin",
        "S24",
        (
            Patch(
                _LEASE + "holder",
                "        self._ended.set()\n",
                "        self._ended.set()\n"
                "        if self.margin_s and not self._is_closed:\n"
                "            self._keepalive.revocations.add(self.lease)\n",
            ),
        ),
        1,
        finds="of its margin left",
        setting=_SCENARIO,
    ),
)
