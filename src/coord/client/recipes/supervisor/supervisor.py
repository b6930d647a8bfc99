"""The supervisor of the async client, and how both supervisors report the errors of the program's work."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from inspect import isawaitable

from coord.client.arguments import checked
from coord.client.log import LOG
from coord.client.recipes.jobs.run import Run
from coord.client.recipes.lock.held import Held
from coord.client.recipes.lock.lock import Owned
from coord.client.recipes.partitions import Partition
from coord.client.recipes.queue.claim import ATTEMPTS, RETRY_DELAYS_S
from coord.client.recipes.queue.item import Item
from coord.client.recipes.session import Session
from coord.client.recipes.supervisor import routines
from coord.client.recipes.supervisor.process import as_main_program, ending_child
from coord.client.recipes.supervisor.slots import Handler, NotRun, Slots
from coord.client.txn import Key
from coord.client.work_functions import TAKES_ASYNC, is_undone, require_async, require_one_argument
from coord.errors import CoordError
from coord.loops.loop import Loop


class Supervisor:
    """Runs queue handlers, partitions and periodic jobs until it is stopped; made by `Client.supervisor`.

        supervisor = client.supervisor()
        supervisor.queue("images", resize, concurrency=4)
        supervisor.job("report", report, every="1h")
        await supervisor.main()

    It opens a new session after a loss, and outlasts any outage. An error of the work is logged to `coord.client`, and
    ends nothing else.

    Work that is lost or handed over is cancelled.
    """

    def __init__(self, session: Session, grace: float) -> None:
        self._session = session
        self._slots = Slots(grace)

    @checked
    def queue(
        self,
        name: Key,
        work: Callable[[Item], Awaitable[object]],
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
        self._slots.add(*routines.consumers(name, self._logged(work), concurrency, attempts, retry_delays, time_limit))

    @checked
    def partitions(self, group: Key, names: Iterable[Key], work: Callable[[Partition], Awaitable[object]]) -> None:
        """Run `work(partition)` for this process's share of `names`, as `Session.partitions` does.

        Work that raises keeps its name, and begins again after a pause that grows from 1 s to 30 s.
        """
        self._slots.add_only("group", group, routines.member(group, names, self._logged(work)))

    @checked
    def job(
        self,
        name: Key,
        work: Callable[[Run], Awaitable[object]],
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
        self._slots.add_only(
            "job",
            name,
            routines.caller(name, self._logged(work), every, cron, timezone, start_within, at_most_once, time_limit),
        )

    async def run(self) -> None:
        """Run the work, and return after `stop`. It installs no signal handlers.

        An error that retrying cannot fix, such as `PermissionDenied`, also stops the supervisor, and is then raised. A
        cancellation hands all work over to other processes at once.
        """
        self._session._holder.driver.require_own_run()
        await self._slots.run(self._session)

    @checked
    def stop(self, grace: float | None = None) -> None:
        """Stop taking new work, and give running items and jobs `grace` seconds to finish.

        None means the supervisor's own `grace`. Work that is still running then is handed over to other processes,
        which uses no attempt. Work on partitions never finishes by itself, so it is told to end at once. The call does
        not wait.
        """
        self._slots.stop(self._slots.grace_of(grace))

    async def main(self) -> None:
        """Run as the main program: like `run`, but SIGTERM and Ctrl-C call `stop`.

        A second Ctrl-C ends the grace period. Warnings and errors go to standard error, unless the program has set up
        `logging`.
        """
        loop = self._session._holder.driver.loop
        # A signal handler can interrupt the event loop at any point, so it only writes to a socket, which wakes a task
        # that calls `stop`.
        reader, writer = socket.socketpair()

        async def stop_at_signals() -> None:
            while True:
                await loop.wait_readable(reader.fileno())
                self.stop(0 if reader.recv(1)[0] else None)

        failure = None
        self._slots.takes_signals = True
        with reader, writer, as_main_program(lambda at_once: writer.send(bytes([at_once]))):
            async with loop.nursery() as nursery:
                nursery.start_soon(stop_at_signals)
                try:
                    await self.run()
                except Exception as error:
                    failure = error  # re-raised below, because the nursery would wrap it in an exception group
                nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    def _logged(self, work: Handler) -> Handler:
        require_one_argument(work)
        require_async(work)

        async def logged(owned: Owned) -> None:
            with logging_failure(owned._held, partial(_ends_task, self._session._holder.driver.loop)):
                result: object = work(owned)
                if isawaitable(result):
                    await result
                    return
            # The work function returned no awaitable, so it is not async, which could not be detected earlier. Stop the
            # supervisor, but let this call count as a success: the work has already run, and a failure would repeat it.
            self._slots.fail(TypeError(f"{TAKES_ASYNC}, but {work!r:.60} has returned a {type(result).__name__}"))
            if is_undone(result):
                raise NotRun

        return logged


def _ends_task(loop: Loop, error: BaseException) -> bool:
    """Return whether `error` is a real cancellation of this task or an exit of the program, and so must propagate."""
    if isinstance(error, BaseExceptionGroup):
        return any(_ends_task(loop, one) for one in error.exceptions)
    if isinstance(error, loop.cancelled):
        return loop.is_cancelled()
    # These are not failures of the work: a signal handler raises them in whichever task happens to be running.
    return isinstance(error, KeyboardInterrupt | SystemExit | GeneratorExit)


@contextmanager
def logging_failure(held: Held, passes: Callable[[BaseException], bool] = lambda _: False) -> Iterator[None]:
    """Log an exception from the program's work with its traceback, unless it merely results from losing `held`.

    An error that is not an `Exception`, such as `SystemExit`, is converted to `RuntimeError`, unless `passes` returns
    True for it. Otherwise it would end the supervisor's task without counting as a failed attempt.
    """
    try:
        try:
            with ending_child():
                yield
        except BaseException as error:
            if isinstance(error, Exception) or passes(error):
                raise
            raise RuntimeError(
                f"the work function raised {error!r}: to exit the program, call the supervisor's stop() instead"
            ) from error
    except Exception as error:
        if not (held.is_over and isinstance(error, CoordError)):
            LOG.exception("the work on %s has failed", held.name)
        raise
