"""Long reads take turns by user, and those of a user with a limit get a bounded share of the loop."""

from __future__ import annotations

from collections import Counter
from functools import partial
from itertools import cycle
from math import inf

import pytest

from coord.codec import NULL
from coord.limits import LONG_READS_BURST_S, LONG_READS_SHARE
from coord.mvcc.auth.store import SYSTEM, Login
from coord.mvcc.slicing import Steps
from coord.node.core.request import CallbackSink, Request
from tests.node.fake_context import shares_of

from .test_read_index import Rig

TICK_S = 0.02
HIGH_LIMIT = 5000


def loop_time(
    loops: dict[str, int],
    busy: str | None,
    seconds: float = 20,
    slice_s: float = 0.005,
    each: int = 1,
    limit: int = HIGH_LIMIT,
) -> Counter[str]:
    """Let users list in so many loops each, beside one that has a request in `each` tick. Return their shares."""
    rig = Rig()
    spent_s = Counter[str]()
    rig.reader.shares.requests_per_s = lambda _: limit

    def steps(user: str) -> Steps[bytes | None]:
        for number in range(4 if slice_s > 0.001 else 1):
            if number:
                yield
            rig.now += slice_s
            spent_s[user] += slice_s / seconds
        return NULL

    def start(user: str) -> None:
        sink = CallbackSink(Login(user), lambda _: start(user))
        rig.reader.serializable(Request(sink, 1, inf), partial(steps, user))

    for user, count in loops.items():
        for _ in range(count):
            start(user)
    ends = rig.now + seconds
    ticks = cycle(range(each))
    while rig.now < ends:
        if busy is not None and not next(ticks):
            rig.reader.shares.seen[busy] = None
        tick_at = rig.now + TICK_S
        while rig.now < tick_at and rig.reader.turn():
            pass
        rig.now = max(rig.now, tick_at)
        rig.reader.shares.tick()
    return spent_s


def test_loops_of_lists_get_their_share_while_another_user_has_work() -> None:
    assert loop_time({"shop": 8}, "pay")["shop"] == pytest.approx(LONG_READS_SHARE + LONG_READS_BURST_S / 20, abs=0.005)


@pytest.mark.parametrize("loops", [1, 8])
def test_the_node_never_idles_while_a_user_without_a_limit_waits(loops: int) -> None:
    assert loop_time({"shop": loops}, "pay", 5, limit=0)["shop"] > 0.99


def test_a_rest_ends_when_the_limit_is_removed() -> None:
    shares = shares_of(lambda: 0.0, HIGH_LIMIT)
    shares.seen["pay"] = None
    shares.tick()
    shares.charge("shop", 1.0)
    assert shares.resting
    shares.requests_per_s = lambda _: 0
    shares.tick()
    assert not shares.resting


def test_a_user_with_little_work_costs_them_little() -> None:
    rare, frequent = (loop_time({"shop": 8}, "pay", each=each)["shop"] for each in (50, 2))
    assert rare > 0.8
    assert 0.1 < frequent < 0.25


@pytest.mark.parametrize(("user", "busy"), [("shop", None), ("shop", "shop"), ("shop", SYSTEM.name), ("", "pay")])
def test_they_get_the_whole_loop_while_nobody_else_has(user: str, busy: str | None) -> None:
    assert loop_time({user: 2}, busy, 3)[user] > 0.95


@pytest.mark.parametrize(
    ("limit", "busy", "share"), [(100, None, 0.05), (400, None, 0.2), (5000, None, 1), (5000, "pay", LONG_READS_SHARE)]
)
def test_a_limit_of_requests_bounds_the_share_too(limit: int, busy: str | None, share: float) -> None:
    # A rest ends only at a tick, and one rest pays for reads that end together.
    assert 0.6 < loop_time({"shop": 8}, busy, limit=limit)["shop"] / (share + LONG_READS_BURST_S / 20) < 2


def test_a_limit_of_requests_does_not_delay_reads_that_follow_each_other_as_pages_do() -> None:
    assert loop_time({"shop": 1}, None, 3, limit=100)["shop"] > 0.95


def test_a_limit_of_requests_delays_a_large_read_only_at_its_end_and_only_briefly() -> None:
    now = 0.0
    limited = []
    shares = shares_of(lambda: now, 100, limited.append)
    for _ in range(300):
        now += 0.01
        shares.charge("shop", 0.01)
        shares.tick()
        assert not shares.resting
    shares.finish("shop", ["pay", "shop"])
    for later_s, resting in ((0, {"shop"}), (0.45, {"shop"}), (0.1, set())):
        now += later_s
        shares.tick()
        assert shares.resting == resting
    shares.finish("shop", ["shop"])
    assert limited == ["shop"]
    now += 60
    shares.tick()
    assert not shares._limited


def test_a_list_now_and_then_and_short_ranges_never_rest() -> None:
    assert loop_time({"shop": 2}, "pay", LONG_READS_BURST_S)["shop"] > 0.95
    assert loop_time({"shop": 20}, "pay", 1, slice_s=0.0004)["shop"] > 0.95


def test_one_loop_gets_as_much_as_eight_of_another_user() -> None:
    shares = loop_time({"shop": 8, "pay": 1}, None, 4)
    assert shares["pay"] > 0.4
    assert shares["shop"] > 0.4


def test_time_alone_leaves_no_debt_and_the_bytes_of_a_reply_count() -> None:
    now = 0.0
    shares = shares_of(lambda: now, HIGH_LIMIT)
    for _ in range(1000):
        shares.charge("shop", 0.01)
    for _ in range(10):
        shares.seen["pay"] = None
        shares.tick()
    assert not shares.resting
    shares.charge("shop", 0.01)
    shares.charge("other", 0.0, sent_bytes=1 << 30)
    assert shares.resting == {"shop", "other"}
    now = 1.0
    shares.seen["pay"] = None
    shares.tick()
    assert shares.resting == {"other"}
    now = 120.0
    shares.tick()
    assert not shares._paid_at


def test_a_rest_lasts_between_the_slow_requests_of_another_user_and_ends_after_them() -> None:
    shares = shares_of(lambda: 0.0, HIGH_LIMIT)
    shares.seen["pay"] = None
    shares.tick()
    shares.charge("shop", 1.0)
    rests = []
    for tick in range(60):
        if tick < 40 and not tick % 8:
            shares.seen["pay"] = None
        shares.tick()
        rests.append("shop" in shares.resting)
    assert all(rests[:40])
    assert not rests[-1]
