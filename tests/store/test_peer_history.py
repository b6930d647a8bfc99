"""After every crash, a data directory still knows its own past and that of the other members (S1)."""

from __future__ import annotations

import random

import pytest

from coord.errors import DamageError, DiskFullError
from coord.store.data_directory import JoinMode
from coord.store.peer_history import PeerHistory
from coord.testing.sim.disk import SimDisk
from tests.store.test_data_directory import ROOT, simulated, start

PAST = PeerHistory((5, 6), (3, 40), {2: (22, (2, 17)), 3: (33, (3, 40))}, {2: (21,)})


def test_the_history_survives_a_restart() -> None:
    disk = simulated()
    opened = start(disk)
    assert opened.history == PeerHistory()
    opened.remember_history(PAST)
    opened.close()
    assert start(disk).history == PAST


def test_known_facts_change_nothing() -> None:
    assert PAST.with_acknowledged(2, 22, (2, 17)) is PAST
    assert PAST.with_acknowledged(2, 22, (1, 3)) is PAST
    assert PAST.with_acknowledged(2, 99, (1, 1)).acknowledged[2] == (99, (1, 1)), "another data directory begins again"
    assert PAST.with_rolled_back(2, 21) is PAST
    assert PAST.with_rolled_back(2, 22).rolled_back[2] == (21, 22)


def test_a_row_of_release_0_2_has_no_term() -> None:
    past = PeerHistory.from_items([[], [0, 0], [[2, 22, 17]], []])
    assert past.acknowledged == {2: (22, (0, 17))}
    assert PAST.with_acknowledged(2, 22, (0, 19)).acknowledged[2] == (22, (2, 19)), "the term of an earlier entry stays"


def test_a_member_remembers_its_rollback_after_any_crash() -> None:
    """Otherwise, a member that lost data would vote again."""
    for seed in range(60):
        rng = random.Random(seed)
        disk = simulated()
        opened = start(disk)
        opened.decide(JoinMode.BOOTSTRAPPED)
        incarnation = opened.identity.incarnation
        disk.write_budget_bytes = rng.choice((None, None, 0, 60, 150))
        try:
            opened.set_new_incarnation(777)
        except DiskFullError:
            was_told = bool(opened.history.former)
        else:
            was_told = True
        disk.write_budget_bytes = None
        disk.crash(rng.randrange)
        opened = start(disk)
        if was_told:
            assert opened.identity.incarnation != incarnation
            assert opened.identity.join_mode is JoinMode.JOINED
            assert opened.history.former == (incarnation,)
        opened.close()


def test_planted_history_that_is_not_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimDisk, "sync_directory", lambda self, path: None)
    with pytest.raises((AssertionError, DamageError)):
        test_a_member_remembers_its_rollback_after_any_crash()


def test_changed_bytes_are_damage() -> None:
    disk = simulated()
    opened = start(disk)
    opened.remember_history(PAST)
    opened.close()
    disk.corrupt(ROOT / "past", 5, b"\xff")
    with pytest.raises(DamageError, match="past is corrupt: remove this member"):
        start(disk)
