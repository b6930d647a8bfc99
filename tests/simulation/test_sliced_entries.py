"""Whole nodes keep their promises while entries are half applied, and the bugs planted there are found (S39)."""

from __future__ import annotations

from random import Random

import pytest

from coord.mvcc import slicing
from coord.node.writes.applier import Applier
from simulators.mutants.entries import MUTANTS
from simulators.mutants.hunt import Mutant, run_apart
from simulators.nodes.sim import run

PAUSES_S = (0.01, 0.05, 0.5)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_planted_bug_is_found(mutant: Mutant) -> None:
    assert run_apart("simulators.mutants.entries", mutant).failure


@pytest.mark.parametrize("seed", [1, *[pytest.param(seed, marks=pytest.mark.sim) for seed in range(2, 40)]])
def test_drawn_faults_meet_entries_that_are_half_applied(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance, honest = Random(seed), Applier.turn
    goes_on_at: dict[int, float] = {}

    def turn(self: Applier) -> bool:
        """Let time pass within some entries. A slice itself takes none."""
        if self.machine.is_applying and self.clock() < goes_on_at.get(self.member_id, 0.0):
            return False
        has_more = honest(self)
        if self.machine.is_applying and (not goes_on_at or chance.random() < 0.02):
            goes_on_at[self.member_id] = self.clock() + chance.choice(PAUSES_S)
        return has_more

    monkeypatch.setattr(slicing, "SLICE_WORK", 2)
    monkeypatch.setattr(Applier, "turn", turn)
    assert not run(seed).found
    assert goes_on_at
