"""Callers of one job with different schedules and time zones (S50)."""

from __future__ import annotations

import json
import os
import re
import time
from contextlib import suppress
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
import trio

from coord.client.recipes.jobs import caller
from coord.client.recipes.runner import run
from coord.client.work_keys.job_status import status_of
from coord.errors import RunFailed
from simulators.nodes.scenarios.safety import play
from tests.simulation.recipes.test_jobs import Dates, fail

BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"
ATHENS = "XXX-2"
THREE = "0 3 * * *"
FOUR = "0 4 * * *"
NINE = "0 9 * * *"
SEVENTEEN = "0 17 * * *"


@pytest.fixture(autouse=True)
def utc_host(monkeypatch):
    monkeypatch.setenv("TZ", "UTC0")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def unix_s(when):
    """`when` is a day of March 2027 and a time in UTC. Daylight saving time begins on the 28th."""
    return datetime.strptime(f"2027-03-{when}", "%Y-%m-%d %H:%M").replace(tzinfo=UTC).timestamp()


class Job:
    """Calls a job at chosen times."""

    def __init__(self, client, session, dates, caplog):
        self.client = client
        self.session = session
        self.dates = dates
        self.caplog = caplog
        self.ran = []
        clock = SimpleNamespace(time=dates.clock(0))
        for module in ("session", "supervisor.routines"):
            dates.monkeypatch.setattr(f"coord.client.recipes.{module}.time", clock)

    def set_date(self, when):
        self.dates.passed_s = unix_s(when) + 1 - trio.current_time()

    async def work(self, run):
        self.ran.append(run.id.removeprefix("2027-").removeprefix("03-").replace("T", " ").removesuffix(":00Z"))

    async def call(self, when, schedule, host="UTC0", work=None, **options):
        """Return True for a run, and else what the caller has said."""
        self.set_date(when)
        os.environ["TZ"] = host
        time.tzset()
        self.caplog.clear()
        options["cron" if " " in schedule else "every"] = schedule
        return await self.session.once("job", work or self.work, **options) or " ".join(self.caplog.messages)

    async def call_as_0_5(self, when, cron):
        """Run the job, and leave only what 0.5 stores."""
        await self.client.delete("job/once/schedule", prefix=True)
        assert await self.call(when, cron) is True
        await self.client.delete("job/once/schedules")
        for mark in (await self.client.range_response("job/once/period/", prefix=True)).kvs:
            await self.client.put(mark.key, re.sub(rb',"schedule":"[^"]*"', b"", mark.value))

    async def supervise(self, moments, *crons, **options):
        """Start a supervisor for each schedule at the first moment, and let the date jump to the others."""
        self.set_date(moments[0])
        supervisors = [self.client.supervisor() for _ in crons]
        async with trio.open_nursery() as nursery:
            for supervisor, cron in zip(supervisors, crons, strict=True):
                supervisor.job("job", self.work, cron=cron, **options)
                nursery.start_soon(supervisor.run)
                await trio.sleep(1)
            for when in moments[1:]:
                self.set_date(when)
                await trio.sleep(11)
            for supervisor in supervisors:
                supervisor.stop()

    async def is_overdue(self, when):
        return (await run(self.client._driver, status_of("job"))).is_overdue(unix_s(when) * 1000)


def with_a_job(scenario):
    def test(monkeypatch, caplog):
        async def main(cluster):
            async with cluster.client() as client, client.session() as session:
                await scenario(Job(client, session, Dates(monkeypatch, cluster, None, 0), caplog))

        play(main, size=1)

    return test


@with_a_job
async def test_callers_follow_the_zone_of_the_first_one_through_a_change_of_the_clocks(job):
    for day, hour in ((26, 2), (27, 2), (28, 1)):
        assert await job.call(f"{day} {hour}:00", THREE, BERLIN, at_most_once=True) is True
        assert f"does not match any scheduled time of '{THREE}' in {BERLIN}" in await job.call(
            f"{day} 3:00", THREE, at_most_once=True
        )
    await job.call("29 3:00", THREE)
    assert job.ran == ["26 02:00", "27 02:00", "28 01:00", "29 01:00"]


