"""Work that hangs, outlasts its session or is of the wrong kind, in virtual time."""

from __future__ import annotations

import json
import subprocess
import time
from contextlib import suppress
from functools import partial, wraps
from itertools import pairwise

import pytest
import trio

from coord.client.recipes.jobs.caller import Retries
from coord.client.work_keys.queue_counts import QueueCounts
from coord.client.work_keys.records import RunRecord
from coord.errors import CoordError, FenceLost, LockLost, QuotaExceeded, ResourceExhausted
from coord.protocol.access.user_limits import limit_text
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.supervisor import test_supervisor
from tests.client.recipes.supervisor.messages import without_ids
from tests.client.recipes.supervisor.test_supervisor import MIDNIGHT, idle, running
from tests.node.clients.test_limiter import play

set_date = test_supervisor.set_date


async def block(seconds):
    """Wait as a call does that cannot be cancelled."""
    with trio.CancelScope(shield=True):
        event = trio.Event()
        with trio.move_on_after(seconds):
            await event.wait()


def lose_sessions(node):
    for lease in node.leases_left:
        node.expire(lease)


def pauses(times):
    return [round(later - at) for at, later in pairwise(times)]


# -- time limits


def test_work_fails_at_its_time_limit_and_the_next_item_goes_on(caplog):
    async def scenario(node, network, opened):
        began = []
        queue = opened[0].queue("q")

        async def work(item):
            began.append((item.value, item.attempt, round(trio.current_time() - start)))
            await trio.sleep(int(item.value))

        for seconds in (b"6", b"4", b"4"):
            await queue.put(seconds)
        supervisor = opened[0].supervisor()
        start = trio.current_time()
        supervisor.queue("q", work, attempts=2, time_limit=5)
        async with running(supervisor):
            await trio.sleep(100)
        assert began == [(b"6", 1, 0), (b"6", 2, 5), (b"4", 1, 10), (b"4", 1, 14)]
        (item,) = await queue.list_set_aside()
        assert item.error == "TimeLimitExceeded: the work exceeded its time limit of 5 s"

    run_scenario(scenario)
    failure = "the work on item ID of queue 'q' has failed: it exceeded its time limit of 5 s"
    assert without_ids(caplog.messages) == [
        failure,
        failure,
        "item ID of queue 'q' failed on its last attempt, so it is set aside and will not be retried "
        "unless it is put back",
    ]


def test_work_that_cannot_be_stopped_loses_its_fence_and_its_item(caplog):
    async def scenario(node, network, opened):
        (client,) = opened
        held = []

        async def work(item):
            held.append((item, item.export()))
            with trio.CancelScope(shield=True):
                await trio.sleep(100)

        await client.queue("q").put(b"a")
        supervisor = client.supervisor()
        supervisor.queue("q", work, attempts=1, time_limit=5)
        async with running(supervisor):
            await trio.sleep(5)
            with pytest.raises(LockLost, match="time limit of 5 s"):
                await client.put("k", b"", fence=held[0][0])
            assert (await client.queue("q").counts()).running == 1, "it has a moment to end"
            await trio.sleep(1)
            with pytest.raises(FenceLost):
                await client.put("k", b"", fence=held[0][1])
            assert (await client.queue("q").counts()).set_aside == 1
            await trio.sleep(100)

    run_scenario(scenario)
    assert caplog.text.count("cannot be stopped") == 2


