"""The supervisor of the blocking client.

It waits for items and locks on the client's background thread, where a stop can cancel a wait at once. Only the
program's work functions run in separate threads.

It has a file of its own, so that an async program does not load the blocking client.
"""

from __future__ import annotations

import queue
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from datetime import timedelta
from functools import partial
from typing import Any, Final

from coord.client.arguments import checked
from coord.client.default_fence import in_these_blocks
from coord.client.log import LOG
from coord.client.recipes.bridge import run_to_end, settle
from coord.client.recipes.jobs.run import BlockingRun
from coord.client.recipes.lock.held import Held, HeldByThread
from coord.client.recipes.lock.lock import BlockingOwned, Owned
from coord.client.recipes.lock.session_pool import pool_of
from coord.client.recipes.partitions import BlockingPartition
from coord.client.recipes.queue.claim import ATTEMPTS, RETRY_DELAYS_S
from coord.client.recipes.queue.item import BlockingItem
from coord.client.recipes.session import BlockingSession, Session
from coord.client.recipes.supervisor import routines
from coord.client.recipes.supervisor.process import as_main_program, limit_exit, limit_exit_if_uncaught
from coord.client.recipes.supervisor.slots import Handler, NotRun, Slots
from coord.client.recipes.supervisor.supervisor import logging_failure
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.client.sync.portal import Portal
from coord.client.txn import Key
from coord.client.work_functions import TAKES_PLAIN, is_undone, require_one_argument, require_plain
from coord.errors import ThreadsStuck

STUCK_THREADS_MAX: Final = 32
"""The supervisor fails when a queue or job has this many threads, plus its concurrency, still running past their time
limit."""


