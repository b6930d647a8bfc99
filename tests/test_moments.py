"""Points in time as people write them."""

from __future__ import annotations

from datetime import datetime

import pytest

from coord.moments import parse_time_ms, rfc3339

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
