"""Points in time as people write them."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import datetime

import pytest

from coord.text.moments import local_time, parse_time_ms, rfc3339, short_time, understood

NOW_MS = 1_801_389_300_000


@pytest.mark.parametrize(
    ("text", "age_s"),
    [
        ("now", 0),
        ("10m ago", 600),
        ("10m", 600),
        (" 1h30m  AGO ", 5400),
        ("1.5 hours ago", 5400),
        ("2d 1s ago", 172_801),
        ("1 week ago", 604_800),
        ("2027-01-31T09:55:00Z", 0),
        ("2027-01-31t09:54:59.5z", 0.5),
        ("2027-01-31 11:54:00+02:00", 60),
        ("9:54Z", 60),
        ("09:54 UTC", 60),
        ("10:54 +0100", 60),
        ("yesterday 9:54 utc", 86_460),
        ("2027-01-31 9:54 GMT", 60),
        ("2027-01-31 (UTC) 09:54:00", 60),
        ("20270131T095400Z", 60),
        ("2 h 5 min ago", 7500),
        ("09:56:00Z", 86_340),
    ],
)
def test_a_time_is_read(text: str, age_s: float) -> None:
    assert NOW_MS - parse_time_ms(text, NOW_MS) == age_s * 1000


def test_a_time_without_a_zone_is_one_of_this_host() -> None:
    local = datetime.fromtimestamp(NOW_MS / 1000 - 60)
    assert {parse_time_ms(text, NOW_MS) for text in (str(local), str(local.time()))} == {NOW_MS - 60_000}


@pytest.mark.parametrize(
    "text", ["", "ago", "10", "20270131", "10 ago", "-5m", "5 moons ago", "1..2s", "25:00", "2027-13-01", "5m ago x"]
)
def test_anything_else_is_refused_with_examples(text: str) -> None:
    with pytest.raises(ValueError, match="10m ago"):
        parse_time_ms(text, NOW_MS)


def test_a_printed_time_is_read_again() -> None:
    assert rfc3339(NOW_MS + 999) == "2027-01-31T09:55:00Z"
    assert parse_time_ms(rfc3339(NOW_MS), 0) == NOW_MS


@pytest.mark.parametrize("text", ["0", "08:05 XYZ", "08:05+01:00 UTC", "99999999w"])
def test_an_unclear_zone_and_a_time_outside_the_calendar_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="expected a time such as"):
        parse_time_ms(text, NOW_MS)


@pytest.fixture
def _new_york() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "EST5EDT,M3.2.0,M11.1.0")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("_new_york")
def test_printed_times_mean_the_same_in_another_zone_and_when_clocks_go_back() -> None:
    assert parse_time_ms("04:55 EST", NOW_MS) == parse_time_ms(local_time(NOW_MS)[11:19], NOW_MS) == NOW_MS
    assert understood("to", NOW_MS - 90_000, NOW_MS) == "--to is 2027-01-31T04:53:30-05:00, 1m30s ago."
    assert understood("to", NOW_MS + 90_000, NOW_MS).endswith("in the future.")
    now_ms = parse_time_ms("2026-11-01T12:00Z", 0)
    for time_ms in range(now_ms - 200_000_000, now_ms, 1_000_000):
        assert {parse_time_ms(text, now_ms) for text in (local_time(time_ms), short_time(time_ms, now_ms))} == {time_ms}
