"""No run of a job begins later than `start_within` after its firing, and a missed period shows."""

from __future__ import annotations

import math
from contextlib import suppress
from datetime import timedelta
from types import SimpleNamespace

import pytest
import trio

from coord.client.recipes.jobs import caller
from coord.client.recipes.runner import run
from coord.client.work_keys.job_status import status_of
from coord.errors import LockLost, PermissionDenied, RunFailed
from tests.simulation.recipes.test_job_schedules import FOUR, THREE, utc_host, with_a_job  # noqa: F401
from tests.simulation.recipes.test_jobs import fail

MISSED = "failed missed its start deadline"


async def call(job, when, schedule=THREE, **options):
    return await job.call(when, schedule, start_within="30m", **options)


async def outcomes(job):
    return [f"{one.status} {one.error}".strip() for one in await job.client.runs("job")]


async def is_failing(job):
    return (await run(job.client._driver, status_of("job"))).is_failing


def set_host_clock(job, ahead_s):
    job.dates.monkeypatch.setattr("coord.client.recipes.session.time", SimpleNamespace(time=job.dates.clock(ahead_s)))


@pytest.mark.parametrize("given", [90, 90.0, "1m30s", timedelta(seconds=90)])
def test_the_deadline_is_a_number_a_text_or_a_timedelta(given):
    assert caller.job_of("j", 60, None, False, lambda: 6000, start_within=given).start_within_s == 90


@pytest.mark.parametrize("given", [0, -1, True, math.nan, math.inf, "", "30", "soon", "367d", timedelta()])
def test_a_bad_deadline_is_refused(given):
    assert caller.job_of("j", 60, None, False, lambda: 6000, start_within="366d")
    with pytest.raises(ValueError, match="must be longer than 0s"):
        caller.job_of("j", 60, None, False, lambda: 6000, start_within=given)


@with_a_job
async def test_an_id_takes_no_deadline_and_a_supervisor_refuses_a_bad_one_at_once(job):
    with pytest.raises(ValueError, match="cannot be used with an id"):
        await job.session.once("job", job.work, id="v1", start_within=60)
    with pytest.raises(ValueError, match="start_within"):
        job.client.supervisor().job("job", job.work, cron=THREE, start_within=0)


@with_a_job
async def test_the_first_period_of_a_new_job_is_not_missed_but_the_second_is(job):
    assert [await call(job, when) for when in ("1 12:00", "1 13:00")] == ["", ""]
    assert await outcomes(job) == []
    assert [await job.is_overdue(when) for when in ("2 3:29", "2 3:31")] == [False, True]
    assert await call(job, "2 12:00") == ""
    assert (await outcomes(job), await job.is_overdue("2 12:00"), job.ran) == ([MISSED], True, [])


@with_a_job
async def test_a_missed_period_is_listed_once_and_alerts_until_the_next_success(job):
    assert await call(job, "1 3:29") is True
    assert [await call(job, when) for when in ("2 3:30", "2 3:40")] == ["", ""]
    assert (await is_failing(job), await job.is_overdue("2 3:40")) == (True, True)
    assert await call(job, "3 3:00") is True
    assert (await is_failing(job), await job.is_overdue("3 3:40")) == (False, False)
    assert await outcomes(job) == ["succeeded", MISSED, "succeeded"]


@with_a_job
async def test_a_period_of_every_counts_from_its_start_and_is_overdue_at_the_deadline(job):
    assert await call(job, "1 3:29", "1h") is True
    assert [await job.is_overdue(when) for when in ("1 4:29", "1 4:31")] == [False, True]
    assert await call(job, "1 4:31", "1h") == ""


@with_a_job
async def test_a_caller_without_the_deadline_makes_up_for_a_missed_period_even_at_most_once(job):
    await call(job, "1 3:00", at_most_once=True)
    assert await call(job, "2 12:00", at_most_once=True) == ""
    assert await job.call("2 12:00", THREE, at_most_once=True) is True


