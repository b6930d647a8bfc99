"""Worker threads for blocking disk jobs, such as writing the log, flushing the store and preparing segments.

Completion callbacks run on the event loop, in the order of submission. `Worker` is part of the node's environment, so
that a simulator can substitute a worker that finishes after a seeded delay and reproduces the races of real threads
(law 10).

S54: no job ever runs on the event loop, however fast the disk has been so far. Disks stall without warning, and a loop
that is blocked on the disk cannot renew leases.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from time import perf_counter

import trio

from coord.disk import watch_writes
from coord.loops.poller import current_poller
from coord.node.core.ports import Done, Job, Worker

CLOSE_TIMEOUT_S = 5.0
"""How long `close` waits for the thread, so that a hung disk cannot keep the process from exiting. The next start then
recovers as it would after a crash."""


def ignore(_: BaseException | None) -> None:
    """Ignore the outcome of a job. This callback is for jobs whose failure is harmless, such as cleanups."""


async def run_on_worker[T](worker: Worker, job: Callable[[], T]) -> T:
    """Run `job` on a worker. Return what it returns, or raise what it raises.

    If this call is cancelled, the job still runs. To undo it, submit another job after it.
    """
    outcome: list[T] = []
    failure: BaseException | None = None
    is_done = trio.Event()

    def done(error: BaseException | None) -> None:
        nonlocal failure
        failure = error
        is_done.set()

    worker.submit(lambda: outcome.append(job()), done)
    await is_done.wait()
    if failure is not None:
        raise failure
    return outcome[0]


class ThreadWorker:
    """A worker with its own thread.

    A job costs half as much here as with `trio.to_thread`, which sets up a context for every job.
    """

    def __init__(self, name: str) -> None:
        self._poller = current_poller()
        self._token = trio.lowlevel.current_trio_token()
        self._jobs: SimpleQueue[tuple[Job, Done] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._began: float | None = None
        self.took_s = 0.0
        self._thread.start()

    @property
    def busy_for_s(self) -> float:
        """How long the current job has been running since its last write ended, or 0 if there is no job."""
        began = self._began
        return 0.0 if began is None else perf_counter() - began

    def submit(self, job: Job, done: Done) -> None:
        """Run `job` on the worker thread, then call `done` on the event loop with the job's exception or None."""
        if self._poller is not None:
            self._poller.thread_jobs += 1
        self._jobs.put((job, done))

    def close(self) -> bool:
        """Finish the submitted jobs and stop the thread. Return False if it has not ended within the timeout."""
        self._jobs.put(None)
        self._thread.join(CLOSE_TIMEOUT_S)
        return not self._thread.is_alive()

    def _restart_clock(self) -> None:
        # Filling a segment of the log takes 64 writes. Timed as one, they would look like a hung write on a disk that
        # is only slow. A file can also be closed between two jobs, which must not make the worker look busy.
        if self._began is not None:
            self._began = perf_counter()

    def _run(self) -> None:
        watch_writes(self._restart_clock)
        while (item := self._jobs.get()) is not None:
            job, done = item
            began = self._began = perf_counter()
            error: BaseException | None = None
            try:
                job()
            except BaseException as caught:
                error = caught
            self._began = None
            finish = partial(self._finish, done, error, perf_counter() - began)
            if self._poller is None or not self._poller.call_soon(finish):
                try:
                    self._token.run_sync_soon(finish)
                except trio.RunFinishedError:
                    return

    def _finish(self, done: Done, error: BaseException | None, took_s: float) -> None:
        self.took_s = took_s
        if self._poller is not None:
            self._poller.thread_jobs -= 1
        done(error)
