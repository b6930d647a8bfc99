"""What the supervisor does with threads and with signals. `test_supervisor.py` also runs on the client's thread."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from queue import SimpleQueue

import pytest
import trio

import coord
from coord.errors import ClientClosed, LockLost
from tests.client.recipes.blocking_rig import a_client, ended, in_thread, served, wait_until
from tests.dates import lasting_period
from tests.docs.test_examples import on_asyncio, on_threads

PROGRAM = """
import coord
import trio


async def main():
    async with coord.connect() as client:

        async def work(item):
            print(item.value.decode() + chr(10), end="", flush=True)  # one write, because threads print at once
            if (item.value, item.attempt) == (b"short", 1):
                raise OSError("the disk is busy")
            while item.value == b"long" or await client.get("go") is None:
                await trio.sleep(0.02)

        supervisor = client.supervisor(grace=60)
        supervisor.queue("q", work, concurrency=2)
        supervisor.partitions("g", ["a"], lambda _: client.get("go"))
        await supervisor.main()


trio.run(main)
"""


def test_work_gets_blocking_objects_with_a_fence_and_keeps_its_thread(caplog):
    with served() as (node, listener), a_client(listener) as client:
        seen = SimpleQueue()

        def work(held):
            client.put("k", b"v", fence=held)
            seen.put((held, held.lost.is_set(), threading.current_thread()))
            if isinstance(held, coord.BlockingItem) and held.attempt == 1:
                sys.exit(1)

        for add, kind, count in (
            (lambda one: one.queue("q", work), coord.BlockingItem, 2),
            (lambda one: one.job("j", work, every=lasting_period()), coord.BlockingRun, 1),
            (lambda one: one.partitions("g", ["a"], work), coord.BlockingPartition, 1),
        ):
            client.queue("q").put(b"a")
            add(supervisor := client.supervisor())
            thread, raised = in_thread(supervisor.run)
            ((was_lost, its_thread),) = {(calls := seen.get(timeout=5))[1:] for _ in range(count)}
            supervisor.stop()
            ended(thread)
            ended(its_thread)
            assert (isinstance(calls[0], kind), was_lost, calls[0].lost.is_set(), raised) == (True, False, True, [])
        assert (node.leases_left, node.keys_below(b"q/held/")) == ([], [])
        assert [run.status for run in client.runs("j")] == ["succeeded"]
        assert "the work function raised SystemExit(1)" in caplog.text
        with pytest.raises(TypeError, match="must be a regular function"):
            supervisor.queue("q", trio.sleep)
        with pytest.raises(TypeError, match="one argument"):
            supervisor.queue("q", lambda: None)


def test_a_stop_waits_for_threads_until_the_grace_period_ends():
    with served() as (node, listener), a_client(listener) as client:
        held = SimpleQueue()
        may_end = threading.Event()

        def work(one):
            held.put(one)
            may_end.wait()

        client.queue("q").put(b"a")
        supervisor = client.supervisor()
        supervisor.queue("q", work)
        supervisor.partitions("g", ["a"], work)
        thread, raised = in_thread(supervisor.run)
        item, partition = sorted((held.get(timeout=5) for _ in range(2)), key=lambda one: one.name == "a")
        supervisor.stop()
        assert partition.lost.wait(5)
        client.put("k", b"v", fence=item)
        assert client.get(partition.key) is not None
        supervisor.stop(0)
        ended(thread)
        assert (raised, node.leases_left, item.lost.is_set()) == ([], [], True)
        with pytest.raises(LockLost, match="its supervisor is shutting down"):
            client.put("k", b"v", fence=item)
        may_end.set()
        with client.session() as session, client.queue("q").claim(session, wait=0) as item:
            assert item.attempt == 1


def test_an_item_that_its_work_hands_back_is_not_done():
    with served() as (_, listener), a_client(listener) as client:
        queue = client.queue("q")
        supervisor = client.supervisor()
        attempts = []

        def work(item):
            attempts.append(item.attempt)
            if len(attempts) == 2:
                supervisor.stop()
            item.hand_back(delay=0 if len(attempts) == 1 else 3600)

        queue.put(b"a")
        supervisor.queue("q", work)
        thread, raised = in_thread(supervisor.run)
        ended(thread)
        assert (attempts, raised, queue.counts().delayed) == ([1, 1], [], 1)


def test_an_item_is_free_when_hand_back_returns_but_its_slot_is_not():
    with served() as (node, listener), a_client(listener) as client:
        queue = client.queue("q")
        supervisor = client.supervisor()
        handed_back = SimpleQueue()
        may_end = threading.Event()

        def work(item):
            item.hand_back()
            handed_back.put(item.lost.is_set())
            may_end.wait()

        queue.put(b"a")
        supervisor.queue("q", work)
        thread, raised = in_thread(supervisor.run)
        try:
            assert handed_back.get(timeout=5)
            with client.session() as session, queue.claim(session, wait=0) as item:
                assert item.attempt == 1
        finally:
            supervisor.stop()
            may_end.set()
        ended(thread)
        assert (raised, handed_back.empty(), node.keys_below(b"q/")) == ([], True, [])


def test_work_that_returns_because_it_is_lost_is_no_success():
    with served() as (_, listener), a_client(listener) as client:
        runs = SimpleQueue()
        supervisor = client.supervisor()
        supervisor.job("j", lambda run: (runs.put(run), run.lost.wait()), every=lasting_period())
        thread, _ = in_thread(supervisor.run)
        runs.get(timeout=5)
        supervisor.stop(0)
        ended(thread)
        assert [run.status for run in client.runs("j")] == ["failed"]


class Odd(BaseException):
    pass


@pytest.mark.parametrize("error", [Odd, asyncio.CancelledError])
def test_under_asyncio_work_fails_by_any_exception_of_its_own(error):
    async def main(endpoint):
        async with coord.connect(endpoint) as client, asyncio.timeout(10):
            supervisor = client.supervisor()

            async def work(item):
                if item.value == b"bad":
                    raise error
                supervisor.stop(0)
                await asyncio.sleep(60)

            for value in (b"bad", b"good"):
                await client.queue("q").put(value)
            supervisor.queue("q", work, attempts=1)
            await supervisor.run()
            return [item.value for item in await client.queue("q").list_set_aside()]

    with served() as (_, listener):
        assert asyncio.run(main(listener.endpoint)) == [b"bad"]


async def catches_the_error_of_a_task_group():
    async def fail():
        await asyncio.sleep(0)
        raise OSError

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())


async def cancels_its_task():
    asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
    await asyncio.sleep(60)


async def leaves_a_cancellation_behind():
    asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "set_aside"),
    [(catches_the_error_of_a_task_group, []), (cancels_its_task, [b"first"]), (leaves_a_cancellation_behind, [])],
)
def test_under_asyncio_a_cancellation_by_the_work_ends_no_slot(first, set_aside):
    async def main(endpoint):
        async with coord.connect(endpoint) as client, asyncio.timeout(60):
            supervisor = client.supervisor()
            once = [first]

            async def work(item):
                if item.value == b"last":
                    supervisor.stop()
                elif once:
                    await once.pop()()
                else:
                    assert first is leaves_a_cancellation_behind, "only that one interrupts the record"

            for value in (b"first", b"last"):
                await client.queue("q").put(value)
            supervisor.queue("q", work, attempts=1)
            await supervisor.run()
            return [item.value for item in await client.queue("q").list_set_aside()]

    with served() as (_, listener):
        assert asyncio.run(main(listener.endpoint)) == set_aside


def test_under_asyncio_a_cancellation_of_all_tasks_uses_no_attempt():
    async def main(endpoint):
        async with coord.connect(endpoint) as client:
            supervisor = client.supervisor()
            running = asyncio.Queue()

            async def work(item):
                running.put_nowait(asyncio.current_task())
                await asyncio.sleep(60)

            await client.queue("q").put(b"item")
            supervisor.queue("q", work, attempts=1)
            whole = asyncio.create_task(supervisor.run())
            # The work hears of it first.
            for task in (await running.get(), whole):
                task.cancel()
            await asyncio.wait([whole])
            return await client.queue("q").list_set_aside()

    with served() as (_, listener):
        assert asyncio.run(main(listener.endpoint)) == []


def test_closing_the_client_ends_it_and_main_needs_the_main_thread():
    with served() as (_, listener), a_client(listener) as client:
        owned = SimpleQueue()
        supervisor = client.supervisor()
        supervisor.partitions("g", ["a"], lambda partition: (owned.put(partition), partition.lost.wait()))
        thread, raised = in_thread(supervisor.main)
        ended(thread)
        assert "must be called from the main thread, because it handles signals" in str(raised[0])
        thread, raised = in_thread(supervisor.run)
        partition = owned.get(timeout=5)
        client.close()
        ended(thread)
        assert [type(error) for error in raised] == [ClientClosed]
        assert partition.lost.wait(5)


def test_an_exception_from_a_signal_handler_comes_after_the_handover():
    with served() as (node, listener), a_client(listener) as client:

        def interrupt(item):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            item.lost.wait()

        client.queue("q").put(b"a")
        supervisor = client.supervisor()
        supervisor.queue("q", interrupt)
        before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
        try:
            with pytest.raises(KeyboardInterrupt):
                supervisor.run()
        finally:
            signal.signal(signal.SIGUSR1, before)
        assert node.leases_left == []


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("translate", [str, on_asyncio, on_threads])
def test_the_main_program_finishes_after_sigterm_and_hands_over_at_ctrl_c(translate, monkeypatch):
    with served() as (node, listener), a_client(listener) as client:
        monkeypatch.setenv("COORD_ENDPOINTS", listener.endpoint)
        queue = client.queue("q")
        command = [sys.executable, "-W", "error", "-c", translate(PROGRAM)]
        for value in (b"short", b"long", b"new"):
            queue.put(value)

        def has(prefix):
            return len(list(client.range(prefix, prefix=True)))

        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as program:
            try:
                assert sorted(program.stdout.readline() for _ in range(3)) == ["long\n", "short\n", "short\n"]
                wait_until(lambda: has("g/partitions/owner/"), timeout_s=60)
                program.terminate()
                wait_until(lambda: not has("g/partitions/owner/"), timeout_s=60)
                program.terminate()
                client.put("go", b"")
                wait_until(lambda: has("q/held/item-") == 1, timeout_s=60)
                program.send_signal(signal.SIGINT)
                printed, logged = program.communicate(timeout=30)
            finally:
                program.kill()
        assert (program.returncode, printed, node.leases_left) == (0, "", [])
        assert "OSError: the disk is busy" in logged
        assert [queue.get(timeout=5) for _ in range(2)] == [b"long", b"new"]