@pytest.mark.slow
@with_a_job
async def test_a_zone_that_nobody_has_named_gets_a_warning_on_a_host_with_other_offsets(job):
    warning = f"uses the time zone UTC of the host that first ran it, but this host is in {ATHENS}"
    await job.call("1 3:00", THREE)
    assert await job.call("1 3:00", THREE, "XXX0") == ""
    assert warning in await job.call("1 3:00", THREE, ATHENS)
    job.caplog.clear()
    await job.supervise(["1 12:00", "2 3:00", "3 3:00"], THREE)
    assert job.caplog.text.count(warning) == 1
    # The caller that names the zone finds its period done, and another one runs the next.
    assert await job.call("3 3:00", THREE, timezone="UTC") == ""
    assert await job.call("4 3:00", THREE) is True
    job.caplog.clear()
    await job.call("4 3:00", THREE, ATHENS)
    await job.supervise(["4 12:00", "5 4:00"], FOUR)
    assert "uses the time zone" not in job.caplog.text


@with_a_job
async def test_a_host_that_differs_only_in_summer_warns_of_the_zone_in_winter(job):
    await job.call("1 2:00", THREE, "XXX-1")
    assert "uses the time zone XXX-1" in await job.call("1 2:00", THREE, BERLIN)


@with_a_job
async def test_a_day_is_that_of_the_given_zone(job):
    await job.call("1 12:00", "1d", "XXX9", timezone=ATHENS)
    for when in ("1 21:59", "1 22:00", "2 12:00"):
        await job.call(when, "1d")
    await job.call("2 12:00", "1d", timezone="UTC")
    await job.call("2 23:00", "1d", timezone="XXX-14")
    await job.call("3 1:00", "1d", timezone="UTC")
    assert job.ran == ["01", "02", "03"]


@with_a_job
async def test_the_first_callers_of_two_zones_come_at_once(job):
    async with job.client.session() as first, job.client.session() as second, trio.open_nursery() as nursery:
        job.set_date("1 12:00")
        async with job.session.lock("job/once/lock"):
            nursery.start_soon(lambda: first.once("job", job.work, cron=THREE, timezone=ATHENS))
            await trio.sleep(1)
            nursery.start_soon(lambda: second.once("job", job.work, cron=THREE))
            await trio.sleep(1)
    assert job.ran == ["01 01:00"]


@with_a_job
async def test_two_given_zones_run_each_local_time_once(job):
    for day in (1, 2):
        for hour, zone in ((7, ATHENS), (9, "UTC"), (9, ATHENS), (11, "UTC")):
            await job.call(f"{day} {hour}:00", "0 9,11 * * *", timezone=zone)
    for hour in (9, 11):
        await job.call(f"3 {hour}:00", "0 9,11 * * *", timezone="UTC")
    assert job.ran == ["01 07:00", "01 09:00", "02 07:00", "02 09:00", "03 09:00", "03 11:00"]


@with_a_job
async def test_an_hourly_job_goes_on_in_another_zone(job):
    for when, zone in (("1 1:00", ATHENS), ("1 2:00", "UTC"), ("1 2:30", "XXX-5:30"), ("1 3:30", "XXX-5:30")):
        await job.call(when, "0 * * * *", timezone=zone)
    assert job.ran == ["01 01:00", "01 02:00", "01 03:30"]


@with_a_job
async def test_a_changed_schedule_begins_at_its_next_firing(job):
    await job.call("1 3:00", THREE)
    assert "has already run instead for 2027-03-01T03:00:00Z" in await job.call("1 12:00", "0 5 * * *")
    assert [await job.is_overdue(when) for when in ("2 5:59", "2 6:01")] == [False, True]
    await job.call("2 5:05", "0 5 * * *")
    assert "first run under the new one is for 2027-03-02T13:00:00Z" in await job.call("2 12:01", "1h")
    await job.call("2 13:30", "1h")
    assert "run instead for" in await job.call("2 13:40", "1d")
    await job.call("3 9:00", "1d")
    assert job.ran == ["01 03:00", "02 05:00", "02 13:00", "03"]


