"""The estimate of the leader's time."""

from __future__ import annotations

import pytest

from coord.client.leader_clock import LeaderClock


@pytest.mark.parametrize(("asked_at", "error_s"), [(9.5, 0.501), (2, 1)])
def test_an_answer_is_used_for_a_while_and_its_delay_bounds_the_error(asked_at, error_s):
    clock = LeaderClock(3)
    assert clock.is_stale(0)
    clock.note(1000, asked_at, 10)
    assert (clock.unix_s(12), clock.error_s) == pytest.approx((1002, error_s))
    assert [clock.is_stale(12.9), clock.is_stale(13)] == [False, True]


@pytest.mark.parametrize(("answer_s", "estimate_s"), [(1011, 1011), (1009.5, 1010), (900, 901)])
def test_a_refined_estimate_moves_only_as_far_as_the_answer_demands(answer_s, estimate_s):
    clock = LeaderClock(3)
    clock.refine(1000, 1999, 2000)
    assert clock.unix_s(2000) == 1000
    clock.refine(answer_s, 2009, 2010)
    assert clock.unix_s(2010) == estimate_s
