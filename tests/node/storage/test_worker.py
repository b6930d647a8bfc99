"""The worker, whose thread runs blocking jobs."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable

import pytest
import trio
from attrs import define, field

from coord.node.storage.worker import QUICK_S, SAVED_S, TRUSTED_S, ThreadWorker
from coord.runtime.poller import current_poller

QUICK_JOBS = round(TRUSTED_S / QUICK_S)
"""After this many jobs that take no time, the worker runs jobs in place."""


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
    now, seen = [100.0], []
    monkeypatch.setattr("coord.node.storage.worker.perf_counter", lambda: now[0])

    async def main() -> None:
        worker, finished = ThreadWorker("test"), trio.Event()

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


def test_the_poller_counts_each_job_until_its_completion() -> None:
    """While a thread runs a job, the poller leaves the interpreter to that thread."""

    async def main() -> None:
        worker, poller = ThreadWorker("test"), current_poller()
        assert poller is not None
        completions: list[tuple[int, int]] = []
        finished = trio.Event()
        go_on = threading.Event()

        def counts() -> tuple[int, int]:
            return poller.thread_jobs, poller.short_jobs

        worker.submit(go_on.wait, lambda _: completions.append(counts()))
        worker.submit(lambda: None, lambda _: (completions.append(counts()), finished.set()), is_short=True)
        assert counts() == (2, 1)
        go_on.set()
        await finished.wait()
        assert completions == [(1, 1), (0, 0)]
        assert worker.close()

    trio.run(main)


@define(eq=False)
class WorkerRig:
    """A worker whose jobs take `takes_s`, and record in which thread they ran."""

    worker: ThreadWorker = field(factory=lambda: ThreadWorker("test"))
    ran_in: list[int] = field(factory=list)
    now: float = 0.0
    takes_s: float = 0.0

    def job(self) -> None:
        self.ran_in.append(threading.get_ident())
        self.now += self.takes_s

    async def do(self, *, is_short: bool = True) -> None:
        finished = trio.Event()
        self.worker.submit(self.job, lambda error: finished.set(), is_short=is_short)
        await finished.wait()

    @property
    def was_here(self) -> bool:
        return self.ran_in[-1] == threading.get_ident()


def with_rig(monkeypatch: pytest.MonkeyPatch, body: Callable[[WorkerRig], Awaitable[None]]) -> None:
    async def main() -> None:
        rig = WorkerRig()
        monkeypatch.setattr("coord.node.storage.worker.perf_counter", lambda: rig.now)
        for _ in range(QUICK_JOBS):
            await rig.do()
            assert not rig.was_here, "it is not known yet to be quick"
        await body(rig)
        assert rig.worker.close()

    trio.run(main)


def test_a_short_job_runs_inline_while_jobs_have_been_quick(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(rig: WorkerRig) -> None:
        await rig.do()
        assert rig.was_here
        await rig.do(is_short=False)
        assert not rig.was_here
        await rig.do()
        assert rig.was_here

    with_rig(monkeypatch, body)


async def run_quick_jobs(rig: WorkerRig) -> None:
    """Run quick jobs until the worker has saved up as much time as it can."""
    rig.takes_s = 0.0
    for _ in range(2 * QUICK_JOBS):
        await rig.do()
    assert rig.was_here


def test_a_disk_that_becomes_slow_moves_jobs_to_the_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    """Slow jobs hold up the loop for as long as was saved up, and then run in the thread until more is saved."""

    async def body(rig: WorkerRig) -> None:
        await run_quick_jobs(rig)
        rig.takes_s = 4 * QUICK_S
        here = 0
        while here <= 1000:
            await rig.do()
            if not rig.was_here:
                break
            here += 1
        assert here * rig.takes_s <= 2 * TRUSTED_S
        for _ in range(QUICK_JOBS):
            await rig.do()
            assert not rig.was_here

    with_rig(monkeypatch, body)


def test_an_occasional_slow_job_keeps_jobs_inline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Running all other jobs in the thread would cost more than the slow one takes."""

    async def body(rig: WorkerRig) -> None:
        await run_quick_jobs(rig)
        for _ in range(20):
            rig.takes_s = 10 * QUICK_S
            await rig.do()
            assert rig.was_here
            rig.takes_s = QUICK_S / 2
            for _ in range(50):
                await rig.do()
                assert rig.was_here

    with_rig(monkeypatch, body)


def test_the_syncs_of_a_virtual_machine_stay_inline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two members that share such a disk measure 0.45 to 0.6 ms. In the thread, a lock would take a quarter longer."""

    async def body(rig: WorkerRig) -> None:
        await run_quick_jobs(rig)
        rig.takes_s = 0.0006
        for _ in range(1000):
            await rig.do()
            assert rig.was_here

    with_rig(monkeypatch, body)


def test_large_job_does_not_count_against_short_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, after a second of large writes, thousands of short ones would run in the thread."""

    async def body(rig: WorkerRig) -> None:
        rig.takes_s = 20 * QUICK_S
        for _ in range(100):
            await rig.do(is_short=False)
        rig.takes_s = 0.0
        await rig.do()
        assert rig.was_here
        for _ in range(2 * QUICK_JOBS):
            await rig.do(is_short=False)
        rig.takes_s = 2 * TRUSTED_S
        await rig.do()
        await rig.do()
        assert not rig.was_here, "nor do quick ones"

    with_rig(monkeypatch, body)


def test_after_a_stall_jobs_run_inline_again_once_enough_were_quick(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(rig: WorkerRig) -> None:
        await run_quick_jobs(rig)
        stalled_s = 8 * TRUSTED_S
        rig.takes_s = stalled_s
        await rig.do()
        assert rig.was_here
        rig.takes_s = 0.0
        jobs = 0
        while not rig.was_here or not jobs:
            await rig.do()
            jobs += 1
        assert jobs * QUICK_S == pytest.approx(stalled_s - TRUSTED_S, abs=3 * QUICK_S)
        rig.takes_s = 60.0
        await rig.do()
        rig.takes_s = 0.0
        for _ in range(round(2 * -SAVED_S[0] / QUICK_S)):
            await rig.do()
            if rig.was_here:
                break
        assert rig.was_here, "a disk that hung once may be trusted again"

    with_rig(monkeypatch, body)


def test_short_job_does_not_overtake_one_in_the_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(rig: WorkerRig) -> None:
        rig.worker.submit(rig.job, lambda error: None)
        await rig.do()
        assert not rig.was_here

    with_rig(monkeypatch, body)


def test_error_of_a_short_job_reaches_its_completion(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(rig: WorkerRig) -> None:
        def fail() -> None:
            raise OSError("no")

        completions: list[BaseException | None] = []
        rig.worker.submit(fail, completions.append, is_short=True)
        assert [type(error) for error in completions] == [OSError]

    with_rig(monkeypatch, body)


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
