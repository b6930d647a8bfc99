"""The bridge over which threads use the async recipes, which run on the client's thread.

The state of a recipe belongs to that thread alone. So Ctrl-C cannot interrupt a change of it, and a forked process,
which gets a new thread, begins without any.
"""

from __future__ import annotations

import math
import sys
import time
import weakref
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, Generic, Self, TypeVar

from coord.client.driver import Driver
from coord.client.recipes.runner.aio import run
from coord.client.recipes.runner.skipped_exit import Statement, take_statement, watched_exit
from coord.client.requests import Request
from coord.client.steps import Outcome, Steps, StepsTimeout
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.client.sync.portal import Portal
from coord.errors import ClientClosed, CoordError
from coord.runtime import forks
from coord.runtime.current import current_loop, from_any_thread, weak_task
from coord.runtime.loop import Scope

Value = TypeVar("Value")


class Entered(Generic[Value]):
    """One `async with` block on the client's thread, which other threads enter and leave.

    `make` returns the context manager. `undo` returns the request that takes the place of its exit at the end of the
    interpreter, where the client's thread no longer runs.
    """

    def __init__(
        self,
        driver: BlockingDriver,
        make: Callable[[Portal], AbstractAsyncContextManager[Value]],
        undo: Callable[[Value], Request[Any]],
    ) -> None:
        threads.require_threads()
        self._driver = driver
        self._make = make
        self._undo = undo
        self._forks = forks.count()
        self.portal = driver._usable_portal() or driver._new_portal(has_thread=False)
        self._turn = self.portal.driver.loop.lock()
        """Makes the exit wait for an entry that is being cancelled."""
        self._open: tuple[AbstractAsyncContextManager[Value], Value] | None = None
        self._at_end: object = None
        self.is_abandoned: Callable[[], bool] = lambda: False
        """Tells any thread whether the block's task can never leave it, also before the client's thread has noticed."""
        self._check_task: Callable[[], object] | None = None
        self._entering: Scope | None = None
        self._kept: tuple[weakref.ref[Any], object] | None = None
        """The task of `keep_alive`, and its coroutine."""

    def keep_alive(self, task: weakref.ref[Any]) -> None:
        """Keep the caller's task from the garbage collector while the block lasts. Call this before entering.

        asyncio refers to a waiting task only weakly. The collector would close its coroutine, which leaves the block
        while the program goes on. The coroutine is what this keeps, because that refers to the task only while the task
        waits. To keep a task that has failed would also keep its traceback, and the locks of generators in it.
        """
        if (get_coroutine := getattr(task(), "get_coro", None)) is not None:  # Trio keeps its tasks itself
            self._kept = task, get_coroutine()

    def _check_kept_task(self) -> None:
        """Let go of the task once it cannot run any more. While this is polled, the client refers to the block."""
        task = None if self._kept is None else self._kept[0]()
        if task is None or task.done() or task.get_loop().is_closed():
            self._kept = None
            self.portal.stop_polling(self._check_kept_task)

    def end_with_event_loop(self, report: Callable[[Value | None], object]) -> None:
        """Give the block or its entry up if the caller's event loop is closed under it. Call this before entering.

        The client's thread then calls `report` first, with the block's value if it is entered. A task that ends inside
        the block has left it to a later one on purpose, as with an `AsyncExitStack` or an `asynccontextmanager`.
        """
        loop = current_loop()
        is_closed = loop.closed_check()
        task = weak_task(loop.task())

        def is_abandoned() -> bool:
            return is_closed() and (caller := task()) is not None and not loop.has_ended(caller)

        def check() -> None:
            if self._entering is None or not is_closed():
                return
            self.portal.stop_polling(self._check_event_loop)
            self._check_task = None
            if is_abandoned():
                self.is_abandoned = lambda: True  # the answer must outlast the task
                report(None if self._open is None else self._open[1])
                if (caller := task()) is not None:
                    loop.forget(caller)
                self._entering.cancel()
                self.leave_soon()

        self.is_abandoned = is_abandoned
        self._check_task = check

    def _check_event_loop(self) -> None:
        """Give the block up now if it is abandoned. No event loop announces its closing, so this is polled."""
        if self._check_task is not None:
            self._check_task()

    def if_not_left_by(self, statement: Statement | None, clean_up: Callable[[], object]) -> None:
        """Have a function called if the program's `with` statement ends without leaving the block."""
        if statement is not None:
            self._at_end = statement.at_end(clean_up)

    def enter(self) -> Value:
        """Enter the block. If this raises, the caller has to `leave` it all the same."""
        return self.portal.run(self._enter)

    def leave(self, *, has_failed: bool = False) -> None:
        """Leave the block if it is entered, and wait for that. Raises what the exit raises."""
        self._at_end = None
        portal = self.portal
        if self._is_gone:
            return
        if sys.is_finalizing():
            if self._open is not None:
                with suppress(CoordError):
                    self._driver.send(self._undo(self._open[1]), self._driver.cleanup_timeout_s)
        elif portal.is_this_thread:
            self.leave_soon()
        else:
            with suppress(ClientClosed):
                portal.run(self._leave, has_failed)
            if not portal.has_thread:
                portal.close()

    async def enter_async(self) -> Value:
        """Do the same as `enter` for a task of the program's event loop."""
        return await self.portal.run_async(self._enter)

    async def leave_async(self) -> None:
        """Do the same as `leave` for a task of the program's event loop, also if the task is cancelled."""
        self.leave_soon()  # the program's event loop may end before this wait does
        if not self._is_gone:
            with current_loop().scope(shield=True), suppress(ClientClosed):
                await self.portal.run_async(self._leave, True)

    @property
    def _is_gone(self) -> bool:
        """S21: what a forked process has inherited stays the parent's. A closed client has revoked its leases."""
        return self._forks != forks.count() or self._driver.is_closed or not self.portal.is_running

    def leave_soon(self) -> None:
        """S26: finish in the background what Ctrl-C has interrupted."""
        self._at_end = None
        if not self._is_gone:
            self.portal.begin(self._leave, True)

    async def _enter(self) -> Value:
        async with self._turn:
            if self._kept is not None:
                self.portal.poll(self._check_kept_task)
            if self._check_task is None:
                return await self._open_block()
            self.portal.poll(self._check_event_loop)
            with self.portal.driver.loop.scope() as self._entering:
                return await self._open_block()
            raise RuntimeError("the event loop is closed")

    async def _open_block(self) -> Value:
        manager = self._make(self.portal)
        value = await manager.__aenter__()
        self._open = manager, value
        return value

    async def _leave(self, has_failed: bool) -> None:
        async with self._turn:
            self._check_event_loop()  # the garbage collector may end an abandoned block before the next poll
            self.portal.stop_polling(self._check_event_loop)
            self._check_task = None
            if self._kept is not None:
                self._kept = None
                self.portal.stop_polling(self._check_kept_task)
            if self._open is not None:
                manager, _ = self._open
                self._open = None
                # The error itself stays behind, because its methods are the program's code.
                await manager.__aexit__(Exception if has_failed else None, None, None)


