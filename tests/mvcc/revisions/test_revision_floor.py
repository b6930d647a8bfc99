"""S55: the revision after a restore, a recovery or a resume."""

from __future__ import annotations

import random

import pytest

from coord.mvcc.revisions.restore import JUMP
from coord.mvcc.revisions.revision_floor import CLOCK_MAX_S, CLOCK_MIN_S, first_revision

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
        backups += (first, first + int(served_s * randomness.choice((0, 900_000))))
        now_s += served_s


@pytest.mark.parametrize("now_s", [-1, 0, CLOCK_MIN_S - 1, CLOCK_MAX_S + 1, 1e30])
def test_a_clock_that_cannot_be_right_gives_the_fixed_jump(now_s: float) -> None:
    assert first_revision(1, now_s) == 1 + JUMP
    assert first_revision(0, now_s, 4 * JUMP) == 4 * JUMP


@pytest.mark.parametrize("behind_s", [0, 3600])
def test_a_clock_that_is_not_ahead_of_the_data_gives_the_fixed_jump(behind_s: int) -> None:
    revision = first_revision(7, NOW_S)
    assert first_revision(revision, NOW_S - behind_s) == revision + JUMP


def test_the_floor_is_the_time_in_microseconds_and_is_exact_as_a_float() -> None:
    assert first_revision(7, CLOCK_MIN_S) == 10**15
    assert first_revision(7, CLOCK_MAX_S) == 8 * 10**15 < 2**53 - 10**15
