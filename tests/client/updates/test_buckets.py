"""The keys and the arithmetic of token buckets."""

from __future__ import annotations

import pickle
from copy import copy

import pytest

import coord
from coord.client.updates.buckets import NS_PER_S, Price, is_full, key_of, prefix_of, spend

NOW = 1_800_000_000 * NS_PER_S
ONE = Price.of(10, 100, 1)


def full_in(seconds, ns=0):
    return b"%d" % (NOW + seconds * NS_PER_S + ns)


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
    assert [one.is_booked for one in verdicts] == [True] * limit + [False]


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


def test_only_a_bucket_can_be_full():
    assert [is_full(value, NOW) for value in (full_in(0), full_in(0, 1), b"7", b"")] == [True, False, False, False]


def test_the_refusal_survives_pickling():
    for error in (pickle.loads(pickle.dumps(coord.OverLimit(1.5))), copy(coord.OverLimit(retry_after_s=1.5))):
        assert (type(error), error.args, error.retry_after_s) == (coord.OverLimit, (1.5,), 1.5)
        assert "1.5 s" in str(error)
