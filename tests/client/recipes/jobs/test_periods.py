"""Each time that cron fires has a period of its own, also when the clocks change."""

from __future__ import annotations

import time

import pytest

from coord.client.recipes.jobs import periods, zones

HALF_HOURS_OF_2026 = range(1_767_225_600, 1_798_761_600, 1800)


@pytest.fixture(autouse=True, params=["GMT0BST,M3.5.0/1,M10.5.0", "NST3:30NDT,M3.2.0,M11.1.0"])
def zone(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield
    time.tzset()


def schedule_of(every, cron):
    return periods.schedule_of(every, cron, zones.host_zone(HALF_HOURS_OF_2026[0]))


def start_of(period):
    return periods.start_of(period, zones.host_zone(HALF_HOURS_OF_2026[0]))


@pytest.mark.parametrize("hours", [1, 6, 24])
def test_daylight_saving_time_skips_no_run(hours):
    fired = [at for at in HALF_HOURS_OF_2026 if (local := time.localtime(at)).tm_min == local.tm_hour % hours == 0]
    schedule = schedule_of(hours * 3600, None)
    found = {schedule.period_at(at + late_s) for at in fired for late_s in (0, 59)}
    assert len(found) == len(fired)


def test_a_week_begins_on_monday():
    assert schedule_of("1w", None).period_at(HALF_HOURS_OF_2026[0]) == "2025-12-29"


def around_the_changes(step_s):
    """The times from a day before to a day after each change of the clocks."""
    days = HALF_HOURS_OF_2026[::48]
    changes = [at for at in days if time.localtime(at).tm_isdst != time.localtime(at + 86400).tm_isdst]
    assert len(changes) == 2
    return [range(at - 86400, at + 2 * 86400, step_s) for at in changes]


@pytest.mark.parametrize(
    ("every", "cron"),
    [("15m", None), ("2h", None), ("1d", None), (None, "*/30 * * * *"), (None, "30 1 * * *"), (None, "15 1,2 * * *")],
)
def test_a_period_lasts_until_the_next_start(every, cron):
    schedule = schedule_of(every, cron)
    for times in around_the_changes(1800):
        for at in times[46:70]:
            start = schedule.next_start(at + 0.5)
            assert schedule.period_at(at) == schedule.period_at(start - 0.5) < schedule.period_at(start), at


@pytest.mark.parametrize("hour", [1, 2])
def test_a_daily_line_fires_once_a_day_although_its_hour_is_skipped_or_repeated(hour):
    schedule = schedule_of(None, f"30 {hour} * * *")
    for times in around_the_changes(900):
        days = [time.localtime(start_of(one)).tm_yday for one in sorted(set(map(schedule.period_at, times)))]
        assert days == list(range(days[0], days[0] + 4))


def test_an_hourly_line_fires_in_the_repeated_hour():
    for times in around_the_changes(3600):
        assert len(set(map(schedule_of(None, "@hourly").period_at, times))) == len(times)


def test_an_uneven_line_has_a_period_for_each_firing():
    schedule = schedule_of(None, " 0  3 */2 * *")
    noon = start_of("2026-01-31T12:00")
    starts = [start_of(schedule.period_at(noon + days * 86400)) for days in range(4)]
    assert [time.localtime(one)[1:4] for one in starts] == [(1, 31, 3), (2, 1, 3), (2, 1, 3), (2, 3, 3)]
    assert [schedule.length_s(noon + days * 86400) for days in (-2, 0, 1, 5)] == [86400, 86400, 86400, 2 * 86400]


@pytest.mark.parametrize(
    ("days", "weekdays"),
    [("Sat-Sun", {5, 6}), ("5-0,tue", {1, 4, 5, 6}), ("sun-sun", {6}), ("0-0", {6}), ("0-01", {6, 0})],
)
def test_a_range_of_days_may_end_on_sunday(days, weekdays):
    schedule = schedule_of(None, f"0 3 * * {days}")
    assert {time.localtime(schedule.next_start(at)).tm_wday for at in HALF_HOURS_OF_2026[:400:48]} == weekdays


@pytest.mark.parametrize(("every", "cron"), [(None, None), ("1h", "@hourly")])
def test_a_schedule_is_a_length_or_an_expression(every, cron):
    with pytest.raises(ValueError, match="exactly one of every= and cron="):
        schedule_of(every, cron)


def test_only_lengths_that_divide_an_hour_or_a_day_match_cron():
    lengths = ["7s", "1m", "7m", "15m", "40m", "1h", "90m", "5h", "6h", "1d", "2d", "1w", "30d"]
    assert [one for one in lengths if not schedule_of(one, None).can_match_cron] == ["7m", "40m", "5h", "2d", "30d"]


@pytest.mark.parametrize("cron", ["", "@reboot", "61 * * * *", "0 0 30 2 *", "* * */20 * 1L", "1," * 999, 5, b"* *"])
def test_a_bad_expression_is_refused_with_an_example(cron):
    with pytest.raises(ValueError, match="such as '0 3"):
        schedule_of(None, cron)


@pytest.mark.parametrize(("every", "cron"), [("2h", None), ("1d", None), (None, "30 1,2 * * *"), (None, "@hourly")])
def test_a_stored_zone_gives_the_periods_that_its_host_has(every, cron):
    own = schedule_of(every, cron)
    elsewhere = periods.schedule_of(every, cron, zones.stored_zone("Lost/City", own.zone.rule, zones.zone_of("UTC")))
    for times in around_the_changes(1800):
        for at in times[46:70]:
            assert (elsewhere.period_at(at), elsewhere.next_start(at)) == (own.period_at(at), own.next_start(at))