def test_a_run_that_passes_its_limit_fails_and_is_tried_again(set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []

        async def work(_):
            began.append(trio.current_time())
            await trio.sleep(100 if len(began) < 3 else 4)

        supervisor = opened[0].supervisor()
        supervisor.job("j", work, every="1h", time_limit=5)
        async with running(supervisor):
            await trio.sleep(100)
        assert pauses(began) == [6, 7]
        assert [run.error for run in await opened[0].runs("j")] == ["", "TimeLimitExceeded", "TimeLimitExceeded"]

    run_scenario(scenario)


@pytest.mark.slow
def test_work_is_logged_if_it_lasts_much_longer_than_before(caplog):
    async def scenario(node, network, opened):
        for seconds in (b"59", b"100", b"199", b"900"):
            await opened[0].queue("q").put(seconds)
        await opened[0].queue("r").put(b"1000")
        supervisor = opened[0].supervisor(ttl=300)
        supervisor.queue("q", lambda item: trio.sleep(int(item.value)))  # noqa: ASYNC105
        supervisor.queue("r", idle)
        async with running(supervisor):
            await trio.sleep(1300)

    run_scenario(scenario)
    for name, seconds in (("q", [398, 796]), ("r", [60, 120, 240, 480, 960])):
        lasted = [one.args[1] for one in caplog.records if "unusually long" in one.msg and f"'{name}'" in one.args[0]]
        assert lasted == pytest.approx(seconds, abs=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("grace", "time_limit", "attempts"),
    [(2, None, [1] * 6 + [2]), (0, None, [1] * 9), (2, 1000, [1] * 9)],
)
def test_an_item_that_outlasts_stop_after_stop_is_set_aside(grace, time_limit, attempts, set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []
        queue = opened[0].queue("q")

        async def work(item):
            began.append(item.attempt)
            await idle(item)

        await queue.put(b"a")
        for _ in range(9):
            supervisor = opened[0].supervisor(grace=grace)
            supervisor.queue("q", work, attempts=2, time_limit=time_limit)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(supervisor.run)
                await trio.sleep(10)
                supervisor.stop()
        assert began == attempts
        assert ["may be hanging" in item.error for item in await queue.list_set_aside()] == [True] * (2 in attempts)

    run_scenario(scenario)


# -- pauses


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "expected"),
    [("queue", [0, 5, 20, 60]), ("partitions", [1, 2, 4, 8, 16, 30]), ("job", [1, 3, 5, 9, 17, 33])],
)
def test_work_that_costs_the_session_each_time_repeats_ever_later(kind, expected, set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []
        ended = []

        async def work(held):
            began.append(trio.current_time())
            held._held.contender.lease_deadline.lose("the work has blocked the event loop")
            lose_sessions(node)
            try:
                await idle(held)
            finally:
                ended.append(trio.current_time())

        await opened[0].queue("q").put(b"a")
        supervisor = opened[0].supervisor(ttl=3)
        {
            "queue": lambda: supervisor.queue("q", work, concurrency=2, attempts=10),
            "partitions": lambda: supervisor.partitions("g", ["a"], work),
            "job": lambda: supervisor.job("j", work, every="1h"),
        }[kind]()
        async with running(supervisor):
            await trio.sleep(90)
        waited = [later - at for at, later in zip(ended, began[1:], strict=False)]
        assert waited[:6] == pytest.approx(expected, abs=0.6)

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "expected"), [("queue", [0, 7, 7, 11, 11]), ("job", [0, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600])]
)
def test_work_that_kills_each_process_repeats_ever_later(kind, expected, set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []

        async def work(supervisor, held):
            began.append(trio.current_time())
            await trio.sleep(100)
            held._held.contender.lease_deadline.lose("its process has died")
            lose_sessions(node)
            supervisor.stop(0)
            await idle(held)

        await opened[0].queue("q").put(b"a")
        for _ in range(len(expected) + 1):
            supervisor = opened[0].supervisor(ttl=300)
            if kind == "queue":
                supervisor.queue("q", partial(work, supervisor), attempts=9, retry_delays=[99, 7, 7, 11])
            else:
                supervisor.job("j", partial(work, supervisor), every="1d")
            await supervisor.run()
        assert [pause - 100 for pause in pauses(began)] == expected

    run_scenario(scenario)


def test_an_item_that_is_handed_back_after_crashes_is_free_at_once_and_waits_after_the_next_crash(set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []
        ended = []

        async def work(item):
            began.append(trio.current_time())
            try:
                if len(began) == 3:
                    await item.hand_back()
                item._held.contender.lease_deadline.lose("the work has blocked the event loop")
                lose_sessions(node)
                await idle(item)
            finally:
                ended.append(trio.current_time())

        await opened[0].queue("q").put(b"a")
        supervisor = opened[0].supervisor()
        supervisor.queue("q", work, attempts=4)
        async with running(supervisor):
            await trio.sleep(60)
        assert [round(later - at) for at, later in zip(ended, began[1:], strict=False)] == [0, 5, 0, 20]
        assert [item.attempts for item in await opened[0].queue("q").list_set_aside()] == [4]

    run_scenario(scenario)


@pytest.mark.slow
def test_supervisors_that_try_a_job_in_turn_share_its_pause(set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []

        async def work(_):
            began.append(trio.current_time())
            await trio.sleep(3)
            raise OSError

        supervisors = [client.supervisor() for client in opened]
        for supervisor in supervisors:
            supervisor.job("j", work, every="1h")
        async with running(*supervisors):
            await trio.sleep(60)
        assert [pause - 3 for pause in pauses(began)] == [0, 2, 4, 8, 16]

    run_scenario(scenario, 3)


@pytest.mark.parametrize(
    ("status", "began_s", "due_at_s"), [("failed", 10, 15), ("failed", 9999, 102), ("lost", 10, 102)]
)
def test_a_pause_counts_from_the_end_of_a_run_and_a_wrong_clock_adds_nothing(status, began_s, due_at_s):
    runs = [RunRecord("id", "", 7, began_s * 1000, 3000, status, "", False)] * 2
    retries = Retries()
    assert [retries.due_at_s(runs, now_s) for now_s in (100, 101)] == [due_at_s] * 2


def test_an_item_that_is_always_handed_back_comes_ever_later(set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []

        async def work(item):
            began.append(trio.current_time())
            await item.hand_back()

        await opened[0].queue("q").put(b"a")
        supervisor = opened[0].supervisor()
        supervisor.queue("q", work)
        async with running(supervisor):
            await trio.sleep(20)
        waited = [later - at for at, later in pairwise(began)]
        assert waited == pytest.approx([0, 0, 0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 6.4], abs=0.05)

    run_scenario(scenario)


# -- limits

AT_LIMIT = ResourceExhausted(limit_text("ann", "requests", 1))


def caused_by(cause=None):
    error = OSError()
    error.__cause__ = cause or error
    return error


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (AT_LIMIT, [1, 2, 4, 8, 16, 32, 1, 1]),
        (caused_by(AT_LIMIT), [1, 2, 4, 8, 16, 32, 1, 1]),
        (ExceptionGroup("", [AT_LIMIT, AT_LIMIT]), [1, 2, 4, 8, 16, 32, 1, 1]),
        (QuotaExceeded("coord: quota exceeded"), [1, 2, 4, 8, 16, 32, 32, 32]),
        (ExceptionGroup("", [AT_LIMIT, OSError()]), []),
        (ResourceExhausted("of another kind"), []),
        (caused_by(), []),
    ],
)
def test_work_that_a_limit_refuses_pauses_and_uses_no_attempt(error, expected, set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        queue = opened[0].queue("q")
        began = []

        async def work(_):
            began.append(trio.current_time())
            if len(began) < 9:
                raise error

        await queue.put(b"a")
        supervisor = opened[0].supervisor(ttl=300)
        supervisor.queue("q", work, attempts=1)
        async with running(supervisor):
            await trio.sleep(200)
        assert pauses(began) == expected
        assert await queue.counts() == QueueCounts(0, 0, 0, 0 if expected else 1, None)

    run_scenario(scenario)


def test_a_stop_does_not_wait_for_the_pause_at_a_limit(set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)

        async def work(_):
            raise AT_LIMIT

        queue = opened[0].queue("q")
        supervisor = opened[0].supervisor()
        await queue.put(b"a")
        supervisor.queue("q", work)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(supervisor.run)
            await trio.sleep(20)
            supervisor.stop()
        async with opened[0].session() as session, queue.claim(session, wait=0) as item:
            assert (item.attempt, round(time.time() - MIDNIGHT)) == (1, 20)

    run_scenario(scenario)


@pytest.mark.slow
def test_work_gets_its_write_through_although_each_claim_uses_up_the_rate():
    async def scenario(team):
        async def work(item):
            await team.ann.put(b"done/%d" % item.fence, b"", fence=item)

        queue = team.root.queue("q")
        supervisor = team.ann.supervisor()
        for _ in range(3):
            await queue.put(bytes(5000))
        team.owe(0)
        supervisor.queue("q", work, attempts=1)
        async with running(supervisor):
            await trio.sleep(40)
        assert (await team.use())["write_bytes"][2], "none was refused"
        assert len([kv async for kv in team.root.range("done/", prefix=True)]) == 3

    play(scenario, write_bytes_per_s=1024)


# -- runs that lose their session


async def nothing(client, run):
    pass


async def writes(client, run):
    await client.put("k", b"", fence=run)
    await client.put("k", b"", ttl=60, fence=run)
    await client.put_many({"k": b"", "l": b""}, fence=run)
    await client.txn(fence=[run, run])
    assert not run.is_lost


async def exports(client, run):
    run.export()


async def misses_a_write(client, run):
    with suppress(CoordError):
        await client.put("k", b"", fence=run, lease=99)


async def misses_one_of_many(client, run):
    with suppress(CoordError):
        await client.put_many({"k": b""}, fence=run, lease=99)


async def sees_the_loss(client, run):
    assert run.is_lost


async def is_cancelled(client, run):
    with suppress(trio.Cancelled):
        await trio.sleep(1)


async def fails(client, run):
    raise OSError


@pytest.mark.slow
@pytest.mark.parametrize("has_expired", [True, False])
@pytest.mark.parametrize(
    ("before", "after", "time_limit", "is_recorded"),
    [
        (writes, nothing, 21, True),
        (nothing, nothing, 19, False),
        (exports, nothing, None, False),
        (misses_a_write, nothing, None, False),
        (misses_one_of_many, nothing, None, False),
        (nothing, sees_the_loss, None, False),
        (nothing, is_cancelled, None, False),
        (nothing, fails, None, False),
    ],
)
def test_a_run_without_its_session_counts_if_it_is_complete(
    before, after, time_limit, is_recorded, has_expired, set_date
):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        (client,) = opened
        began = []

        async def work(run):
            began.append(run)
            if len(began) == 1:
                await before(client, run)
                network.cut(ONE)
                await block(20)
                await after(client, run)

        supervisor = client.supervisor()
        supervisor.job("j", work, every="1h", time_limit=time_limit)
        async with running(supervisor):
            await trio.sleep(60)
            if has_expired or not is_recorded:
                lose_sessions(node)
            network.down.clear()
            await trio.sleep(60)
        assert [run.status for run in await client.runs("j")] == ["succeeded"] + ["lost"] * (not is_recorded)
        assert (len(began), node.keys_below(b"j/once/lock/")) == (2 - is_recorded, [])

    run_scenario(scenario)


@pytest.mark.parametrize("other", ["has run", "has the lock", "has deleted the mark"])
def test_a_run_is_not_recorded_late_over_what_another_has_done(other, set_date, caplog):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        client = opened[0]
        began = []

        async def work(run):
            began.append(run)
            await block(20)

        supervisor = client.supervisor()
        supervisor.job("j", work, every="1h")
        async with running(supervisor):
            lose_sessions(node)
            async with client.session() as session:
                if other == "has run":
                    await session.once("j", lambda _: client.get("k"), id="by hand")
                elif other == "has the lock":
                    await client.put(b"j/once/lock/%x" % session.lease, b"", lease=session.lease)
                else:
                    await client.delete("j/once/period/", prefix=True)
                await trio.sleep(20)
                assert json.loads((await client.get("j/once/runs")).value)[-1]["status"] != "succeeded"

    run_scenario(scenario)
    assert "the job may run again" in caplog.text


# -- stops


@pytest.mark.slow
@pytest.mark.parametrize(
    ("takes_signals", "error", "stops_after_s", "attempt"),
    [
        (True, OSError(), 0.9, 1),
        (True, OSError(), 1.1, 2),
        (False, OSError(), 0.1, 2),
        (False, subprocess.CalledProcessError(-15, "ffmpeg"), 0.9, 1),
        (False, subprocess.CalledProcessError(130, "ffmpeg"), 0.9, 1),
        (False, subprocess.CalledProcessError(1, "ffmpeg"), 0.1, 2),
    ],
)
def test_a_failure_just_before_the_signal_of_a_stop_uses_no_attempt(
    takes_signals, error, stops_after_s, attempt, set_date
):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        queue = opened[0].queue("q")
        supervisor = opened[0].supervisor()
        failed = trio.Event()

        async def work(_):
            failed.set()
            raise error

        await queue.put(b"a")
        supervisor.queue("q", work, retry_delays=[5])
        supervisor._slots.takes_signals = takes_signals
        async with trio.open_nursery() as nursery:
            nursery.start_soon(supervisor.run)
            await failed.wait()
            failed_at = trio.current_time()
            await trio.sleep(stops_after_s)
            supervisor.stop()
        async with opened[0].session() as session, queue.claim(session) as item:
            assert item.attempt == attempt
            assert trio.current_time() - failed_at == pytest.approx(stops_after_s if attempt == 1 else 5, abs=0.1)

    run_scenario(scenario)


def test_the_wait_for_a_signal_slows_many_failures_little():
    async def scenario(node, network, opened):
        async def work(_):
            await trio.sleep(0.4)
            raise OSError

        for _ in range(10):
            await opened[0].queue("q").put(b"a")
        supervisor = opened[0].supervisor()
        supervisor.queue("q", work, attempts=1)
        supervisor._slots.takes_signals = True
        async with running(supervisor):
            await trio.sleep(5.5)
            assert (await opened[0].queue("q").counts()).set_aside == 10

    run_scenario(scenario)


# -- kinds of work


class Plain:
    def __call__(self, item):
        if item:
            return
        print(item)

    def wraps_async(self, item):
        return idle(item) if item else None


class Async:
    async def __call__(self, item):
        pass


def generates(item):
    yield item


async def generates_async(item):
    yield item


def test_plain_work_is_refused_when_it_is_given_and_wrappers_are_not():
    async def scenario(node, network, opened):
        supervisor = opened[0].supervisor()
        async with opened[0].session() as session:
            # Python may compile each of these constants to another instruction.
            constants = lambda _: True, lambda _: 1, lambda _: "done"
            for work in (Plain(), Plain().__call__, partial(Plain()), *constants, generates, generates_async):
                with pytest.raises(TypeError, match="the work must be an async function"):
                    supervisor.queue("q", work)
                with pytest.raises(TypeError, match="the work must be an async function"):
                    await session.once("j", work, id="a")
                with pytest.raises(TypeError, match="the work must be an async function"):
                    await session.partitions("g", ["a"], work)
        for work in (Async(), partial(idle), Plain().wraps_async, wraps(generates)(lambda item: idle(item)), print):
            supervisor.queue("q", work)
        for time_limit in (0, -1, float("nan"), True, "5s"):
            with pytest.raises((ValueError, TypeError), match="time_limit"):
                supervisor.queue("q", idle, time_limit=time_limit)

    run_scenario(scenario)


@pytest.mark.parametrize("does_work", [True, False])
def test_work_that_proves_to_be_plain_stops_the_supervisor_and_is_not_repeated(does_work):
    async def scenario(node, network, opened):
        queue = opened[0].queue("q")
        supervisor = opened[0].supervisor()
        done = []
        for value in (b"a", b"b"):
            await queue.put(value)
        supervisor.queue("q", lambda item: done.append(time.time()) if does_work else generates(item))
        with pytest.raises(TypeError, match="the work must be an async function"):
            await supervisor.run()
        async with opened[0].session() as session, queue.claim(session, wait=0) as item:
            assert (len(done), item.value, item.attempt) == (does_work, b"b" if does_work else b"a", 1)

    run_scenario(scenario)