class BlockingSupervisor:
    """Runs queue handlers, partitions and periodic jobs until it is stopped; made by `BlockingClient.supervisor`.

        supervisor = client.supervisor()
        supervisor.queue("images", resize, concurrency=4)
        supervisor.job("report", report, every="1h")
        supervisor.main()

    It opens a new session after a loss, and outlasts any outage. An error of the work is logged to `coord.client`, and
    ends nothing else.

    Work runs in threads, which cannot be cancelled. If it is lost or handed over, its `lost` is set. Its writes fail
    once it is lost, or the handover is done. A thread that outlasts the grace period does not keep the program from
    ending.
    """

    def __init__(self, session: BlockingSession, grace: float) -> None:
        self._ttl_s = session._holder.requested_ttl_s
        self._driver: BlockingDriver = session._holder.driver
        self._slots = Slots(grace)
        self._pool = _Pool()
        self._perform = _perform

    @checked
    def queue(
        self,
        name: Key,
        work: Callable[[BlockingItem], object],
        *,
        concurrency: int = 1,
        attempts: int = ATTEMPTS,
        retry_delays: Iterable[float] = RETRY_DELAYS_S,
        time_limit: float | None = None,
    ) -> None:
        """Run `work(item)` for the items of a queue, `concurrency` at a time.

        Work that lasts longer than `time_limit` seconds counts as a failed attempt, and loses its claim on the item.
        The other arguments are as for `Queue.claim`.
        """
        handler = self._in_thread(work, BlockingItem, concurrency)
        self._slots.add(*routines.consumers(name, handler, concurrency, attempts, retry_delays, time_limit))

    @checked
    def partitions(self, group: Key, names: Iterable[Key], work: Callable[[BlockingPartition], object]) -> None:
        """Run `work(partition)` for this process's share of `names`, as `Session.partitions` does.

        Work that raises keeps its name, and begins again after a pause that grows from 1 s to 30 s.
        """
        self._slots.add_only("group", group, routines.member(group, names, self._in_thread(work, BlockingPartition)))

    @checked
    def job(
        self,
        name: Key,
        work: Callable[[BlockingRun], object],
        *,
        every: float | str | timedelta | None = None,
        cron: str | None = None,
        timezone: str | None = None,
        start_within: float | str | timedelta | None = None,
        at_most_once: bool = False,
        time_limit: float | None = None,
    ) -> None:
        """Run `work(run)` in one process of many, once for each period, as `Session.once` does.

        The current period counts too. Unless `at_most_once` is set, work that raises, or lasts longer than `time_limit`
        seconds, is tried again while its period lasts. The pause before that grows from 1 s to 10 minutes.

        With `start_within`, no run or retry begins later than that after its period's firing.
        """
        handler = self._in_thread(work, BlockingRun)
        self._slots.add_only(
            "job", name, routines.caller(name, handler, every, cron, timezone, start_within, at_most_once, time_limit)
        )

    def run(self) -> None:
        """Run the work, and return after `stop`. It installs no signal handlers.

        An error that retrying cannot fix, such as `PermissionDenied`, also stops the supervisor, and is then raised. An
        exception from a signal handler, such as Ctrl-C, hands all work over to other processes at once.
        """
        portal = self._driver.portal
        self._perform = in_these_blocks(_perform)
        try:
            run_to_end(portal, partial(self._serve, portal))
        except ThreadsStuck as error:
            limit_exit_if_uncaught(error)
            raise
        finally:
            self._pool.close()

    @checked
    def stop(self, grace: float | None = None) -> None:
        """Stop taking new work, and give running items and jobs `grace` seconds to finish.

        None means the supervisor's own `grace`. Work that is still running then is handed over to other processes,
        which uses no attempt. Work on partitions never finishes by itself, so it is told to end at once. The call does
        not wait.

        Any thread may call it, and so may a signal handler.
        """
        self._driver.portal.post(partial(self._slots.stop, self._slots.grace_of(grace)))

    def main(self) -> None:
        """Run as the main program: like `run`, but SIGTERM and Ctrl-C call `stop`.

        A second Ctrl-C ends the grace period. Warnings and errors go to standard error, unless the program has set up
        `logging`.
        """
        self._slots.takes_signals = True
        with as_main_program(lambda at_once: self.stop(0 if at_once else None)):
            try:
                self.run()
            except ThreadsStuck as error:
                limit_exit()
                # Log the error now, because the forced exit may come before a traceback is printed.
                LOG.error("the process is exiting, because %s", error)
                raise

    async def _serve(self, portal: Portal) -> None:
        await self._slots.run(Session(pool_of(portal), self._ttl_s))

    def _in_thread(self, work: Callable[[Any], object], kind: type[BlockingOwned], slots: int = 1) -> Handler:
        """Return an async handler that runs `work` in a pool thread, and waits for it.

        `kind` is the blocking class of the item, run or partition, which is what `work` receives.
        """
        require_plain(work)
        require_one_argument(work)
        stuck: set[Future[None]] = set()

        async def handle(owned: Owned) -> None:
            held = owned._held
            loop = self._slots.loop
            twin = HeldByThread(self._driver, held)
            outcome = self._pool.submit(partial(self._perform, self._driver, work, kind(twin)))
            ended = loop.event()
            outcome.add_done_callback(lambda _: self._driver.post(ended.set))
            self._slots.timer.when_stuck(held, ended.set)
            try:
                await ended.wait()
            except BaseException:
                twin.ask_to_stop(held.why_lost or "its supervisor is shutting down")
                # Keep waiting for the thread, at most until the grace period ends. While it runs, its partition must
                # not move to another worker, and its slot must not take another item.
                with self._slots.until_grace_ends(loop.scope(shield=True)):
                    await ended.wait()
                    self._leave_running(held, outcome, stuck, slots)
                raise
            twin.end("its work has ended")
            if isinstance(outcome.exception(), NotRun):
                self._slots.fail(
                    TypeError(
                        f"{TAKES_PLAIN}, but {work!r:.60} returned a coroutine or generator, which would never run"
                    )
                )
            outcome.result()

        return handle

    def _leave_running(self, held: Held, outcome: Future[None], stuck: set[Future[None]], slots: int) -> None:
        """Track a thread whose work hangs past its time limit, and fail the supervisor if too many have piled up.

        The allowed number is raised by `slots`, the concurrency of the queue or job, because one database stall can
        make all of its threads hang at once.
        """
        stuck.add(outcome)
        outcome.add_done_callback(stuck.discard)
        if (count := len(stuck)) >= STUCK_THREADS_MAX + slots:
            text = (
                f"{count} threads are still hanging after their time limit, most recently in the work on {held.name}: "
                "restart the worker"
            )
            self._slots.fail(ThreadsStuck(text))


def _perform(driver: BlockingDriver, work: Callable[[Any], object], owned: Owned) -> None:
    held = owned._held
    # Log failures here, in the work's thread. A logging handler may be slow, and on the client's thread it would delay
    # the renewal of leases.
    with logging_failure(held), held.as_block(driver):
        result = work(owned)
    if is_undone(result):
        raise NotRun
    held.note_return()


class _Pool:
    """A pool of daemon threads. They are reused, so that work keeps its thread-local database connections.

    A `ThreadPoolExecutor` would not do, because Python waits for its threads at exit, even if they hang.
    """

    def __init__(self) -> None:
        # Look up `queue.SimpleQueue` now and not at import time, because gevent may have patched it since.
        self._calls: queue.SimpleQueue[tuple[Future[None], Callable[[], None]] | None] = queue.SimpleQueue()
        self._threads = 0
        self._running: set[Future[None]] = set()

    def submit(self, call: Callable[[], None]) -> Future[None]:
        """Run `call` in an idle thread, or in a new one if all are busy. Only the client's thread may call this."""
        if len(self._running) >= self._threads:
            threads.start(self._serve, name="coord work")
            self._threads += 1
        outcome: Future[None] = Future()
        self._running.add(outcome)
        outcome.add_done_callback(self._running.remove)
        self._calls.put((outcome, call))
        return outcome

    def close(self) -> None:
        """Tell each thread to exit once it has finished its current call. This does not wait."""
        for _ in range(self._threads):
            self._calls.put(None)

    def _serve(self) -> None:
        while (task := self._calls.get()) is not None:
            settle(*task)