@with_a_job
async def test_a_firing_just_after_the_change_runs_and_may_be_retried(job):
    await job.call("1 3:00", THREE)
    assert await job.call("1 3:30", FOUR) is not True
    with pytest.raises(KeyError):
        await job.call("1 4:00", FOUR, work=fail)
    await job.call("1 4:10", FOUR)
    assert job.ran == ["01 03:00", "01 04:00"]


@with_a_job
async def test_the_first_call_that_cron_makes_for_a_new_line_runs(job):
    for when, cron in (("1 3:00", THREE), ("2 4:00", FOUR), ("3 3:00", THREE), ("3 9:00", "0 * * * *")):
        assert await job.call(when, cron) is True
    assert await job.call("3 9:00", "*/5 * * * *") is not True


@with_a_job
async def test_a_move_to_an_hour_that_has_just_passed_loses_no_day(job):
    await job.call("1 4:00", FOUR)
    await job.call("2 3:30", THREE)
    assert "run instead for" in await job.call("2 4:00", FOUR)
    assert job.ran == ["01 04:00", "02 03:00"]


@with_a_job
async def test_a_firing_before_the_last_run_is_over(job):
    await job.call("2 3:20", FOUR)
    assert "first run under the new one is for" in await job.call("2 3:30", THREE)


@with_a_job
async def test_old_and_new_crontabs_run_once_a_day_through_a_deploy_and_its_rollback(job):
    await job.call("1 3:00", THREE)
    for day in (1, 2, 3):
        for hour, cron in ((3, THREE), (4, FOUR)):
            await job.call(f"{day} {hour}:00", cron, at_most_once=True)
    await job.call("4 4:00", FOUR)
    await job.call("5 3:00", THREE)
    assert job.ran == ["01 03:00", "02 03:00", "03 03:00", "04 04:00", "05 03:00"]


@pytest.mark.slow
@with_a_job
async def test_supervisors_that_are_half_a_period_apart_run_once_in_each(job):
    moments = [f"1 {hour}:{minute}" for hour in (2, 3, 4) for minute in ("00", "30")]
    await job.supervise(["1 1:45", *moments], "0 * * * *", "30 * * * *")
    assert job.ran == ["01 01:00", "01 02:30", "01 03:00", "01 04:00"]


@with_a_job
async def test_two_lines_of_a_crontab_both_run_from_three_hours_apart(job):
    for day in (1, 2, 3):
        for hour in (9, 12, 14, 17):
            await job.call(f"{day} {hour}:00", f"0 {hour} * * *", at_most_once=True)
    assert job.ran == [f"0{day} {hour}:00" for day in (1, 2, 3) for hour in ("09", 12, 17)]


@with_a_job
async def test_two_lines_whose_calls_come_late_both_run_and_may_be_retried(job):
    for day in (1, 2):
        await job.call(f"{day} 9:05", NINE)
        await job.call(f"{day} 17:05", SEVENTEEN)
    with pytest.raises(KeyError):
        await job.call("3 9:05", NINE, work=fail)
    await job.call("3 17:05", SEVENTEEN)
    await job.call("3 18:00", NINE)
    assert job.ran == ["01 09:00", "02 09:00", "02 17:00", "03 17:00", "03 09:00"]


@with_a_job
async def test_a_job_runs_by_the_day_and_by_the_minute(job):
    for day in (1, 2, 4):
        for minute, every in (("00", "1m"), ("00", "1d"), ("01", "1m")):
            await job.call(f"{day} 3:{minute}", every)
    assert job.ran == ["01 03:00", "01 03:01", "02 03:00", "02", "02 03:01", "04 03:00", "04", "04 03:01"]


