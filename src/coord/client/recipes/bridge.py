"""Lets the program's threads use async recipes, which run on the blocking client's background thread.

Only that thread touches a recipe's state. So Ctrl-C, which Python raises in the main thread, cannot interrupt an update
of the state halfway. A forked child gets a new background thread, and starts without any such state.
"""

from __future__ import annotations

import math
import sys
import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE
from opcode import opmap
from types import FrameType, MethodType
from typing import TYPE_CHECKING, Any, Final, Self, cast

from coord.client.driver import Driver
from coord.client.recipes.runner import run, try_once
from coord.client.requests import Request
from coord.client.steps import Steps, StepsTimeout
from coord.client.sync import threads
from coord.errors import ClientClosed, CoordError
from coord.loops.current import current_loop, from_any_thread, weak_task
from coord.loops.loop import Scope
from coord.system import forks, real_time

if TYPE_CHECKING:
    from coord.client.sync.driver import BlockingDriver
    from coord.client.sync.portal import Portal

_LOOKUP_BY_WITH: Final = opmap["LOAD_SPECIAL"]
"""The opcode with which a `with` statement looks up `__exit__`."""
_latest: Final = threading.local()
"""Thread-local state. Its `statement` attribute is a weak reference to the `Statement` of the `with` statement that
this thread is about to enter."""


class Statement(partial[None]):
    """The `__exit__` callable of one execution of a `with` statement, which lives exactly as long as that statement.

    Python checks for signals when a function starts, so Ctrl-C can skip an `__exit__` before any `try` in it (S26). But
    a `with` statement looks up `__exit__` before entering, and drops that reference however it ends. So a weak
    reference to this object tells when to clean up. A bound method would not do, because Python unpacks and frees it
    before making the call.
    """

    frame: FrameType

    @property
    def is_in_coroutine(self) -> bool:
        """True if the `with` statement is in an `async def`, so that it can only end while its event loop runs."""
        return bool(self.frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR))

    def at_end(self, clean_up: Callable[[], object]) -> object:
        """Arrange for `clean_up` to be called when the `with` statement ends.

        The caller must keep the returned weak reference. Dropping it cancels the callback.
        """
        frame = self.frame

        def end(_: object) -> None:
            # This callback fires when the `with` statement's `__exit__` object is freed. Clean up only if the frame
            # that runs the statement freed it. When a suspended generator is garbage collected, the callback fires
            # before the rest of its block has run, and the normal exit is still to come.
            if sys._getframe().f_back is frame:
                clean_up()

        return weakref.ref(self, end)


class _Exit:
    def __init__(self, method: Callable[..., None]) -> None:
        self._method = method

    def __get__(self, manager: object, kind: type | None = None) -> Callable[..., None]:
        if manager is None:
            return self._method
        frame = sys._getframe(1)
        if frame.f_code.co_code[frame.f_lasti] != _LOOKUP_BY_WITH:
            # `__exit__` is being looked up by other code than a `with` statement, so return an ordinary bound method.
            # Such code may drop the method while the block is still running, so its being freed would not show that the
            # block has ended.
            return MethodType(self._method, manager)
        statement = Statement(self._method, manager)
        statement.frame = frame
        _latest.statement = weakref.ref(statement)
        return statement


def watched_exit[Method: Callable[..., None]](method: Method) -> Method:
    """Decorate an `__exit__`, so that its `__enter__` can call `take_statement`."""
    return cast("Method", _Exit(method))


def take_statement(manager: object) -> Statement | None:
    """Return the `with` statement that is entering `manager` on this thread, or None if there is none.

    Call this before anything that blocks, because another greenlet could then overwrite the thread-local record.
    """
    reference = vars(_latest).pop("statement", None)
    statement: Statement | None = None if reference is None else reference()
    return statement if statement is not None and statement.args[0] is manager else None


