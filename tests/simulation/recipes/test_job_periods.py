"""What a job forgets, how long its callers wait, and when it is due (S50)."""

from __future__ import annotations

from contextlib import suppress
from types import SimpleNamespace

import pytest
import trio

from coord.client.recipes.jobs import caller, marks
from coord.client.recipes.jobs.clocks import skew_of
from coord.client.work_keys import records
from coord.errors import LockTimeout, RunFailed
from simulators.nodes.scenarios.safety import play
from tests.simulation.recipes.test_jobs import Dates, fail, keys, on_a_node, succeed

YEAR_S = 365 * 86400


def with_dates(scenario):
    """Make a test of a scenario on one node, whose job remembers three periods."""

    def test(monkeypatch):
        async def main(cluster):
            async with cluster.client() as client, client.session() as session:
                await scenario(client, session, Dates(monkeypatch, cluster, None, 0))

        monkeypatch.setattr(caller, "PERIODS_KEPT", 3)
        monkeypatch.setattr(caller, "EARLY_PERIODS_KEPT", 4)
        play(main, size=1)

    return test


async def run_periods(dates, session, count, ahead_s=0):
    for _ in range(count):
        dates.passed_s += 60
        assert await dates.once(session, ahead_s)


async def come_late(dates, session, late_s, every=60):
    """Call for an earlier period with a right clock, as a caller does that has waited so long."""
    offsets = iter([-late_s])
    clock = SimpleNamespace(time=lambda: dates.clock(next(offsets, 0))())
    dates.monkeypatch.setattr("coord.client.recipes.session.time", clock)
    return await session.once("job", fail, every=every)


@pytest.mark.slow
@with_dates
async def test_a_late_caller_is_refused_once_its_period_is_forgotten(client, session, dates):
    await run_periods(dates, session, 14)
    assert len(await keys(client, "job/once/period/")) == 3
    assert not await come_late(dates, session, 2 * 60)
    for late in range(3, 16):
        with pytest.raises(
            RunFailed, match=r"periods this old have been pruned.* acceptable .* run a second time, delete"
        ):
            await come_late(dates, session, late * 60)
    # The bound is stored, and does not follow from the number of marks.
    await client.delete("job/once/period/", prefix=True)
    with pytest.raises(RunFailed):
        await come_late(dates, session, 3 * 60)
    assert await dates.once(session, 0)


@with_dates
async def test_a_period_that_an_older_release_has_forgotten_is_refused(client, session, dates):
    await run_periods(dates, session, 5)
    await strip_to_what_0_4_stores(client)
    with pytest.raises(RunFailed):
        await come_late(dates, session, 4 * 60)


async def forget_the_schedules(client):
    await client.delete("job/once/schedule", prefix=True)


async def strip_to_what_0_4_stores(client):
    await forget_the_schedules(client)
    await client.delete("job/once/forgotten/periods")
    for mark in (await client.range_response("job/once/period/", prefix=True)).kvs:
        await client.put(mark.key, marks.encode_runs(records.decode([mark])))


@with_dates
async def test_a_single_node_refuses_a_host_that_is_behind_all_marks_of_an_older_release(client, session, dates):
    await run_periods(dates, session, 2)
    assert await dates.once(session, -600)
    await run_periods(dates, session, 3)
    await strip_to_what_0_4_stores(client)
    with pytest.raises(RunFailed, match="180 s behind"):
        await dates.once(session, -180)


@pytest.mark.slow
@with_dates
async def test_a_job_that_changes_to_a_longer_period_runs(client, session, dates):
    await run_periods(dates, session, 8)
    assert not await session.once("job", fail, cron="@hourly")
    dates.passed_s += 3600
    assert [await session.once("job", succeed, cron="@hourly") for _ in range(2)] == [True, False]
    await forget_the_schedules(client)
    await run_periods(dates, session, 8)
    await strip_to_what_0_4_stores(client)
    assert [await session.once("job", succeed, every="1d") for _ in range(2)] == [True, False]
    assert await client.get("job/once/forgotten/periods") is None


