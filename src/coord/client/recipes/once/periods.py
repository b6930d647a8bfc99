"""Names the period that a time falls into."""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import timedelta
from typing import Final

from coord.durations import duration_ns

_HOUR_S: Final = 3600
_DAY_S: Final = 24 * _HOUR_S
_FIRST_MONDAY_S: Final = 4 * _DAY_S


def period_s(every: float | str | timedelta) -> int:
    """Return the length of a period. Raises `ValueError`."""
    seconds = every.total_seconds() if isinstance(every, timedelta) else every
    if isinstance(seconds, str):
        with suppress(ValueError):
            seconds = duration_ns(seconds) / 10**9
    if isinstance(seconds, str | bool) or not 1 <= seconds <= 366 * _DAY_S or seconds % 1:
        raise ValueError(f"a period is whole seconds from 1s to 366d, such as 15m, 1h or 1d, not {every!r:.40}")
    return int(seconds)


def period_at(unix_s: float, every_s: int) -> str:
    """Return the start of the period, as text.

    Periods above an hour follow local time, as cron does. In UTC, two daily runs that are 23 hours apart could fall
    into one day. Shorter ones follow UTC, because cron also fires in the hour that local time repeats.
    """
    is_local = every_s > _HOUR_S
    seconds = int(unix_s) + (time.localtime(unix_s).tm_gmtoff if is_local else 0)
    start = time.gmtime(seconds - (seconds - _FIRST_MONDAY_S) % every_s)
    return time.strftime("%Y-%m-%dT%H:%M:%S" if every_s % _DAY_S else "%Y-%m-%d", start) + ("" if is_local else "Z")
