"""The supervisor, in virtual time, on a node with a real state machine."""

from __future__ import annotations

import signal
import time
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count, pairwise

import pytest
import trio

from coord.errors import LockTimeout, OutOfRange, Unavailable, no_space
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.machine_node import MachineNode
from tests.client.recipes.supervisor.messages import without_ids
from tests.client.trio_fakes import Network, a_client, run, run_until_idle

MIDNIGHT = 1_800_057_600


@asynccontextmanager
async def running(*supervisors):
    async with trio.open_nursery() as nursery:
        for supervisor in supervisors:
            nursery.start_soon(supervisor.run)
            await trio.sleep(0.5)
        yield
        for supervisor in supervisors:
            supervisor.stop(0)


@pytest.fixture
def set_date(monkeypatch):
    """Let the date follow virtual time from a given second on."""

    def set_to(unix_s):
        ahead_s = unix_s - trio.current_time()

        def now():
            with suppress(RuntimeError):
                return trio.current_time() + ahead_s
            return unix_s

        monkeypatch.setattr(time, "time", now)

    yield set_to
    monkeypatch.undo()


async def idle(_):
    await trio.sleep_forever()


def test_items_run_side_by_side_and_a_failure_ends_nothing(caplog):
    async def scenario(node, network, opened):
        busy = set()
        most = []
        done = []

        async def work(item):
            if (item.value, item.attempt) == (b"0", 1):
                raise OSError("the disk is busy")
            busy.add(item.value)
            most.append(len(busy))
            await trio.sleep(1)
            busy.remove(item.value)
            done.append(item.value)

        for number in range(9):
            await opened[0].queue("q").put(b"%d" % number)
        supervisor = opened[0].supervisor()
        supervisor.queue("q", work, concurrency=3)
        handler = signal.getsignal(signal.SIGTERM)
        async with running(supervisor):
            await trio.sleep(5)
            assert len(node.leases_left) == 1
            assert signal.getsignal(signal.SIGTERM) == handler
        assert (sorted(done), max(most)) == ([b"%d" % number for number in range(9)], 3)
        assert node.keys_below(b"q/") == node.leases_left == []

    run_scenario(scenario)
    assert without_ids(caplog.messages) == ["the work on item ID of queue 'q' has failed"]
    assert "OSError: the disk is busy" in caplog.text


def test_an_item_has_the_attempts_and_delays_that_were_given(set_date, caplog):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []

        async def work(_):
            began.append(time.time() - MIDNIGHT)
            raise OSError

        await opened[0].queue("q").put(b"a")
        supervisor = opened[0].supervisor()
        supervisor.queue("q", work, attempts=3, retry_delays=iter([7, 11]))
        async with running(supervisor):
            await trio.sleep(100)
        assert began == pytest.approx([0, 7, 18], abs=1)
        assert [item.error for item in await opened[0].queue("q").list_set_aside()] == ["OSError"]

    run_scenario(scenario)
    assert without_ids(caplog.messages)[3:] == [
        "item ID of queue 'q' failed on its last attempt, so it is set aside and will not be retried "
        "unless it is put back"
    ]


def test_an_error_after_hand_back_does_not_say_that_the_item_is_set_aside(caplog):
    async def scenario(node, network, opened):
        async def work(item):
            try:
                await item.hand_back(delay=3600)
            finally:
                raise OSError

        await opened[0].queue("q").put(b"a")
        supervisor = opened[0].supervisor()
        supervisor.queue("q", work, attempts=1)
        async with running(supervisor):
            await trio.sleep(10)
        assert (await opened[0].queue("q").counts()).delayed == 1

    run_scenario(scenario)
    assert "set aside" not in caplog.text


def test_a_stop_takes_nothing_new_lets_work_finish_and_hands_the_rest_over(caplog):
    async def scenario(node, network, opened):
        begun = []
        done = []

        async def work(item):
            begun.append(item.value)
            await trio.sleep(int(item.value))
            done.append(item.value)

        queue = opened[0].queue("q")
        supervisor = opened[0].supervisor(grace=10)
        supervisor.queue("q", work, concurrency=3)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(supervisor.run)
            for seconds in (b"5", b"100"):
                await queue.put(seconds)
            await trio.sleep(1)
            supervisor.stop()
            stopped_at = trio.current_time()
            await queue.put(b"0")
            await trio.sleep(1)
            supervisor.stop()  # gives no more time
        assert trio.current_time() - stopped_at == pytest.approx(10, abs=0.1)
        assert (begun, done) == ([b"5", b"100"], [b"5"])
        async with opened[0].session() as session:
            for value in (b"100", b"0"):
                async with queue.claim(session, wait=0) as item:
                    assert (item.value, item.attempt) == (value, 1)

    run_scenario(scenario)
    assert without_ids(caplog.messages) == [
        "the work on item ID of queue 'q' did not finish within the shutdown grace period, "
        "and is left to another worker"
    ]