class Entered[Value]:
    """A handle by which other threads enter and exit one async context manager on the client's background thread.

    `make` creates the context manager. `undo` returns a request that is sent instead of running its `__aexit__` during
    interpreter shutdown, when the client's thread no longer runs.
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
        """Serializes entry and exit, so that the exit waits until a cancelled entry has finished unwinding."""
        self._open: tuple[AbstractAsyncContextManager[Value], Value] | None = None
        self._at_end: object = None
        self.is_abandoned: Callable[[], bool] = lambda: False
        """Returns whether the task that entered the block can never exit it, because its event loop was closed. Any
        thread may call this, even before the client's thread has noticed."""
        self._check_task: Callable[[], object] | None = None
        self._entering: Scope | None = None
        self._kept: tuple[weakref.ref[Any], object] | None = None
        """A weak reference to the task that was passed to `keep_alive`, and a strong reference to its coroutine."""

    def keep_alive(self, task: weakref.ref[Any]) -> None:
        """Protect the caller's asyncio task from garbage collection until the block is exited.

        Call this before entering.

        asyncio holds only a weak reference to a waiting task. If the collector closed its coroutine, that would exit
        the block unexpectedly while the program goes on. This keeps the coroutine and not the task, because the
        coroutine refers to the task only while it waits. Keeping a failed task would also keep its traceback, and with
        it any generators that still hold locks.
        """
        # Only asyncio's tasks have `get_coro`. Trio needs no help, because it keeps its tasks alive itself.
        if (get_coroutine := getattr(task(), "get_coro", None)) is not None:
            self._kept = task, get_coroutine()

    def _check_kept_task(self) -> None:
        """Drop the reference to the caller's coroutine once its task has finished or its event loop is closed.

        This method is polled, and being on the poll list is what keeps this object, and so the coroutine, alive.
        """
        task = None if self._kept is None else self._kept[0]()
        if task is None or task.done() or task.get_loop().is_closed():
            self._kept = None
            self.portal.stop_polling(self._check_kept_task)

    def end_with_event_loop(self, report: Callable[[Value | None], object]) -> None:
        """Arrange to exit the block, or cancel its entry, if the caller's event loop is closed in the meantime.

        Call this before entering. The client's thread then first calls `report`, with the block's value, or None if it
        was not entered yet. A task that has finished inside the block does not count: it deliberately left the exit to
        another task, as with an `AsyncExitStack` or an `asynccontextmanager`.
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
                # The task that entered the block can never exit it, because its event loop was closed. Fix that answer
                # now: the original check refers to the task weakly, and would turn False once the task is garbage
                # collected.
                self.is_abandoned = lambda: True
                report(None if self._open is None else self._open[1])
                if (caller := task()) is not None:
                    loop.forget(caller)
                self._entering.cancel()
                self.leave_soon()

        self.is_abandoned = is_abandoned
        self._check_task = check

    def _check_event_loop(self) -> None:
        """Exit the block now if the event loop of the task that entered it has been closed.

        Event loops have no hook for their closing, so this method is polled.
        """
        if self._check_task is not None:
            self._check_task()

    def if_not_left_by(self, statement: Statement | None, clean_up: Callable[[], object]) -> None:
        """Have `clean_up` run if the program's `with` statement ends without calling `leave`, as after Ctrl-C."""
        if statement is not None:
            self._at_end = statement.at_end(clean_up)

    def enter(self) -> Value:
        """Enter the context manager on the client's thread, and return its value.

        If this raises, the caller must still call `leave`, because the entry may have succeeded on that thread.
        """
        return self.portal.run(self._enter)

    def leave(self, *, has_failed: bool = False) -> None:
        """Exit the context manager if it was entered, and wait until that is done. Raises what `__aexit__` raises."""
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
        """Enter the context manager on the client's thread, without blocking the calling task's event loop."""
        return await self.portal.run_async(self._enter)

    async def leave_async(self) -> None:
        """Exit the context manager without blocking the calling task's event loop, even if that task is cancelled."""
        # Schedule the exit on the client's thread before awaiting it. That way it still happens if the caller's event
        # loop stops during the wait.
        self.leave_soon()
        if not self._is_gone:
            with current_loop().scope(shield=True), suppress(ClientClosed):
                await self.portal.run_async(self._leave, True)

    @property
    def _is_gone(self) -> bool:
        """True if there is nothing to exit, because the process has forked or the client is closed.

        S21: what a forked child inherits still belongs to the parent. A closed client has already revoked its leases.
        """
        return self._forks != forks.count() or self._driver.is_closed or not self.portal.is_running

    def leave_soon(self) -> None:
        """Start exiting the context manager on the client's thread, without waiting for it.

        S26: this ensures that keys are deleted even if the caller cannot wait, as after Ctrl-C.
        """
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
            raise RuntimeError("this task's event loop was closed while the task was waiting to enter the block")

    async def _open_block(self) -> Value:
        manager = self._make(self.portal)
        value = await manager.__aenter__()
        self._open = manager, value
        return value

    async def _leave(self, has_failed: bool) -> None:
        async with self._turn:
            # Before exiting, check whether the event loop of the task that entered the block was closed. The garbage
            # collector may exit such an abandoned block before the next periodic check, and the abandonment should
            # still be reported.
            self._check_event_loop()
            self.portal.stop_polling(self._check_event_loop)
            self._check_task = None
            if self._kept is not None:
                self._kept = None
                self.portal.stop_polling(self._check_kept_task)
            if self._open is not None:
                manager, _ = self._open
                self._open = None
                # Pass only a generic exception type. The program's real exception stays on its own thread, because its
                # methods are the program's code, which the client's thread must not run.
                await manager.__aexit__(Exception if has_failed else None, None, None)


