"""The manual's rate limit does what the manual says."""

from __future__ import annotations

import math
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from tests.client.recipes.blocking_rig import a_client, served
from tests.docs.test_examples import CONNECTS, examples


class Bucket:
    """The recipe with a limit of 10, and a clock that the test moves."""

    def __init__(self, client):
        (code,) = (code for _, code in examples("python", "docs/client.md") if "def admit(" in code)
        self.client = client
        self.now_s = 1_800_000_000
        self._recipe = {}
        exec(CONNECTS.split(code)[0], self._recipe)
        self._recipe["time"] = SimpleNamespace(time_ns=lambda: self.now_s * 10**9)

    def wait_s(self, cost=1, period_s=100):
        """Make a call, and return 0 if it is admitted, or else how long it is told to wait."""
        try:
            self._recipe["admit"](self.client, "rate", 10, period_s, cost)
        except self._recipe["OverLimit"] as refused:
            return refused.args[0]
        return 0

    def admitted(self, period_s=100):
        """Return how many of 12 concurrent calls are admitted."""
        with ThreadPoolExecutor(4) as pool:
            return list(pool.map(lambda _: self.wait_s(1, period_s), range(12))).count(0)


@pytest.fixture
def bucket():
    with served() as (node, listener), a_client(listener) as client:
        yield Bucket(client)
        assert not node.leases_left


def test_a_pause_saves_up_no_more_than_the_limit(bucket) -> None:
    assert bucket.admitted() == 10
    bucket.now_s += 10_000
    assert bucket.admitted() == 10


def test_twice_the_limit_can_pass_in_one_period(bucket) -> None:
    assert bucket.wait_s(10) == 0
    bucket.now_s += 100
    assert [bucket.wait_s(10), bucket.wait_s()] == [0, 10]


def test_a_refused_call_writes_nothing_and_learns_how_long_to_wait(bucket) -> None:
    assert bucket.wait_s(8) == 0
    stored = bucket.client.get("rate")
    assert [bucket.wait_s(5), bucket.wait_s(11)] == [30, math.inf]
    assert bucket.client.get("rate") == stored
    bucket.now_s += 29
    assert bucket.wait_s(5) == 1
    bucket.now_s += 1
    assert bucket.wait_s(5) == 0


def test_a_delete_or_a_put_resets_the_limit(bucket) -> None:
    assert bucket.admitted() == 10
    bucket.client.delete("rate")
    assert bucket.admitted() == 10
    bucket.client.put("rate", b"0")
    assert bucket.admitted() == 10
    bucket.now_s += 100
    assert bucket.admitted() == 10


def test_a_shorter_period_does_not_wait_for_the_longer_one(bucket) -> None:
    assert [bucket.admitted(3600), bucket.admitted(10)] == [10, 10]


@pytest.mark.parametrize(("behind_s", "wait_s"), [(60, 70), (61, 0)])
def test_it_stops_limiting_if_clocks_are_more_than_a_minute_apart(bucket, behind_s, wait_s) -> None:
    assert bucket.wait_s(10) == 0
    bucket.now_s -= behind_s
    assert bucket.wait_s() == wait_s
