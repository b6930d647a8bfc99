"""The keys and the arithmetic of the token buckets of `rate_limit`. Pure.

A bucket's value is the leader's Unix time, in nanoseconds and as 19 digits, at which the bucket is full again. An
absent bucket is full too, so a full one can be deleted without any caller noticing.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from typing import Final, NamedTuple
from zlib import crc32

BOOKED_S: Final = 30.0
"""A waiter books its units at most this far ahead. Booking serves waiters in order, where retrying would starve some.
The bound limits what dead waiters leave behind, and must stay below `_WRONG_CLOCK_NS`."""
NS_PER_S: Final = 10**9
_WRONG_CLOCK_NS: Final = 60 * NS_PER_S
_PERIOD_S_MAX: Final = 10**9
"""The times of longer periods might not fit into 19 digits."""
_TIME: Final = re.compile(rb"[0-9]{19}")


class Price(NamedTuple):
    """How long an empty bucket takes to fill, and how long it takes to regain the units of one call."""

    period_ns: int
    cost_ns: int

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
        return Price(period_ns, cost * period_ns // limit)


class Verdict(NamedTuple):
    """Whether a call has spent its units, and in how many seconds they are there."""

    is_booked: bool
    due_in_s: float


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


def full_at_ns(stored: bytes | None) -> int | None:
    """Return when a bucket is full, or None if the value is not that of a bucket."""
    return int(stored) if stored is not None and _TIME.fullmatch(stored) else None


def is_full(stored: bytes, now_ns: int) -> bool:
    """Return whether the value is that of a full bucket."""
    full_at = full_at_ns(stored)
    return full_at is not None and full_at <= now_ns


def spend(
    stored: bytes | None, now_ns: int, calls: Iterable[tuple[Price, float]]
) -> tuple[bytes | None, list[Verdict]]:
    """Judge calls in their order, each with its price and the seconds that it would wait.

    Return the bucket's new value, or None if all calls are refused, and the verdict of each call.
    """
    full_at = max(full_at_ns(stored) or 0, now_ns)
    value = None
    verdicts = []
    for price, wait_s in calls:
        # No booking reaches this far. A leader with a wrong clock has left the value.
        is_void = full_at > now_ns + price.period_ns + _WRONG_CLOCK_NS
        after = (now_ns if is_void else full_at) + price.cost_ns
        due_in_s = (after - price.period_ns - now_ns) / NS_PER_S
        is_booked = due_in_s <= 0 or due_in_s <= min(wait_s, BOOKED_S)
        if is_booked:
            full_at = after
            value = b"%019d" % full_at
        verdicts.append(Verdict(is_booked, due_in_s))
    return value, verdicts
