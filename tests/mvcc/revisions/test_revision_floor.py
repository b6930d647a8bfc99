"""S55: the revision after a restore, a recovery or a resume."""

from __future__ import annotations

import random

import pytest

from coord.mvcc.revisions.restore import JUMP
from coord.mvcc.revisions.revision_floor import LONG, SHORT, first_revision

NOW_S = 1_800_000_000


@pytest.mark.parametrize("seed", range(5))
def test_any_series_rises_whichever_backup_each_step_takes(seed: int) -> None:
    randomness = random.Random(seed)
    now_s = float(NOW_S)
    backups = [1, 4 * JUMP + 7]
    for _ in range(200):
        first = first_revision(randomness.choice((backups[-1], randomness.choice(backups))), now_s)
        assert first > max(backups)
        served_s = randomness.choice((0.01, 1, 60, 86400))
        backups += (first, first + int(served_s * randomness.choice((0, 90_000))))
        now_s += served_s


@pytest.mark.parametrize("now_s", [-1, 0, SHORT.min_s - 1, SHORT.max_s + 1, 1e30])
def test_a_clock_that_cannot_be_right_gives_the_fixed_jump(now_s: float) -> None:
    assert first_revision(1, now_s) == 1 + JUMP
    assert first_revision(0, now_s, 4 * JUMP) == 4 * JUMP


@pytest.mark.parametrize("behind_s", [0, 3600])
def test_a_clock_that_is_not_ahead_of_the_data_gives_the_fixed_jump(behind_s: int) -> None:
    revision = first_revision(7, NOW_S)
    assert first_revision(revision, NOW_S - behind_s) == revision + JUMP


def test_a_floor_is_above_the_jump_of_0_5_and_has_14_digits_for_decades() -> None:
    assert first_revision(7, SHORT.min_s) > 7 + 4 * JUMP
    assert JUMP + 7 < first_revision(7, NOW_S + 30 * 365 * 86400) < first_revision(7, SHORT.max_s) < 10**14


def test_only_a_revision_of_more_than_14_digits_selects_the_scale_of_0_6() -> None:
    assert first_revision(10**14 - 2 * JUMP, NOW_S) == 10**14 - JUMP
    assert first_revision(10**14, NOW_S) == NOW_S * 10**6
    assert first_revision(10**14, LONG.max_s) < 2**53 - 10**15