@pytest.mark.slow
@with_dates
async def test_short_periods_push_out_no_long_one_that_lasts(client, session, dates):
    await run_periods(dates, session, 8)
    await forget_the_schedules(client)
    assert await session.once("job", succeed, every="1h")
    await forget_the_schedules(client)
    await run_periods(dates, session, 8)
    assert not await session.once("job", fail, every="1h")
    dates.passed_s += 3600
    await run_periods(dates, session, 3)
    assert len(await keys(client, "job/once/period/")) == 3
    await forget_the_schedules(client)
    with pytest.raises(RunFailed, match="periods this old have been pruned"):
        await come_late(dates, session, 3600, every="1h")


@with_dates
async def test_a_long_period_of_an_older_release_counts_from_its_run(client, session, dates):
    await run_periods(dates, session, 8)
    await forget_the_schedules(client)
    assert await session.once("job", succeed, every="1h")
    await strip_to_what_0_4_stores(client)
    await run_periods(dates, session, 1)
    assert not await session.once("job", fail, every="1h")


@pytest.mark.slow
@with_dates
async def test_a_host_that_is_ahead_does_not_move_the_bound(client, session, dates):
    await run_periods(dates, session, 4)
    bound = await client.get("job/once/forgotten/periods")
    for periods in range(1, 9):
        assert await dates.once(session, periods * 6000)
    with pytest.raises(RunFailed, match="s ahead"):
        await dates.once(session, YEAR_S, at_most_once=True)
    assert await client.get("job/once/forgotten/periods") == bound
    assert len(await keys(client, "job/once/period/")) == 3 + 4
    assert not await dates.once(session, 0)
    await run_periods(dates, session, 5)


@pytest.mark.slow
@with_dates
async def test_marks_stay_few_while_a_host_is_one_period_ahead(client, session, dates):
    for _ in range(8):
        assert await dates.once(session, 60)
        await run_periods(dates, session, 1)
    assert len(await keys(client, "job/once/period/")) == 3


@pytest.mark.slow
@with_dates
async def test_a_wrong_date_of_the_only_node_and_its_callers_stops_no_job(client, session, dates):
    await run_periods(dates, session, 2)
    dates.passed_s += YEAR_S
    await run_periods(dates, session, 14)
    dates.passed_s -= YEAR_S
    await run_periods(dates, session, 14)
    dates.passed_s -= 10 * 60
    with pytest.raises(RunFailed):
        await dates.once(session, 0)


@with_dates
async def test_a_run_stores_when_the_next_is_due_by_the_clusters_clock(client, session, dates):
    async def due():
        found = records.decode_due((await client.range_response("job/once/schedule")).kvs)
        assert found.written_ms == (await client.runs("job"))[0].began_ms
        return found.schedule, found.next_ms, found.overdue_ms

    assert await dates.once(session, YEAR_S)
    assert await due() == ("every 60s", 6_060_000, 6_120_000)
    await run_periods(dates, session, 1)
    await forget_the_schedules(client)
    assert [await session.once("job", succeed, cron="*/5 * * * *") for _ in range(2)] == [True, False]
    assert await due() == ("cron */5 * * * *", 6_300_000, 6_600_000)


@pytest.mark.parametrize(
    ("options", "wait_s"), [({"every": 60}, 590), ({"every": 1}, 20), ({"cron": "*/2 * * * *"}, 1190), ({}, 86400)]
)
def test_the_default_wait_is_ten_periods(options, wait_s):
    job = caller.job_of("j", options.get("every"), None if options else "a", False, lambda: 6010, options.get("cron"))
    assert job.default_wait_s == wait_s


@on_a_node
async def test_a_caller_gives_up_behind_a_run_that_hangs(client, session, nursery):
    async def hang(_):
        await trio.sleep_forever()

    nursery.start_soon(lambda: session.once("job", hang, id="hangs"))
    await trio.sleep(1)
    async with client.session() as other:
        with trio.fail_after(30), pytest.raises(LockTimeout, match=r"within 20 s.*hangs"):
            await other.once("job", fail, every=1)


@on_a_node
async def test_a_copy_of_a_runners_key_keeps_no_run_running(client, session):
    async def lose_the_lease(run):
        await client.put(run.key, b"a")
        assert (await client.runs("job"))[0].status == "lost"

    assert await session.once("job", lose_the_lease, id="a")