@with_a_job
async def test_close_lines_that_an_older_release_has_both_run_go_on(job):
    await job.call_as_0_5("1 3:00", THREE)
    await job.call_as_0_5("1 4:00", FOUR)
    for day in (2, 3):
        for hour in (3, 4, 5):
            await job.call(f"{day} {hour}:05", f"0 {hour} * * *")
    assert job.ran == [f"0{day} 0{hour}:00" for day in (1, 2, 3) for hour in (3, 4)]


@with_a_job
async def test_a_mark_of_an_older_release_for_another_schedule_hides_no_change(job):
    await job.call_as_0_5("1 3:00", "0 3,15 * * *")
    await job.call_as_0_5("1 15:00", "0 3,15 * * *")
    assert "run instead for" in await job.call("1 16:00", "0 3,16 * * *")


@with_a_job
async def test_a_rollback_before_the_first_firing_of_a_crontab_loses_no_run(job):
    for when, cron in (("1 3:00", THREE), ("1 12:00", FOUR), ("2 3:00", THREE)):
        await job.call(when, cron)
    assert job.ran == ["01 03:00", "02 03:00"]


@pytest.mark.slow
@with_a_job
async def test_a_rollback_between_two_distant_hours_loses_no_day_and_repeats_none(job):
    await job.supervise(["1 9:30"], NINE)
    await job.supervise(["1 18:00", "2 17:00"], SEVENTEEN)
    await job.supervise(["2 18:00"], NINE)
    await job.supervise(["3 17:00"], SEVENTEEN)
    await job.supervise(["4 12:00", "5 9:00"], NINE)
    await job.supervise(["5 18:00"], SEVENTEEN)
    assert job.ran == ["01 09:00", "02 17:00", "03 17:00", "04 09:00", "05 09:00"]


@with_a_job
async def test_a_move_to_a_distant_hour_that_has_passed_begins_at_its_next_firing(job):
    await job.supervise(["1 17:30"], SEVENTEEN)
    await job.supervise(["2 12:00", "3 9:00"], NINE)
    assert job.ran == ["01 17:00", "03 09:00"]


@with_a_job
async def test_two_schedules_whose_firings_are_far_apart_both_run(job):
    for day in range(4, 10):
        assert await job.call(f"{day} 3:00", "0 3 * * 6,0" if day in (6, 7) else "0 3 * * 1-5") is True


@with_a_job
async def test_a_failed_run_is_repeated_by_the_new_schedule_unless_it_runs_at_most_once(job):
    with suppress(KeyError):
        await job.call("1 4:00", FOUR, work=fail)
    with pytest.raises(RunFailed, match="was started for 2027-03-01T04:00:00Z"):
        await job.call("1 5:00", THREE, at_most_once=True)
    assert await job.call("1 5:00", THREE) is True
    assert "run instead for" in await job.call("1 5:10", FOUR)


@with_a_job
async def test_a_rollback_to_a_long_period_repeats_nothing(job):
    job.dates.monkeypatch.setattr(caller, "PERIODS_KEPT", 3)
    await job.call("1 3:00", THREE)
    for hour in range(3, 9):
        await job.call(f"2 {hour}:00", "0 * * * *")
    assert "may already have run" in await job.call("2 8:30", THREE)
    assert await job.call("3 3:00", THREE) is True


@with_a_job
async def test_a_rollback_waits_for_the_next_firing_if_the_job_has_run_since_the_last(job):
    await job.call("1 3:00", THREE)
    await job.call("2 8:00", "0 * * * *")
    await job.supervise(["2 8:30"], THREE)
    assert job.ran == ["01 03:00", "02 08:00"]


@with_a_job
async def test_a_last_run_with_a_wrong_date_stops_no_changed_schedule(job):
    await job.call("20 3:00", THREE)
    assert [await job.call(f"1 {hour}:30", "1h") is True for hour in (7, 8)] == [False, True]


