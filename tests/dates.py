"""Schedules for tests with the real clock. None of their periods ends during a test."""

import time

_DAY_S = 86400


def distant_month():
    """Return the month that is half a year from now."""
    return (time.gmtime().tm_mon + 5) % 12 + 1


def lasting_period():
    """Return a value for `every` whose period began over a day ago, and lasts over a day more, in any zone."""
    since_first_monday = int(time.time() // _DAY_S) - 4
    return next(f"{days}d" for days in range(366, 10, -1) if 3 <= since_first_monday % days < days - 3)