def test_what_is_kept_of_forgotten_marks_is_bounded():
    assert len(marks.with_periods([], range(0, 6000, 60))) == 8
    found = []
    for number in range(257):
        found = [SimpleNamespace(value=marks.with_id(found, b"%d" % number))]
    assert [marks.has_id(found, one) for one in (b"0", b"1", b"256")] == [False, True, True]


def test_a_damaged_bound_is_not_guessed():
    advice = "in a valid format: if another program owns the key, choose another name"
    with pytest.raises(ValueError, match=f"does not contain the job's periods {advice}"):
        marks.spans_in([SimpleNamespace(key=b"k", value=b"[1]")])
    advice = "in a valid format: .* delete the key only if it is acceptable for the job to repeat a run"
    with pytest.raises(ValueError, match=f"does not contain the job's record of runs {advice}"):
        records.decode([SimpleNamespace(key=b"k", value=b"[1]")])


@on_a_node
async def test_only_work_that_a_cancellation_has_not_reached_is_a_success(client, session):
    async def work(run):
        scope.cancel()
        with suppress(trio.Cancelled), trio.CancelScope(shield=run.id == "undisturbed"):
            await trio.sleep(1)

    for one in ("undisturbed", "swallowed"):
        with trio.CancelScope() as scope:
            await session.once("job", work, id=one)
    assert [(one.status, one.error) for one in await client.runs("job")] == [("failed", "Cancelled"), ("succeeded", "")]


def test_work_that_outlasts_the_cancellation_of_its_client_keeps_its_session():
    async def work(_):
        with trio.CancelScope(shield=True):  # as a thread is
            shutdown.cancel()
            await trio.sleep(30)

    async def scenario(cluster):
        with shutdown:
            async with cluster.client() as client, client.session(ttl=10) as session:
                await session.once("job", work, id="a")
        async with cluster.client() as client:
            assert (await client.runs("job"))[0].status == "succeeded"

    shutdown = trio.CancelScope()
    play(scenario, size=1)


@with_dates
async def test_a_clock_that_goes_wrong_during_the_wait_does_not_move_the_bound(client, session, dates):
    await run_periods(dates, session, 3)
    for minutes in (10, 11, 12):
        assert await dates.once(session, minutes * 60)
    dates.passed_s += 60
    async with client.session() as other, trio.open_nursery() as nursery, other.lock("job/once/lock"):
        ahead_s = 0
        clock = SimpleNamespace(time=lambda: dates.clock(ahead_s)())
        dates.monkeypatch.setattr("coord.client.recipes.session.time", clock)
        nursery.start_soon(lambda: session.once("job", succeed, every=60))
        await trio.sleep(1)
        ahead_s = YEAR_S
    assert len(await keys(client, "job/once/period/")) == 3 + 3
    await run_periods(dates, session, 1)


@pytest.mark.parametrize(("every", "run_id"), [(60, None), (None, "a")])
def test_cron_goes_with_no_other_schedule(every, run_id):
    with pytest.raises(ValueError, match="exactly one of every=, id= and cron="):
        caller.job_of("j", every, run_id, False, lambda: 0, "@daily")


def test_a_span_that_has_not_begun_refuses_only_its_own_periods():
    spans = [(0, 100), (500, 600)]
    ends = (100, 101, 499, 500, 600, 601)
    assert [end for end in ends if marks.has_period(spans, end, now_s=499)] == [100, 500, 600]
    assert [end for end in ends if not marks.has_period(spans, end, now_s=500)] == [601]


def test_a_period_inside_a_span_does_not_shorten_it():
    spans = [(start, start + 50) for start in range(0, 800, 100)]
    assert marks.with_periods(spans, [720]) == spans


@pytest.mark.parametrize(("period_s", "limit_s"), [(1, 30), (3600, 1800)])
def test_a_clock_is_wrong_by_half_a_period_or_30_s_from_the_median(period_s, limit_s):
    members = [SimpleNamespace(name=name, release="0.5.0", role="follower") for name in "abc"]
    warnings = [("b", "its clock is 9000 s ahead of the others")]
    overview = SimpleNamespace(node="a", members=members, warnings=warnings)
    assert [skew_of(one, 0, overview, period_s).ahead_s for one in (limit_s, limit_s + 1)] == [0, limit_s + 1]