class Bridged[Value](ABC):
    """The base class of blocking context managers that wrap an async one, which runs on the client's thread.

    An instance supports only one active `with` block at a time.
    """

    _entered: Entered[Value] | None = None

    @abstractmethod
    def _bridge(self) -> Entered[Value]:
        """Return a new, not yet entered handle for the async context manager.

        This is called for each `with` statement.
        """

    def _adopt(self, value: Value) -> None:  # noqa: B027
        """Receive the value that the async context manager's `__aenter__` returned. Subclasses override this hook."""

    def _after_success(self) -> None:  # noqa: B027
        """Run final checks after a `with` block has exited without an exception. Subclasses override this hook."""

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
        # Make no function call before the `try`: Ctrl-C could interrupt it, and the exit would be skipped.
        if (entered := self._entered) is not None:
            try:
                entered.leave(has_failed=kind is not None)
            except BaseException:
                entered.leave_soon()
                raise
            if kind is None:
                self._after_success()


def run_steps[Outcome](driver: BlockingDriver, steps: Steps[Outcome], until: float = math.inf) -> Outcome:
    """Run a recipe on the client's thread, and return its outcome.

    Raises what the recipe raises, or `StepsTimeout` at `until` on the monotonic clock.
    """
    if real_time.monotonic() >= until:
        raise StepsTimeout

    async def run_in_time(on_loop: Driver) -> Outcome:
        with on_loop.loop.scope(deadline=until):
            return await run(on_loop, steps)
        raise StepsTimeout

    return driver.run(run_in_time)


def wait_then_ask[Outcome](driver: BlockingDriver, steps_for: Callable[..., Steps[Outcome]], until: float) -> Outcome:
    """Run a recipe that waits for something, and return its outcome. At `until`, ask the cluster once instead.

    `steps_for(tries_once=True)` must return steps that neither wait nor retry, and that are safe to cancel.
    """
    with suppress(StepsTimeout):
        return run_steps(driver, steps_for(tries_once=False), until)
    steps = steps_for(tries_once=True)
    return driver.run(lambda on_loop: try_once(on_loop, steps))


def run_to_end(portal: Portal, work: Callable[[], Awaitable[None]]) -> None:
    """Run `work` on the client's thread, and block until it has finished.

    If Ctrl-C cancels it, still wait for its cleanup, because the program may exit right after this call.
    """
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


async def in_thread[Value](work: Callable[[], Value], name: str) -> Value:
    """Run a blocking function in a new thread, and await its result. Cancelling the caller does not stop the thread."""
    return await result_of(start_thread(work, name))


def start_thread[Value](work: Callable[[], Value], name: str) -> Future[Value]:
    """Call a function in a new thread, and return a future for its result."""
    outcome: Future[Value] = Future()
    threads.start(settle, outcome, work, name=name)
    return outcome


async def result_of[Value](outcome: Future[Value]) -> Value:
    """Await the result of a future that another thread completes, without blocking the event loop."""
    has_ended = current_loop().event()
    wake = from_any_thread(has_ended.set)
    outcome.add_done_callback(lambda _: wake())
    await has_ended.wait()
    return outcome.result()


def settle[Value](outcome: Future[Value], work: Callable[[], Value]) -> None:
    """Call a function, and give its result or its error to a future."""
    try:
        outcome.set_result(work())
    except BaseException as error:
        outcome.set_exception(error)