@with_a_job
async def test_the_last_runs_of_the_old_schedule_make_no_job_overdue(job):
    await job.call("1 3:00", "0 * * * *")
    await job.call("1 3:30", THREE)
    await job.call("1 4:00", "0 * * * *")
    assert not await job.is_overdue("2 3:59")
    await job.call("2 5:00", "0 * * * *")
    assert await job.is_overdue("2 7:01")


@with_a_job
async def test_an_old_caller_without_a_zone_keeps_that_of_its_schedule(job):
    await job.call("1 3:00", THREE)
    await job.call("1 3:10", "0 7 * * *", timezone=ATHENS)
    await job.call("1 5:00", "0 7 * * *")
    await job.call("2 3:00", THREE)
    assert job.ran == ["01 03:00", "01 05:00", "02 03:00"]


@pytest.mark.slow
@with_a_job
async def test_a_job_keeps_few_schedules_and_always_that_of_its_last_run(job):
    for hour in range(3, 14):
        await job.call("1 14:30", f"0 {hour} * * *")
    stored = json.loads((await job.client.get("job/once/schedules")).value)
    assert [one["schedule"].split()[2] for one in stored] == ["13", "12", "11", "10", "9", "8", "7", "3"]
    assert job.ran == ["01 03:00"]


@with_a_job
async def test_damaged_schedules_are_not_guessed(job):
    await job.call("1 3:00", THREE)
    (good,) = json.loads((await job.client.get("job/once/schedules")).value)
    for wrong in ({"zone": "?", "zone_rule": "?"}, {"schedule": 1}, {"since_s": -1}, {"next_s": 1e30}):
        await job.client.put("job/once/schedules", json.dumps([good | wrong]).encode())
        with pytest.raises(ValueError, match=r"not contain the job's schedules .*: if another program owns the key"):
            await job.call("2 3:00", THREE)


@with_a_job
async def test_only_a_call_that_fits_no_firing_says_so_and_only_once(job):
    await job.call("1 3:00", THREE)
    assert await job.call("1 3:00", THREE) == ""
    assert "does not match any scheduled time" in await job.call("1 3:01", THREE)
    assert await job.call("1 3:02", THREE) == ""
    await job.call("2 3:30", THREE)
    assert await job.call("2 3:30", THREE) == ""


@with_a_job
async def test_six_fields_get_a_warning(job):
    for _ in range(2):
        await job.call("1 3:00", "0 3 * * * *")
        assert job.caplog.text.count("six fields") == len(job.ran)
        job.ran.clear()


@with_a_job
async def test_a_supervisor_wakes_by_the_jobs_zone(job):
    await job.call("1 1:00", THREE, ATHENS)
    await job.call("1 1:00", THREE)
    await job.supervise(["1 12:00", "2 1:00"], THREE)
    assert job.ran == ["01 01:00", "02 01:00"]
    assert all("uses the time zone" in message for message in job.caplog.messages)
    await job.supervise(["2 12:00", "3 2:00"], THREE, timezone=BERLIN)
    assert job.ran[2:] == ["03 02:00"]


@with_a_job
async def test_old_supervisors_leave_the_first_firing_to_the_new_ones(job):
    await job.supervise(["1 12:00", "2 3:00", "2 4:00", "2 4:01"], THREE, FOUR, at_most_once=True)
    assert job.ran == ["01 03:00", "02 04:00"]


@pytest.mark.slow
@with_a_job
async def test_after_a_rollback_a_supervisor_runs_the_firing_that_it_had_left(job):
    await job.supervise(["1 12:00"], THREE, FOUR)
    await job.supervise(["2 3:00", "2 4:00"], THREE)
    assert job.ran == ["01 03:00"]
    await job.supervise(["2 4:00", "2 4:01", "3 3:00"], THREE)
    assert job.ran == ["01 03:00", "02 03:00", "03 03:00"]


@with_a_job
async def test_a_supervisor_that_starts_is_no_firing(job):
    await job.call("1 3:00", THREE)
    await job.supervise(["1 12:00", "1 13:00"], "0 * * * *")
    assert job.ran == ["01 03:00", "01 13:00"]
