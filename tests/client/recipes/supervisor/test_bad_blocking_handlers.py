"""Work that needs real threads or processes to go wrong."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from functools import partial
from queue import SimpleQueue

import pytest

import coord
from coord.client.recipes.supervisor import process
from coord.errors import LockLost
from tests.client.recipes.blocking_rig import ManualClock, a_client, ended, in_thread, served
from tests.client.recipes.supervisor.test_bad_handlers import AT_LIMIT, Async, generates, generates_async, idle
from tests.dates import lasting_period
from tests.docs.test_examples import on_asyncio, on_threads

PROGRAM = """
import multiprocessing, os, signal, subprocess, sys, time

import coord
import trio
from coord.client.recipes.supervisor import slots

slots._SIGNAL_LAG_S = 60  # the host may be busy


def fork(child):
    if not (pid := os.fork()):
        child()
    return pid


async def main():
    async with coord.connect() as client:

        async def work(item):
            if item.value == b"runs":
                subprocess.run(["sh", "-c", "echo begun; exec sleep 600"], check=True)
            with multiprocessing.get_context("fork").Pool(1) as pool:
                assert pool.apply(signal.set_wakeup_fd, [-1]) == -1
            pids = [fork(lambda: sys.exit(7))]
            for _ in range(5):
                pids.append(fork(lambda: time.sleep(600)))
                os.kill(pids[-1], signal.SIGTERM)
            pids.append(fork(lambda: 1 / 0))
            if not (pid := os.fork()):
                return
            print([os.waitstatus_to_exitcode(os.waitpid(one, 0)[1]) for one in [*pids, pid]], flush=True)

        supervisor = client.supervisor(ttl=600)
        supervisor.queue("q", work, attempts=1)
        await supervisor.main()


trio.run(main)
"""


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("translate", [str, on_asyncio, on_threads])
def test_children_have_their_own_signals_and_a_stop_of_all_uses_no_attempt(translate, monkeypatch):
    with served() as (_, listener), a_client(listener) as client:
        monkeypatch.setenv("COORD_ENDPOINTS", listener.endpoint)
        queue = client.queue("q")
        command = [sys.executable, "-c", translate(PROGRAM)]
        for value in (b"forks", b"runs"):
            queue.put(value)
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as program:
            try:
                assert program.stdout.readline() == f"{[7, *[-15] * 5, 1, 0]}\n"
                assert program.stdout.readline() == "begun\n"
                os.killpg(program.pid, signal.SIGTERM)
                assert program.wait(60) == 0
            finally:
                if program.poll() is None:
                    os.killpg(program.pid, signal.SIGKILL)
        with client.session() as session, queue.claim(session, wait=0) as item:
            assert (item.value, item.attempt) == (b"runs", 1)


def test_stuck_threads_lose_their_items_and_fail_the_supervisor_at_their_bound(monkeypatch):
    monkeypatch.setattr("coord.client.recipes.supervisor.slots.WIND_DOWN_S", 0.01)
    monkeypatch.setattr("coord.client.recipes.supervisor.blocking.STUCK_THREADS_MAX", 1)
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)  # the failure replaces it
    with served() as (_, listener), a_client(listener) as client:
        queue = client.queue("q")
        supervisor = client.supervisor()
        held = []
        may_end = threading.Event()
        for _ in range(3):
            queue.put(b"")
        supervisor.queue("q", lambda item: (held.append(item), may_end.wait()), attempts=1, time_limit=0.01)
        thread, raised = in_thread(supervisor.run)
        try:
            ended(thread)
            assert "2 threads are still hanging" in str(raised[0])
            assert (len(held), len(queue.list_set_aside()), queue.get(60)) == (2, 2, b"")
            assert held[0].lost.is_set()
            with pytest.raises(LockLost, match="time limit"):
                client.put("k", b"", fence=held[0])
        finally:
            supervisor.stop(0)
            may_end.set()


def test_the_bound_on_stuck_threads_counts_beside_the_slots(monkeypatch):
    monkeypatch.setattr("coord.client.recipes.supervisor.slots.WIND_DOWN_S", 0.01)
    monkeypatch.setattr("coord.client.recipes.supervisor.blocking.STUCK_THREADS_MAX", 2)
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)  # the failure replaces it
    may_end = threading.Event()
    with served() as (_, listener), a_client(listener) as client:
        for _ in range(20):
            client.queue("q").put(b"")
        supervisor = client.supervisor(grace=0)
        supervisor.queue("q", lambda _: may_end.wait(), concurrency=5, attempts=1, time_limit=0.01)
        thread, raised = in_thread(supervisor.run)
        try:
            ended(thread)
            assert str(raised[0]).startswith("7 threads are still hanging")
        finally:
            supervisor.stop(0)
            may_end.set()


HANGS_IN_AN_EXECUTOR = """
import concurrent.futures, sys, time