@with_a_job
async def test_a_failed_run_is_retried_only_until_the_deadline(job):
    for when in ("1 3:00", "1 3:29"):
        with pytest.raises(KeyError):
            await call(job, when, work=fail)
    with pytest.raises(RunFailed):
        await call(job, "1 3:29", at_most_once=True)
    assert [await call(job, "1 3:31", at_most_once=one) for one in (False, True)] == ["", ""]
    assert await outcomes(job) == ["failed KeyError"] * 2


@with_a_job
async def test_a_run_goes_on_past_the_deadline_and_a_late_caller_does_not_wait_for_it(job):
    async def slow(_):
        async with job.client.session() as other:
            job.set_date("1 4:00")
            assert not await other.once("job", job.work, cron=THREE, start_within="30m", wait=5)

    assert await call(job, "1 3:00", work=slow) is True
    assert await outcomes(job) == ["succeeded"]


@with_a_job
async def test_a_waiter_takes_over_from_a_lost_run_only_until_the_deadline(job):
    async def wait():
        async with job.client.session() as other:
            assert not await other.once("job", job.work, cron=THREE, start_within="30m")

    async def hang(held):
        nursery.start_soon(wait)
        await trio.sleep(5)
        job.set_date("1 3:31")
        await job.client.delete(held.key)

    async with trio.open_nursery() as nursery:
        with suppress(LockLost):
            await call(job, "1 3:00", work=hang)
    assert await outcomes(job) == ["lost"]


@pytest.mark.slow
@with_a_job
async def test_a_start_that_is_recorded_too_late_runs_nothing_and_uses_up_no_period(job):
    begin = caller.Caller._begin

    def slowly(self, *arguments):
        yield caller.Pause(70)
        yield from begin(self, *arguments)

    job.dates.monkeypatch.setattr(caller.Caller, "_begin", slowly)
    assert await call(job, "1 3:29") == ""
    assert await call(job, "2 3:29", at_most_once=True) == ""
    assert (await outcomes(job), job.ran) == (["failed not started"] * 2, [])
    assert await job.call("2 12:00", THREE, at_most_once=True) is True


@with_a_job
async def test_the_clock_of_the_leader_decides(job):
    set_host_clock(job, -20 * 60)
    assert await call(job, "1 3:40") == ""
    set_host_clock(job, 20 * 60)
    assert await call(job, "2 3:20") is True


@with_a_job
async def test_a_clock_that_is_days_behind_records_no_miss(job):
    await call(job, "1 3:00")
    await call(job, "5 3:00")
    set_host_clock(job, -2 * 86_400)
    assert await call(job, "5 3:10") == ""
    assert await outcomes(job) == ["succeeded"] * 2


@with_a_job
async def test_a_user_who_may_not_read_the_clock_of_the_leader_uses_its_own(job):
    def refuse(_):
        raise PermissionDenied("permission denied")

    job.dates.monkeypatch.setattr(caller, "locks", SimpleNamespace(locks=refuse))
    assert [await call(job, when) for when in ("1 3:31", "2 3:29")] == ["", True]


@with_a_job
async def test_a_changed_schedule_misses_nothing_before_its_first_firing(job):
    await call(job, "1 3:00")
    await call(job, "1 12:00", FOUR)
    assert (await outcomes(job), await job.is_overdue("2 3:59")) == (["succeeded"], False)
    assert await call(job, "2 4:00", FOUR) is True


@with_a_job
async def test_a_supervisor_skips_late_periods_and_runs_the_next(job):
    await job.supervise(["1 12:00", "2 3:00", "3 12:00", "4 3:10"], THREE, start_within="30m")
    assert job.ran == ["02 03:00", "04 03:00"]
    assert await outcomes(job) == ["succeeded", MISSED, "succeeded"]


@with_a_job
async def test_a_supervisor_stops_retrying_at_the_deadline(job):
    job.work = fail
    await job.supervise(["1 3:00", "1 3:31", "1 3:50", "1 12:00"], THREE, start_within="30m")
    runs = await job.client.runs("job")
    assert runs
    assert all(one.began_ms % 3_600_000 < 1_800_000 and one.error == "KeyError" for one in runs)
