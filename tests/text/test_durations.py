"""Each format of a duration, at the borders between its units."""

import pytest

from coord.text.durations import age_text, duration_text, go_duration, rough_age, rough_duration, span


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0s"),
        (5e-9, "5ns"),
        (1.5e-6, "1.5µs"),
        (0.001734999, "1.734999ms"),
        (1, "1s"),
        (2.5, "2.5s"),
        (60, "1m0s"),
        (90.5, "1m30.5s"),
        (3661.25, "1h1m1.25s"),
    ],
)
def test_durations_are_formatted_as_in_go(seconds: float, text: str) -> None:
    assert go_duration(seconds) == text


@pytest.mark.parametrize(("ms", "text"), [(0, "0"), (1500, "1500ms"), (90000, "90s"), (60000, "1m"), (7200000, "2h")])
def test_a_setting_is_exact(ms: float, text: str) -> None:
    assert duration_text(ms) == text


@pytest.mark.parametrize(
    ("ms", "text"),
    [(-5000, "0s"), (59999, "59s"), (307000, "5m07s"), (3660000, "1h01m"), (86400000, "1d0h"), (90000000, "1d1h")],
)
def test_a_column_has_two_units(ms: float, text: str) -> None:
    assert age_text(ms) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "1 ms"),
        (0.9994, "999 ms"),
        (0.9996, "1.0 s"),
        (119, "119.0 s"),
        (120, "2 min"),
        (7199, "120 min"),
        (7200, "2.0 h"),
    ],
)
def test_a_sentence_has_fractions(seconds: float, text: str) -> None:
    assert span(seconds) == text


@pytest.mark.parametrize(("seconds", "text"), [(119, "119s"), (120, "2m"), (7199, "119m"), (7200, "2h")])
def test_the_time_until_an_event_is_rounded_down(seconds: float, text: str) -> None:
    assert rough_duration(seconds) == text


@pytest.mark.parametrize(("seconds", "text"), [(59, "0 min"), (7199, "119 min"), (7200, "2 h")])
def test_a_warning_has_no_seconds(seconds: float, text: str) -> None:
    assert rough_age(seconds) == text
