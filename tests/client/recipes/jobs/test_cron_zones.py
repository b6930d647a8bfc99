"""Cron schedules agree with a model that walks minute by minute, at the changes of the clock in every time zone."""

from __future__ import annotations

import time
import zoneinfo
from bisect import bisect_right
from datetime import UTC, datetime
from itertools import pairwise

import pytest

from coord.client.recipes.jobs import periods, zones

MINUTE, HOUR, DAY = 60, 3600, 86400
FIXED = {
    "0 0 * * *": lambda t: (t.tm_hour, t.tm_min) == (0, 0),
    "30 2 * * *": lambda t: (t.tm_hour, t.tm_min) == (2, 30),
    "15,45 1-3 * * *": lambda t: t.tm_hour in (1, 2, 3) and t.tm_min in (15, 45),
    "0,50 0-23 * * *": lambda t: t.tm_min in (0, 50),
    "30 23 * * 6": lambda t: (t.tm_wday, t.tm_hour, t.tm_min) == (5, 23, 30),
}
"""Lines with a fixed time, and the local times that they match."""
WILD = {
    "* * * * *": lambda t: True,
    "0 * * * *": lambda t: t.tm_min == 0,
    "45 * * * *": lambda t: t.tm_min == 45,
    "0 */2 * * *": lambda t: t.tm_min == 0 and t.tm_hour % 2 == 0,
    "10 */3 * * *": lambda t: t.tm_min == 10 and t.tm_hour % 3 == 0,
    "*/20 2 * * *": lambda t: t.tm_min % 20 == 0 and t.tm_hour == 2,
    "*/20 0,3,23 * * *": lambda t: t.tm_min % 20 == 0 and t.tm_hour in (0, 3, 23),
    "*/30 * * * 6": lambda t: t.tm_min % 30 == 0 and t.tm_wday == 5,
    "*/30 * * * 0": lambda t: t.tm_min % 30 == 0 and t.tm_wday == 6,
    "0 30 2 * * *": lambda t: (t.tm_hour, t.tm_min) == (2, 30),
}


def offset_at(info, at):
    return int(datetime.fromtimestamp(at, info).utcoffset().total_seconds())


def changes_of(info, first_year, last_year):
    """Return each change of the clock in these years: its Unix time, and the offsets before and after."""
    start, end = (int(datetime(year, 1, 1, tzinfo=UTC).timestamp()) for year in (first_year, last_year + 1))
    found = []
    for (day, before), (_, after) in pairwise((at, offset_at(info, at)) for at in range(start, end + 1, DAY)):
        if before != after:
            at = next(at for at in range(day, day + DAY + 1, MINUTE) if offset_at(info, at) == after)
            found.append((at, before, after))
    return found


def model(info, change):
    """Walk through the days around `change` as Debian's cron does, and yield each expression with its firings."""
    minutes = range(change - 10 * DAY, change + 10 * DAY, MINUTE)
    shown, first_reached = [], []
    latest = minutes[0] + offset_at(info, minutes[0]) - MINUTE
    for at in minutes:
        local = at + offset_at(info, at)
        shown.append((at, time.gmtime(local)))
        while latest < local:
            latest += MINUTE
            first_reached.append((at, time.gmtime(latest)))
    for lines, walk in ((FIXED, first_reached), (WILD, shown)):
        for expression, matches in lines.items():
            yield expression, sorted({at for at, local in walk if matches(local)})


def moments_around(change):
    near = range(change - 2 * HOUR, change + 2 * HOUR + 1, 15 * MINUTE)
    return [*near, *(at - 0.5 for at in near), *range(change - 2 * DAY, change + 2 * DAY, 5 * HOUR)]


def check(zone, info, change):
    for expression, firings in model(info, change):
        schedule = periods.schedule_of(None, expression, zone)
        for at in moments_around(change):
            place = bisect_right(firings, at)
            found = periods.firing_at(schedule, at), schedule.next_start(at)
            assert found == (firings[place - 1], firings[place]), (zone.name, expression, at)


def distinct_changes():
    """Return a zone's name for each distinct change of the clock, and for each offset of the zones without changes."""
    found = {}
    for name in sorted(zoneinfo.available_timezones() - {"localtime", "GMT+0", "GMT-0"}):
        info = zoneinfo.ZoneInfo(name)
        steady = (1_800_000_000, *[offset_at(info, 1_800_000_000)] * 2)
        for change in changes_of(info, 2026, 2028) or [steady]:
            found.setdefault(change, name)
    return found


@pytest.mark.slow
@pytest.mark.limit(60)
@pytest.mark.parametrize(
    "name",
    [
        "Pacific/Chatham",  # changes at a quarter to the hour
        "America/Nuuk",  # skips the last hour of a day
        "Australia/Lord_Howe",  # changes by half an hour
    ],
)
def test_unusual_changes_of_the_clock(name):
    info = zoneinfo.ZoneInfo(name)
    spring, autumn = changes_of(info, 2027, 2027)
    check(zones.zone_of(name), info, spring[0])
    check(zones.zone_of(name), info, autumn[0])


@pytest.mark.slow
@pytest.mark.limit(60)
def test_the_zone_of_the_host_follows_the_same_model():
    info = zoneinfo.ZoneInfo("Australia/Lord_Howe")
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", info.key)
            time.tzset()
            for change, *_ in changes_of(info, 2027, 2027):
                check(zones.host_zone(change), info, change)
    finally:
        time.tzset()


@pytest.mark.slow
@pytest.mark.nightly
def test_every_zone_of_the_tz_database():
    changes = distinct_changes()
    assert len(changes) > 100
    for (change, *_), name in changes.items():
        check(zones.zone_of(name), zoneinfo.ZoneInfo(name), change)


def test_a_line_that_matches_only_skipped_times_is_refused():
    with pytest.raises(ValueError, match="it never fires"):
        periods.schedule_of(None, "*/30 2 * 3 0#2", zones.zone_of("EST5EDT,M3.2.0,M11.1.0"))