import coord
from coord.client.recipes.supervisor import blocking

blocking.STUCK_THREADS_MAX = 0
executor = concurrent.futures.ThreadPoolExecutor()
supervisor = coord.connect_sync(sys.argv[1], timeout=60).supervisor()
supervisor.job("j", lambda run: executor.submit(time.sleep, 600).result(), every="1d", time_limit=0.01)
"""


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("last_line", ["supervisor.main()", "with executor: supervisor.main()", "supervisor.run()"])
def test_a_worker_that_has_failed_ends_although_python_waits_for_its_executor(last_line):
    with served() as (_, listener):
        words = [sys.executable, "-c", HANGS_IN_AN_EXECUTOR + last_line, listener.endpoint]
        done = subprocess.run(words, capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 1
    assert "most recently in the work on job 'j': restart the worker" in done.stderr


def test_only_a_program_that_dies_of_the_failure_has_its_exit_limited(monkeypatch):
    calls = []
    failure = RuntimeError()
    other = RuntimeError()
    monkeypatch.setattr(sys, "excepthook", lambda _kind, error, _trace: calls.append(error))
    monkeypatch.setattr(process, "limit_exit", lambda: calls.append("limit"))
    process.limit_exit_if_uncaught(failure)
    for error in (other, failure):
        sys.excepthook(RuntimeError, error, None)
    assert calls == [other, "limit", failure]


def test_work_that_blocks_the_event_loop_beyond_its_limit_cannot_write_or_succeed():
    async def main(endpoint):
        async with coord.connect(endpoint) as client:
            supervisor = client.supervisor(ttl=600)
            refused = []

            async def work(item):
                time.sleep(0.02)  # noqa: ASYNC251
                if item.value == b"writes":
                    supervisor.stop()
                    with pytest.raises(LockLost, match="time limit"):
                        await client.put("k", b"", fence=item)
                    refused.append(item.value)

            for value in (b"returns", b"writes"):
                await client.queue("q").put(value)
            supervisor.queue("q", work, attempts=1, time_limit=0.01)
            await supervisor.run()
            return refused, ["time limit" in item.error for item in await client.queue("q").list_set_aside()]

    with served() as (_, listener):
        assert asyncio.run(main(listener.endpoint)) == ([b"writes"], [True, True])


@pytest.mark.parametrize(
    ("looks", "status"),
    [(lambda _: None, "succeeded"), (lambda run: run.lost.wait(), "lost"), (lambda run: run.is_lost, "lost")],
)
def test_a_thread_that_outlasts_its_session_is_recorded_unless_it_knew(looks, status):
    clock = ManualClock()
    with served() as (node, listener), a_client(listener, clock=clock) as client:
        supervisor = client.supervisor()
        runs = SimpleQueue()
        may_end = threading.Event()

        def work(run):
            client.put("k", b"", fence=run)
            runs.put(run)
            may_end.wait()
            looks(run)

        supervisor.job("j", work, every=lasting_period())
        thread, raised = in_thread(supervisor.run)
        runs.get(timeout=60)
        clock.advance(client, 100)
        supervisor.stop()
        may_end.set()
        ended(thread)
        for lease in node.leases_left:
            node.expire(lease)
        assert (raised, [run.status for run in client.runs("j")]) == ([], [status])


def test_a_thread_that_a_limit_refuses_is_called_again_with_a_valid_fence(monkeypatch):
    monkeypatch.setattr("coord.client.recipes.supervisor.routines._REFUSED_PAUSES_S", (0.001,))
    with served() as (_, listener), a_client(listener, timeout=60) as client:
        supervisor = client.supervisor()
        fences = []

        def work(item):
            client.put("k", b"", fence=item)
            fences.append(item.fence)
            if len(fences) == 1:
                raise AT_LIMIT
            supervisor.stop()

        client.queue("q").put(b"a")
        supervisor.queue("q", work, attempts=1)
        supervisor.run()
        assert (fences, client.queue("q").list_set_aside()) == (fences[:1] * 2, [])


def test_async_work_is_refused_and_uses_no_attempt():
    with served() as (_, listener), a_client(listener) as client:
        queue = client.queue("q")
        supervisor = client.supervisor()
        for work in (Async(), partial(Async()), generates, generates_async):
            with pytest.raises(TypeError, match="must be a regular function"):
                supervisor.queue("q", work)
        queue.put(b"a")
        supervisor.queue("q", lambda item: idle(item))
        with pytest.raises(TypeError, match="must be a regular function"):
            supervisor.run()
        with client.session() as session, queue.claim(session, wait=0) as item:
            assert item.attempt == 1