def test_a_stop_moves_partitions_at_once_while_an_item_finishes():
    async def scenario(node, network, opened):
        owners = {}
        old, new = (client.supervisor() for client in opened)
        for supervisor in (old, new):

            async def own(partition, supervisor=supervisor):
                owners[partition.name] = supervisor

            supervisor.partitions("g", iter("abcd"), own)
        old.queue("q", idle)
        await opened[0].queue("q").put(b"a")
        async with running(old, new):
            assert set(owners.values()) == {old, new}
            old.stop()
            await trio.sleep(0.5)
            assert owners == dict.fromkeys("abcd", new)

    run_scenario(scenario, 2)


def test_all_work_goes_on_after_an_outage_that_costs_the_session(set_date, caplog):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        begun = []

        async def work(held):
            begun.append(type(held).__name__)
            await idle(held)

        await opened[0].queue("q").put(b"a")
        supervisor = opened[0].supervisor()
        supervisor.queue("q", work, concurrency=2)
        supervisor.partitions("g", ["a"], work)
        supervisor.job("j", work, every="1h")
        async with running(supervisor):
            assert sorted(begun) == ["Item", "Partition", "Run"]
            network.cut(ONE)
            await trio.sleep(60)
            node.expire(node.leases_left[0])
            network.down.clear()
            await trio.sleep(30)
            assert sorted(begun[3:]) == ["Item", "Partition", "Run"]
            assert len(node.leases_left) == 1
            warnings = caplog.text.count("the supervisor is waiting for the cluster")
            assert 1 <= warnings <= 2
            network.cut(ONE)
            await trio.sleep(60)
            assert caplog.text.count("the supervisor is waiting for the cluster") == 2 * warnings
            assert "failed" not in caplog.text

    run_scenario(scenario)


@pytest.mark.parametrize("comes_back", [True, False])
def test_it_starts_and_stops_during_an_outage(comes_back):
    async def test(nursery):
        network = Network(nursery, {ONE: MachineNode()})
        owned = trio.Event()
        network.cut(ONE)

        async def own(_):
            owned.set()

        async with a_client(network, lazy=True, clock=trio.current_time) as client:
            supervisor = client.supervisor()
            supervisor.partitions("g", ["a"], own)
            async with running(supervisor):
                await trio.sleep(100)
                if comes_back:
                    network.down.clear()
                    await owned.wait()
                stopped_at = trio.current_time()
            assert trio.current_time() - stopped_at < 2

    run(test)


@pytest.mark.slow
@pytest.mark.parametrize("schedule", [{"every": "1m"}, {"cron": "* * * * *"}])
def test_a_job_runs_once_in_each_period_at_its_start(schedule, set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT + 30.3)
        began = []

        async def work(_):
            began.append(time.time() - MIDNIGHT)

        supervisors = [client.supervisor() for client in opened]
        for supervisor in supervisors:
            supervisor.job("j", work, **schedule)
        async with running(*supervisors):
            await trio.sleep(100)
            revision = node.revision
            await trio.sleep(30)
            assert node.revision == revision
        assert began == pytest.approx([30.3, 60, 120], abs=0.1)

    run_scenario(scenario, 2)