class Bridged(ABC, Generic[Value]):
    """The blocking form of an async context manager that has one block at a time."""

    _entered: Entered[Value] | None = None

    @abstractmethod
    def _bridge(self) -> Entered[Value]:
        """Return the next block, to be entered."""

    def _adopt(self, value: Value) -> None:
        """Take over what the entry has returned."""

    def _after_success(self) -> None:
        """Check the end of a block that has not raised."""

    def __enter__(self) -> Self:
        statement = take_statement(self)
        entered = self._bridge()
        try:
            self._adopt(entered.enter())
            entered.if_not_left_by(statement, partial(entered.leave, has_failed=True))
            self._entered = entered
        except BaseException:
            entered.leave(has_failed=True)  # S26: leave no key behind, even after Ctrl-C
            raise
        return self

    @watched_exit
    def __exit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        # There is no call before the `try`, because Ctrl-C could interrupt it.
        if (entered := self._entered) is not None:
            try:
                entered.leave(has_failed=kind is not None)
            except BaseException:
                entered.leave_soon()
                raise
            if kind is None:
                self._after_success()


def run_steps(driver: BlockingDriver, steps: Steps[Outcome], until: float = math.inf) -> Outcome:
    """Run a recipe on the client's thread, and return its outcome.

    Raises what the recipe raises, or `StepsTimeout` at `until` on the monotonic clock.
    """
    if time.monotonic() >= until:
        raise StepsTimeout

    async def run_in_time(on_loop: Driver) -> Outcome:
        with on_loop.loop.scope(deadline=until):
            return await run(on_loop, steps)
        raise StepsTimeout

    return driver.run(run_in_time)


def run_to_end(portal: Portal, work: Callable[[], Awaitable[None]]) -> None:
    """Run async code. If Ctrl-C cancels it, wait for its cleanup, because the program may end right after this call."""
    turn = portal.driver.loop.lock()

    async def in_turn(step: Callable[[], Awaitable[object]]) -> None:
        async with turn:
            await step()

    try:
        portal.run(in_turn, work)
    except BaseException:
        with suppress(ClientClosed):
            portal.run(in_turn, portal.driver.loop.checkpoint)
        raise


async def in_thread(work: Callable[[], Value], name: str) -> Value:
    """Call a function in a new thread, so that the event loop goes on. A cancellation leaves it running."""
    return await result_of(start_thread(work, name))


def start_thread(work: Callable[[], Value], name: str) -> Future[Value]:
    """Call a function in a new thread."""
    outcome: Future[Value] = Future()
    threads.start(settle, outcome, work, name=name)
    return outcome


async def result_of(outcome: Future[Value]) -> Value:
    """Wait for a thread without blocking the event loop."""
    has_ended = current_loop().event()
    wake = from_any_thread(has_ended.set)
    outcome.add_done_callback(lambda _: wake())
    await has_ended.wait()
    return outcome.result()


def settle(outcome: Future[Value], work: Callable[[], Value]) -> None:
    """Call a function, and give its result or its error to a future."""
    try:
        outcome.set_result(work())
    except BaseException as error:
        outcome.set_exception(error)
