"""The keys and the arithmetic of token buckets."""

from __future__ import annotations

import pickle
import random
from copy import copy

import pytest

import coord
from coord.client.updates import buckets
from coord.client.updates.buckets import NS_PER_S, Call, Price, is_addable, is_full, key_of, late_s_max, prefix_of

NOW = 1_800_000_000 * NS_PER_S
ONE = Price.of(10, 100, 1)


def full_in(seconds, ns=0):
    return b"%d" % (NOW + seconds * NS_PER_S + ns)


def spend(stored, now_ns, calls):
    """Judge calls on one bucket. Return its new value, and whether each call is booked and when it is due."""
    spent, verdicts = buckets.spend([stored], now_ns, [Call([price], wait_s) for price, wait_s in calls])
    return buckets.text_of(spent[0].full_at_ns) if spent else None, [one[:2] for one in verdicts]


def test_the_stored_form():
    assert key_of(prefix_of(b"mail"), b"", 0.25) == b"mail/bucket/00000000-/0.25s"
    assert key_of(prefix_of(b"mail"), b"123456789", 1e9) == b"mail/bucket/cbf43926-123456789/1000000000s"
    assert spend(None, 0, [(ONE, 0)])[0] == b"0000000010000000000"
    assert len(spend(None, NOW, [(Price.of(1, 10**9, 1), 0)])[0]) == 19


@pytest.mark.parametrize("stored", [None, b"", b"0", b"x" * 19, full_in(100) + b"0", full_in(-10_000), full_in(160, 1)])
def test_an_absent_foreign_idle_or_impossible_bucket_has_just_the_limit(stored):
    value, verdicts = spend(stored, NOW, [(ONE, 0)] * 12)
    assert value == full_in(100)
    assert verdicts[9:] == [(True, 0), (False, 10), (False, 10)]


@pytest.mark.parametrize("limit", [1, 3, 7, 1000])
@pytest.mark.parametrize("period_s", [0.001, 0.1, 1 / 3, 86_400])
def test_rounding_keeps_the_limit(limit, period_s):
    _, verdicts = spend(None, NOW, [(Price.of(limit, period_s, 1), 0)] * (limit + 1))
    assert [is_booked for is_booked, _ in verdicts] == [True] * limit + [False]


def test_a_refused_call_spends_nothing_and_a_cheaper_one_passes():
    five = Price.of(10, 100, 5)
    assert spend(full_in(80), NOW, [(five, 0)]) == (None, [(False, 30)])
    assert spend(full_in(80), NOW, [(five, 0), (ONE, 0)]) == (full_in(90), [(False, 30), (True, -10)])
    assert spend(full_in(160), NOW, [(ONE, 0)]) == (None, [(False, 70)])


def test_units_are_booked_within_the_wait_and_at_most_30_seconds_ahead():
    value, verdicts = spend(full_in(90), NOW, [(ONE, wait_s) for wait_s in (-1, 9.9, 10, 99, 99, 99)])
    assert verdicts == [(True, 0), (False, 10), (True, 10), (True, 20), (True, 30), (False, 40)]
    assert value == full_in(130)
    assert spend(full_in(120, 1), NOW, [(ONE, 99)])[0] is None
    assert spend(full_in(90, 1), NOW, [(ONE, 0)])[0] is None


@pytest.mark.parametrize("seed", range(20))
def test_the_latest_value_is_the_last_one_with_room_for_all_booked_calls(seed):
    draw = random.Random(seed)
    calls = [Call([Price.of(10, 100, draw.randint(1, 3))], draw.choice((0, 5, 99))) for _ in range(6)]
    (spent,), verdicts = buckets.spend([full_in(draw.randint(-50, 50))], NOW, calls)
    booked = [call for call, one in zip(calls, verdicts, strict=True) if one.is_booked]
    assert spent.cost_ns == sum(call.prices[0].cost_ns for call in booked)
    for more_ns in (0, 1):
        _, verdicts = buckets.spend([b"%d" % (spent.latest_ns + more_ns)], NOW, booked)
        assert all(one.is_booked for one in verdicts) == (more_ns == 0)


def test_the_cluster_adds_only_to_a_plausible_time_of_19_digits():
    assert all(is_addable(stored, NOW, ONE) for stored in (None, full_in(-999), full_in(160)))
    assert not any(is_addable(stored, NOW, ONE) for stored in (b"", b"7", full_in(160, 1)))
    assert [is_addable(None, now_ns, ONE) for now_ns in (10**18 - 1, 10**18)] == [False, True]


def test_how_late_a_call_may_pass():
    limits = ([(10, 100)], [(1, 100)], [(10, 0.1)], [(1, 100), (10, 10)])
    assert [late_s_max([Price.of(*one, 1) for one in some]) for some in limits] == [40, 100, 0.25, 4]


def test_only_a_bucket_can_be_full():
    assert [is_full(value, NOW) for value in (full_in(0), full_in(0, 1), b"7", b"")] == [True, False, False, False]


def test_the_refusal_survives_pickling():
    for error in (pickle.loads(pickle.dumps(coord.OverLimit(1.5))), copy(coord.OverLimit(retry_after_s=1.5))):
        assert (type(error), error.args, error.retry_after_s) == (coord.OverLimit, (1.5,), 1.5)
        assert "1.5 s" in str(error)
