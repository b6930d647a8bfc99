"""Whole nodes keep their promises while entries are half applied (S39)."""

from __future__ import annotations

from random import Random

import pytest

from coord.mvcc import slicing
from coord.node.writes.applier import Applier
from coord.types import Role
from simulators.nodes import verify
from simulators.nodes.sim import run

PAUSES_S = (0.01, 0.05, 0.5)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, *[pytest.param(seed, marks=pytest.mark.sim) for seed in range(2, 40)]])
def test_guarantees_hold_under_random_faults_while_entries_are_half_applied(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    randomness = Random(seed)
    honest = Applier.turn
    goes_on_at: dict[int, float] = {}
    of_leaders: list[tuple[float, float]] = []

    def turn(self: Applier) -> bool:
        """Let time pass within some entries. A slice itself takes none."""
        if self.machine.is_applying and self.clock() < goes_on_at.get(self.member_id, 0.0):
            return False
        has_more = honest(self)
        if self.machine.is_applying and (not goes_on_at or randomness.random() < 0.02):
            goes_on_at[self.member_id] = self.clock() + randomness.choice(PAUSES_S)
            if self.raft.role is Role.LEADER:
                of_leaders.append((self.clock(), goes_on_at[self.member_id]))
        return has_more

    monkeypatch.setattr(slicing, "SLICE_WORK", 2)
    monkeypatch.setattr(Applier, "turn", turn)
    check = verify.check_durations
    monkeypatch.setattr(verify, "check_durations", lambda *of, applying: check(*of, applying=[*applying, *of_leaders]))
    assert not run(seed).found
    assert goes_on_at
