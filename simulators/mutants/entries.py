"""Bugs planted in the slices and the bounds of large entries (S39). The scenarios for such entries must find them."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult


def _mutant(name: str, scenario: str, module: str, old: str, new: str) -> Mutant:
    return Mutant(name, "S39", (Patch(module, old, new),), 3, setting=scenario)


MUTANTS: Final = (
    _mutant(
        "flush half an entry",
        "a_member_dies_within_an_entry",
        "coord.node.storage.flusher",
        "        if self.machine.is_applying:\n",
        "        if False:\n",
    ),
    _mutant(
        "read half an entry",
        "a_member_dies_within_an_entry",
        "coord.mvcc.machine",
        "self.index.position_at(key, self.revision) if self.is_applying else ",
        "",
    ),
    _mutant(
        "make large results on every member",
        "a_transaction_reads_too_much",
        "coord.mvcc.writes.apply",
        "        if applied.is_awaited:\n",
        "        if True:\n",
    ),
    _mutant(
        "measure no range whose result is not kept",
        "a_transaction_reads_too_much",
        "coord.mvcc.writes.txn",
        "if not may_be_too_large and (result",
        "if (result",
    ),
)


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Play a scenario."""
    from simulators.mutants.nodes import hunt

    return hunt(seed, setting)
