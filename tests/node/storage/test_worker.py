"""The worker, whose thread runs blocking jobs."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
import trio

from coord.disk import RealDisk, note_write_ended, write_zeros
from coord.limits import MIB
from coord.loops.poller import current_poller
from coord.node.storage.worker import ThreadWorker, run_on_worker
from coord.store.lmdb.engine import open_engine


@pytest.mark.parametrize("poller", [current_poller, lambda: None], ids=["epoll", "no epoll"])
def test_jobs_run_in_order_and_complete_on_the_loop(
    monkeypatch: pytest.MonkeyPatch, poller: Callable[[], object]
) -> None:
    monkeypatch.setattr("coord.node.storage.worker.current_poller", poller)

    async def main() -> list[object]:
        worker = ThreadWorker("test")
        completions: list[object] = []
        finished = trio.Event()

        def fail() -> None:
            raise OSError("no")

        worker.submit(lambda: completions.append("first"), completions.append)
        worker.submit(fail, lambda error: (completions.append(type(error)), finished.set()))
        await finished.wait()
        assert worker.close()
        return completions

    assert trio.run(main) == ["first", None, OSError]


def test_a_job_is_timed_in_its_thread_and_a_busy_loop_adds_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [100.0]
    seen = []
    monkeypatch.setattr("coord.node.storage.worker.perf_counter", lambda: now[0])

    async def main() -> None:
        worker = ThreadWorker("test")
        finished = trio.Event()

        def job() -> None:
            now[0] += 2
            seen.append(worker.busy_for_s)

        worker.submit(job, lambda _: (seen.append(worker.took_s), finished.set()))
        assert worker.close()
        now[0] += 30  # the job has ended, and the loop has not run since
        seen.append(worker.busy_for_s)
        await finished.wait()

    trio.run(main)
    assert seen == [2, 0, 2]


def test_each_write_of_a_job_is_timed_by_itself(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    now = [100.0]
    seen = []
    monkeypatch.setattr("coord.node.storage.worker.perf_counter", lambda: now[0])

    async def main() -> None:
        worker = ThreadWorker("test")

        def take_a_second() -> None:
            now[0] += 1
            seen.append(worker.busy_for_s)

        def slow(call: Callable[..., object]) -> Callable[..., object]:
            return lambda *arguments: (take_a_second(), call(*arguments))[1]

        def job() -> None:
            disk = RealDisk()
            with closing(disk.create(tmp_path / "file")) as file:
                write_zeros(file, 0, 3 * MIB)
                file.write(0, [b"a"])
                file.truncate(1)
            disk.sync_directory(tmp_path)
            with closing(open_engine(disk, tmp_path / "store")) as engine, closing(engine.stage()) as stage:
                for key in (b"a", b"b"):
                    take_a_second()
                    stage.put("leases", [key], [b"value"])
                take_a_second()
                engine.sync()
                take_a_second()

        for name in ("pwritev", "fsync", "fdatasync", "ftruncate"):
            monkeypatch.setattr(os, name, slow(getattr(os, name)))
        await run_on_worker(worker, job)
        assert (worker.took_s, worker.busy_for_s) == (len(seen), 0)
        assert worker.close()

    trio.run(main)
    assert len(seen) > 10
    assert set(seen) == {1}


def test_a_write_between_two_jobs_does_not_make_the_worker_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    """The thread drops a job when it takes the next one, and that can close a file."""
    now = [100.0]
    seen = []
    monkeypatch.setattr("coord.node.storage.worker.perf_counter", lambda: now[0])

    async def main() -> None:
        worker = ThreadWorker("test")

        class Job:
            def __call__(self) -> None:
                pass

            def __del__(self) -> None:
                note_write_ended()
                now[0] += 30
                seen.append((threading.current_thread().name, worker.busy_for_s))

        submitted = threading.Event()
        worker.submit(submitted.wait, lambda _: None)
        worker.submit(Job(), lambda _: None)
        submitted.set()
        assert worker.close()

    trio.run(main)
    assert seen == [("test", 0)]


def test_the_poller_counts_each_job_until_its_completion() -> None:
    """While a thread runs a job, the poller leaves the interpreter to that thread."""

    async def main() -> None:
        worker = ThreadWorker("test")
        poller = current_poller()
        assert poller is not None
        completions: list[int] = []
        finished = trio.Event()
        go_on = threading.Event()

        worker.submit(go_on.wait, lambda _: completions.append(poller.thread_jobs))
        worker.submit(lambda: None, lambda _: (completions.append(poller.thread_jobs), finished.set()))
        assert poller.thread_jobs == 2
        go_on.set()
        await finished.wait()
        assert completions == [1, 0]
        assert worker.close()

    trio.run(main)


def test_no_job_runs_on_the_loop_however_fast_the_others_were() -> None:
    """S54: the next one may stall."""
    threads: set[str] = set()

    async def main() -> None:
        worker = ThreadWorker("test")
        send, receive = trio.open_memory_channel[BaseException | None](1)
        for _ in range(200):
            worker.submit(lambda: threads.add(threading.current_thread().name), send.send_nowait)
            assert await receive.receive() is None
        assert worker.close()

    trio.run(main)
    assert threads == {"test"}


def test_close_does_not_wait_for_a_job_that_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    """A disk that does not answer must not keep a node from ending."""
    monkeypatch.setattr("coord.node.storage.worker.CLOSE_TIMEOUT_S", 0.05)
    answers = threading.Event()

    async def main() -> bool:
        worker = ThreadWorker("test")
        worker.submit(lambda: answers.wait(30) and None, lambda error: None)
        is_closed = worker.close()
        answers.set()
        return is_closed

    assert trio.run(main) is False


def test_the_thread_ends_if_its_job_outlives_the_loop() -> None:
    answers = threading.Event()

    async def main() -> ThreadWorker:
        worker = ThreadWorker("test")
        worker.submit(answers.wait, lambda error: None)
        return worker

    thread = trio.run(main)._thread
    answers.set()
    thread.join(10)
    assert not thread.is_alive()
