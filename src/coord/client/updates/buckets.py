"""The keys and the arithmetic of the token buckets of `rate_limit`. Pure.

A bucket's value is the leader's Unix time, in nanoseconds and as 19 digits, at which the bucket is full again. An
absent bucket is full too, so a full one can be deleted without any caller noticing.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import Final, NamedTuple
from zlib import crc32

from coord.client.updates.rate_types import Allowance

BOOKED_S: Final = 30.0
"""A waiter books its units at most this far ahead. Booking serves waiters in order, where retrying would starve some.
The bound limits what dead waiters leave behind, and must stay below `_WRONG_CLOCK_NS`."""
NS_PER_S: Final = 10**9
_WRONG_CLOCK_NS: Final = 60 * NS_PER_S
_PERIOD_S_MAX: Final = 10**9
"""The times of longer periods might not fit into 19 digits."""
_NINETEEN_DIGITS: Final = 10**18
"""The first time without a leading zero, in the year 2001."""
_UNSWEPT_NS: Final = NS_PER_S
"""A bucket that became full within this time is probably not deleted yet."""
_LATE_PERIODS: Final = 0.4
_LATE_S_MIN: Final = 0.25
"""A busy machine delays a program this long, whatever the period is."""
_TIME: Final = re.compile(rb"[0-9]{19}")


class Price(NamedTuple):
    """How long an empty bucket takes to fill, and how long it takes to regain the units of one call."""

    period_ns: int
    cost_ns: int
    limit: int

    @staticmethod
    def of(limit: int, period_s: float, cost: int) -> Price:
        """Return the price of `cost` units. Raises `ValueError`."""
        if limit < 1:
            raise ValueError(f"limit must be at least 1, but is {limit}")
        if not 1 <= cost <= limit:
            raise ValueError(f"cost must be between 1 and the limit of {limit}, but is {cost}")
        if not 0 < period_s <= _PERIOD_S_MAX:
            raise ValueError(f"period must be above 0 and at most {_PERIOD_S_MAX} seconds, but is {period_s}")
        period_ns = math.ceil(period_s * NS_PER_S)
        return Price(period_ns, cost * period_ns // limit, limit)


class Call(NamedTuple):
    """A call's price at each of its buckets, and the seconds that it would wait."""

    prices: Sequence[Price]
    wait_s: float


class Verdict(NamedTuple):
    """Whether a call has spent its units, and in how many seconds they are there."""

    is_booked: bool
    due_in_s: float
    dues_ns: list[int]
    """When the units of each bucket are there, or since when if that is negative."""


class Spent(NamedTuple):
    """What the booked calls take from one bucket."""

    full_at_ns: int
    """The bucket's new value."""
    cost_ns: int
    latest_ns: int
    """The highest old value with which the bucket still has room for all these calls."""


def prefix_of(name: bytes) -> bytes:
    """Return the prefix of all buckets of a rate limit. Raises `ValueError`."""
    if not name:
        raise ValueError("the name of a rate limit must not be empty")
    return name + b"/bucket/"


def key_of(prefix: bytes, key: bytes, period_s: float) -> bytes:
    """Return a bucket's key. The checksum scatters the keys, so sweeps find old buckets in any order of new ones.

    Each period has a bucket of its own, because a short period would take the value of a long one for a wrong clock's.
    The limit is no part of the key, or a program that adjusts its limit would get a full bucket at each change.
    """
    return b"%s%08x-%s/%.12gs" % (prefix, crc32(key), key, period_s)


def text_of(time_ns: int) -> bytes:
    """Return a time as a bucket's value. Such texts compare as their numbers do."""
    return b"%019d" % time_ns


def full_at_ns(stored: bytes | None) -> int | None:
    """Return when a bucket is full, or None if the value is not that of a bucket."""
    return int(stored) if stored is not None and _TIME.fullmatch(stored) else None


def is_full(stored: bytes, now_ns: int) -> bool:
    """Return whether the value is that of a full bucket."""
    full_at = full_at_ns(stored)
    return full_at is not None and full_at <= now_ns


def may_be_swept(stored: bytes | None, now_ns: int) -> bool:
    """Return whether a bucket that was last seen with this value may be absent now."""
    return (full_at_ns(stored) or 0) <= now_ns - _UNSWEPT_NS


def is_addable(stored: bytes | None, now_ns: int, price: Price) -> bool:
    """Return whether the cluster can add to a bucket. It drops leading zeros, and knows nothing of wrong clocks."""
    return now_ns >= _NINETEEN_DIGITS and (stored is None or _trusted(stored, now_ns, price) is not None)


def _trusted(stored: bytes | None, now_ns: int, price: Price) -> int | None:
    full_at = full_at_ns(stored)
    # No booking reaches further. A leader with a wrong clock has left such a value.
    return full_at if full_at is not None and full_at <= now_ns + price.period_ns + _WRONG_CLOCK_NS else None


def spend(stored: Sequence[bytes | None], now_ns: int, calls: Sequence[Call]) -> tuple[list[Spent], list[Verdict]]:
    """Judge calls in their order. Each takes its units from all the buckets, whose values are `stored`, or from none.

    Return what the calls take from each bucket, or an empty list if all are refused, and the verdict of each call.
    """
    before = [
        max(_trusted(value, now_ns, price) or 0, now_ns) for value, price in zip(stored, calls[0].prices, strict=True)
    ]
    full_at = before
    room_ns: list[list[int]] = []
    verdicts = []
    for prices, wait_s in calls:
        after = [at + price.cost_ns for at, price in zip(full_at, prices, strict=True)]
        dues_ns = [at - price.period_ns - now_ns for at, price in zip(after, prices, strict=True)]
        ahead_ns = int(min(wait_s, booked_s(prices)) * NS_PER_S) if wait_s > 0 else 0
        if is_booked := (last_ns := max(dues_ns)) <= ahead_ns:
            full_at = after
            room_ns.append([ahead_ns - due_ns for due_ns in dues_ns])
        verdicts.append(Verdict(is_booked, last_ns / NS_PER_S, dues_ns))
    spent = [
        Spent(end, end - start, start + min(rooms))
        for start, end, rooms in zip(before, full_at, zip(*room_ns, strict=True), strict=False)
    ]
    return spent, verdicts


def tightest(prices: Sequence[Price], dues_ns: Sequence[int]) -> Allowance:
    """Return what a call leaves of its tightest limit, at the time when it passes."""
    passes_ns = max(0, *dues_ns)
    left = [
        Allowance(
            min((passes_ns - due_ns) * price.limit // price.period_ns, price.limit - 1),
            (price.period_ns + due_ns - passes_ns) / NS_PER_S,
        )
        for price, due_ns in zip(prices, dues_ns, strict=True)
    ]
    return min(left, key=lambda one: (one.remaining, -one.reset_after_s))


def booked_s(prices: Sequence[Price]) -> float:
    """Return how far ahead a waiter may book.

    A call with several limits books nothing ahead. It would spend from the looser limits now, and pass later, when
    others may use those units again.
    """
    return BOOKED_S if len(prices) == 1 else 0.0


def late_s_max(prices: Sequence[Price]) -> float:
    """Return how long after its time a call may still pass.

    A late call passes among those of a later time, so each late fraction of a period can add that fraction of the limit
    to one period's calls. A call that is late by less than its own units overtakes nobody.
    """
    return max(_LATE_S_MIN, min(max(_LATE_PERIODS * one.period_ns, one.cost_ns) for one in prices) / NS_PER_S)