@pytest.mark.parametrize("days", [2, -2])
def test_a_job_follows_a_clock_that_is_set(days, set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []

        async def work(run):
            began.append(run.id)

        supervisor = opened[0].supervisor()
        supervisor.job("j", work, every="1d")
        async with running(supervisor):
            set_date(MIDNIGHT + days * 86400)
            await trio.sleep(11)
        assert len(set(began)) == 2

    run_scenario(scenario)


def test_a_run_that_hangs_elsewhere_is_logged_and_ends_nothing(set_date, caplog):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []

        async def work(run):
            began.append(run.id)

        stuck, supervisor = (client.supervisor() for client in opened)
        stuck.job("j", idle, every=3)
        supervisor.job("j", work, every=3)
        async with running(stuck, supervisor):
            await trio.sleep(40)
            assert not began
            stuck.stop(0)
            await trio.sleep(1)
            assert began

    run_scenario(scenario, 2)
    assert "a scheduled run of a job is skipped: job 'j' was not acquired" in caplog.text


def test_a_failed_job_is_tried_again_later_and_later_and_anew_in_the_next_period(set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []

        async def work(_):
            began.append(int(time.time() - MIDNIGHT))
            if len(began) < 7:
                raise (Unavailable, LockTimeout)[len(began) % 2]("of the work itself")

        supervisor = opened[0].supervisor()
        supervisor.job("j", work, every=30)
        async with running(supervisor):
            await trio.sleep(58)
        assert began == pytest.approx([0, 1, 3, 7, 15, 30, 31], abs=3)

    run_scenario(scenario)


def test_a_job_that_runs_at_most_once_waits_for_the_next_period_after_a_failure(set_date, caplog):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)
        began = []

        async def work(_):
            began.append(int(time.time() - MIDNIGHT))
            raise OSError

        supervisor = opened[0].supervisor()
        supervisor.job("j", work, every=60, at_most_once=True)
        async with running(supervisor):
            await trio.sleep(100)
        assert began == [0, 60]

    run_scenario(scenario)
    assert caplog.text.count("the job is set to run at most once") == 2


@pytest.mark.parametrize(("takes_s", "status"), [(5, "succeeded"), (50, "failed")])
def test_only_a_run_that_ends_within_the_grace_period_succeeds(takes_s, status, set_date):
    async def scenario(node, network, opened):
        set_date(MIDNIGHT)

        async def work(_):
            await trio.sleep(takes_s)

        supervisor = opened[0].supervisor()
        supervisor.job("j", work, every="1h")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(supervisor.run)
            await trio.sleep(1)
            supervisor.stop()
        assert time.time() - MIDNIGHT == pytest.approx(min(takes_s, 21), abs=0.1)
        assert [run.status for run in await opened[0].runs("j")] == [status]

    run_scenario(scenario)


@pytest.mark.slow
def test_a_stop_as_a_run_begins_does_not_use_up_its_period(set_date):
    for turns in count():
        begun = []

        async def scenario(node, network, opened, turns=turns, begun=begun):
            set_date(MIDNIGHT)

            async def work(who, _):
                begun.append(who)

            first = opened[0].supervisor()
            second = opened[0].supervisor()
            first.job("j", partial(work, "first"), every="1h", at_most_once=True)
            second.job("j", partial(work, "second"), every="1h", at_most_once=True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(first.run)
                while not node.keys_below(b"j/once/period/"):
                    await trio.lowlevel.checkpoint()
                for _ in range(turns):
                    await trio.lowlevel.checkpoint()
                first.stop()
            async with running(second):
                await trio.sleep(10)

        run_scenario(scenario)
        if begun == ["first"]:
            break
        assert begun == ["second"]
    assert turns


def test_a_start_in_doubt_is_withdrawn_by_deletes_which_a_full_store_accepts():
    async def scenario(node, network, opened):
        guarded = node.guarded

        def fill_after_start(guard, code, arguments):
            if "j/once/runs" not in repr(arguments):
                return guarded(guard, code, arguments)
            if scope.cancel_called:
                raise no_space()
            scope.cancel()
            return guarded(guard, code, arguments)

        async with opened[0].session() as session:
            node.guarded = fill_after_start
            with trio.CancelScope() as scope:
                await session.once("j", idle, id="v1", at_most_once=True)
            assert node.keys_below(b"j/once/id/") == []

    run_scenario(scenario)


@pytest.mark.parametrize(("at_most_once", "error"), [(True, "not started"), (False, "Cancelled")])
def test_a_cancellation_that_comes_with_the_answer_does_not_use_up_an_id(at_most_once, error, monkeypatch):
    async def scenario(node, network, opened):
        async with opened[0].session() as session:
            with trio.CancelScope() as scope, monkeypatch.context() as patch:
                patch.setattr(session._pool.key_watchers, "add", lambda _: scope.cancel())
                await session.once("j", idle, id="v1", at_most_once=at_most_once)
            assert await session.once("j", lambda _: opened[0].get("k"), id="v1", at_most_once=at_most_once)
        runs = [(run.status, run.error.removesuffix("Error")) for run in await opened[0].runs("j")]
        assert runs == [("succeeded", ""), ("failed", error)]

    run_scenario(scenario)


def test_work_on_a_partition_begins_again_after_a_failure_and_disturbs_no_other(caplog):
    async def scenario(node, network, opened):
        began = {"a": [], "b": []}

        async def work(partition):
            began[partition.name].append(trio.current_time())
            if partition.name == "b" or len(began["a"]) == 10:
                await trio.sleep_forever()
            await trio.sleep(100 if len(began["a"]) == 8 else 0)
            raise OSError

        supervisor = opened[0].supervisor(ttl=300)
        supervisor.partitions("g", ["a", "b"], work)
        async with running(supervisor):
            await trio.sleep(300)
        assert [round(later - at) for at, later in pairwise(began["a"])] == [1, 2, 4, 8, 16, 30, 30, 100 + 1, 2]
        assert len(began["b"]) == 1

    run_scenario(scenario)
    assert caplog.messages == ["the work on a has failed"] * 9


def test_an_error_that_waiting_cannot_mend_stops_it_and_is_raised():
    async def scenario(node, network, opened):
        supervisor = opened[0].supervisor(ttl=10**11)
        supervisor.queue("q", idle, concurrency=2)
        with pytest.raises(OutOfRange, match="TTL"):
            await supervisor.run()

    run_scenario(scenario)


def test_a_cancellation_hands_over_at_once():
    async def scenario(node, network, opened):
        await opened[0].queue("q").put(b"a")
        supervisor = opened[0].supervisor()
        supervisor.queue("q", idle)
        with trio.move_on_after(5):
            await supervisor.run()
        await run_until_idle()
        assert node.leases_left == []
        assert await opened[0].queue("q").get() == b"a"

    run_scenario(scenario)


@pytest.mark.parametrize("ends_by", ["stop", "cancellation"])
@pytest.mark.parametrize("error", [None, OSError])
def test_work_that_hides_its_cancellation_still_ends_and_is_no_success(error, ends_by):
    async def scenario(node, network, opened):
        begun = []

        async def work(held):
            begun.append(held)
            with suppress(trio.Cancelled):
                await trio.sleep_forever()
            if error:
                raise error

        await opened[0].queue("q").put(b"a")
        supervisor = opened[0].supervisor()
        supervisor.queue("q", work)
        supervisor.partitions("g", ["a"], work)
        with trio.move_on_after(5):
            async with running(supervisor):
                await trio.sleep(1 if ends_by == "stop" else 10)
        assert (len(begun), node.leases_left) == (2, [])
        with trio.fail_after(5):
            assert await opened[0].queue("q").get() == b"a"

    run_scenario(scenario)


def test_misuse_gets_a_sentence_before_anything_runs():
    async def scenario(node, network, opened):
        supervisor = opened[0].supervisor()
        busy = opened[0].supervisor()
        busy.job("j", idle, every=1)
        busy.partitions("j", ["a"], idle)
        for misuse, text in (
            (lambda: opened[0].supervisor(grace=-1), "grace must be 0 or more seconds"),
            (lambda: supervisor.stop("1s"), "grace must be a number"),
            (lambda: supervisor.queue("q", idle, concurrency=0), "concurrency must be 1 to 1000"),
            (lambda: supervisor.queue("q", idle, attempts=0), "attempts must be at least 1"),
            (lambda: supervisor.job("", idle, every=1), "the name of a job"),
            (lambda: supervisor.queue("q", None), "work must be a function"),
            (lambda: supervisor.queue("q", lambda: None), "one argument"),
            (lambda: busy.job(b"j", idle, every=2), "has the job 'j' already"),
            (lambda: busy.partitions("j", ["b"], idle), "has the group 'j' already"),
            (lambda: supervisor.partitions("g", "ab", idle), "names must be a list"),
            (lambda: supervisor.job("j", idle, every="daily"), "a period must be"),
        ):
            with pytest.raises((TypeError, ValueError), match=text):
                misuse()
        with pytest.raises(ValueError, match="has no work"):
            await supervisor.run()
        supervisor.queue("q", idle)
        supervisor.stop()
        await supervisor.run()
        assert node.rig.machine.revision == 1
        with pytest.raises(ValueError, match="can be run only once"):
            await supervisor.run()
        with pytest.raises(ValueError, match=r"cannot add .* to a supervisor that has already been started"):
            supervisor.queue("q", idle)

    run_scenario(scenario)
