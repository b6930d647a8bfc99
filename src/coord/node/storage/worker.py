"""Threads for blocking jobs: one for the log, one for the store, one that prepares segments.

Completions run on the loop, in the order of submission. `Worker` is part of the node's environment: a simulated worker
finishes after a seeded delay, and so shows the races of real threads (law 10).

S54: no job runs on the loop, however fast the disk has been. Nothing announces a stall, and a loop that waits for the
disk renews no lease.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from time import perf_counter
from typing import TypeVar

import trio

from coord.node.core.ports import Done, Job, Worker
from coord.runtime.poller import current_poller

CLOSE_TIMEOUT_S = 5.0
"""A hung disk must not keep the process from ending. The next start recovers as after a crash."""

T = TypeVar("T")


def ignore(_: BaseException | None) -> None:
    """Ignore how a job ended. This is for jobs that clean up: the next start removes what they leave."""


async def run_on_worker(worker: Worker, job: Callable[[], T]) -> T:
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
    """A worker with its own thread. That costs half of `trio.to_thread`, which sets up a context for every job."""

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
        """See `Worker`."""
        began = self._began
        return 0.0 if began is None else perf_counter() - began

    def submit(self, job: Job, done: Done) -> None:
        """See `Worker`."""
        if self._poller is not None:
            self._poller.thread_jobs += 1
        self._jobs.put((job, done))

    def close(self) -> bool:
        """See `Worker`."""
        self._jobs.put(None)
        self._thread.join(CLOSE_TIMEOUT_S)
        return not self._thread.is_alive()

    def _run(self) -> None:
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
