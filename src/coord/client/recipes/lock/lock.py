"""Holds a lock or a leadership of the blocking client: in a `with` block, an `async with` block, or after `acquire`."""

from __future__ import annotations

import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from types import FrameType, TracebackType
from typing import Any, TypeVar, cast

from coord.client.log import warn
from coord.client.misuse import if_forgotten
from coord.client.recipes.bridge import Entered, in_thread
from coord.client.recipes.lock.acquisition import Acquisition
from coord.client.recipes.lock.held import RELEASED, Asker, Block, Held, HeldLock, Reusable, Terms
from coord.client.recipes.locks.lock.block_scope import BlockScope
from coord.client.recipes.locks.lock.ownership import Ownership
from coord.client.recipes.locks.skipped_exit import take_statement, watched_exit
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.client.sync.portal import Portal
from coord.loops.current import current_loop, from_any_thread, running_task, weak_task


class BlockingHeld(Held):
    """The object through which a program's thread sees a lock that the client's background thread holds.

    It checks the lease's deadline on the calling thread, so it reports a loss even if the background thread is late.
    """

    def __init__(self, inner: Held) -> None:
        super().__init__(inner._contenders)
        self._why_lost = ""
        self._inner = inner
        self._lost = threads.event()
        self._on_loss(self._lost.set)

    def _on_loss(self, call: Callable[[], object]) -> None:
        """Register a callback for when the lock is lost or released, or call it now if that has already happened.

        The callback may run on any thread, and more than once. It must not block.
        """
        self._add_end_callback(call)
        self._inner._add_end_callback(call)
        if self._is_over:
            call()

    def end(self, why: str) -> None:
        """Mark the lock as lost, and wake the threads that are waiting on its `lost` event."""
        super().end(why)
        # Remove this blocking wrapper's callback from the async lock object that it wraps, or such callbacks would pile
        # up. A supervisor keeps holding a partition while it restarts the failed work function, and each restart
        # creates a new wrapper.
        self._inner._remove_end_callback(self._lost.set)

    @property
    def _is_over(self) -> bool:
        if not self._why_lost and (why := self._inner._why_lost):
            self._why_lost = why
        if is_over := super()._is_over:
            self._lost.set()
        return is_over

    @property
    def _is_stopping(self) -> bool:
        return self._was_asked_to_stop or self._inner._is_stopping

    @property
    def lost(self) -> threading.Event:
        """An event that is set once the lock or leadership is lost. Threads can wait for it."""
        self.is_lost  # noqa: B018  # checks the deadline, and sets the event if it has passed
        return self._lost


class BlockingOwnership(BlockingHeld):
    """A lock or a leadership that is held.

    A thread cannot be cancelled. So if it is lost, or may be lost, `lost` is set, and `check` and every fenced
    write raise. The end of its block raises too.
    """

    _inner: Ownership

    def __init__(self, driver: BlockingDriver, inner: Ownership) -> None:
        super().__init__(inner)
        # Refer to the driver weakly. A program that drops its client but keeps a released lock object must not keep the
        # client open.
        self._driver: BlockingDriver = weakref.proxy(driver)
        self._entered: Entered[Ownership] | None = None
        """The handle through which the lock is released on the client's thread; None once it is released, or if a
        supervisor manages it."""
        self._is_acquired = False
        self._if_forgotten: weakref.finalize[..., Any] | None = None
        self._scope: BlockScope | None = None

    def leave(self, why: str, in_background: bool = False) -> bool:
        """Release the lock before its `with` block ends, for the reason `why`, and return whether its key is gone.

        If the session is lost, the result is True without a delete, because the key goes with the lease.
        """
        # Mark the lock as given up before deleting its key. Another client must not be able to acquire it while a
        # thread of this process still sees it as held.
        self._mark_resigned(why)
        if self._contender.lease_deadline.is_lost or self._inner._is_released:
            return True
        return self._driver.run(lambda _: self._inner._remove_keys(why))

    def _mark_entered(self, driver: BlockingDriver, entered: Entered[Ownership], *, is_acquired: bool) -> None:
        """Record that the program took this lock, by `with` or `acquire()`, and is responsible for releasing it.

        This is not called for locks that a supervisor passes to a work function, because the supervisor releases those.
        """
        self._entered = entered
        self._is_acquired = is_acquired
        self._if_forgotten = if_forgotten(self, _keep_forgotten, driver, self._inner, is_acquired)

    @property
    def _is_abandoned(self) -> bool:
        return self._entered is not None and self._entered.is_abandoned()

    def _mark_released(self) -> None:
        self._leave_block(None)
        self.end(RELEASED)
        self._entered = None
        if self._if_forgotten is not None:
            self._if_forgotten.detach()

    def _cancel_at_loss(self, scope: BlockScope) -> None:
        """Enter the cancel scope of an `async with` block, and arrange for it to be cancelled when the lock is lost."""
        self._scope = scope
        scope.enter()
        self._on_loss(from_any_thread(scope.cancel))

    async def _release_async(self) -> None:
        entered = self._entered
        self._mark_released()
        cast("BlockScope", self._scope).leave()
        if entered is not None:
            await entered.leave_async()

    def _end_block(self, error: BaseException | None) -> None:
        """Release the lock, unless it is already released. `error` is the exception that its block raised, if any.

        If the lock was lost, raise the error for that loss, unless `error` is an unrelated exception, which takes
        precedence.
        """
        if (entered := self._entered) is None:
            return
        try:
            left = self._error_of_block(error)
            self._mark_released()
            entered.leave()
        except BaseException:
            self._mark_released()
            entered.leave_soon()
            raise
        if left is not None and left is not error:
            raise left


BlockingOwnershipT = TypeVar("BlockingOwnershipT", bound=BlockingOwnership)


class BlockingLock(BlockingOwnership, HeldLock):
    """A lock that is held; made by `lock`, `read_lock`, `write_lock` or `semaphore` of a client or a session.

    It fences the client's writes in its block. Pass it to other writes as `fence=lock`. A holder that was paused for
    longer than its TTL does not know yet that the lock is lost, but the cluster rejects its writes. Other resources can
    compare the number `fence` with the highest that they have seen.
    """

    def release(self) -> None:
        """Release a lock that `acquire` has returned. Raises `LockLost` if it was lost before.

        Any thread may call this. A second call does nothing.
        """
        if not self._is_acquired:
            raise RuntimeError(
                f"{self.name} cannot be released with release(), because it was not acquired with acquire(): it is "
                "released at the end of its `with` block"
            )
        self._end_block(None)


class AcquirableLock(Reusable[BlockingOwnershipT], AbstractContextManager[BlockingOwnershipT]):
    """Holds a lock or a leadership while the block runs, or from `acquire` to `release`."""

    # `AcquirableLock` is a class and not a `@contextmanager` generator, because Ctrl-C could arrive after the generator
    # has yielded but before the `with` body begins, and then nothing would release the lock.

    def __init__(
        self,
        driver: BlockingDriver,
        begin: Callable[[Terms, Asker, Portal], Acquisition[Ownership]],
        kind: type[BlockingOwnershipT],
        terms: Terms,
    ) -> None:
        super().__init__(terms)
        self._driver = driver
        self._begin = begin
        self._kind = kind

    def acquire(self) -> BlockingOwnershipT:
        """Take the lock as a `with` statement would, and hold it until `release` is called."""
        self._forget_released()
        owned = self._enter(None)
        for block in self._acquired_by_caller():
            # Forget the caller's earlier acquisitions that were lost, so that `release()` refers to the new one. The
            # client has already cleaned up the lost ones.
            if block.held is not owned and block.held.is_lost:
                self._blocks.pop(block, None)
        return owned

    def release(self) -> None:
        """Release the lock that this thread or task took with `acquire`. Raises `LockLost` if it was lost before.

        Any other caller gets `RuntimeError`, and frees nothing. To release the lock elsewhere, pass on the object that
        `acquire` has returned.
        """
        self._forget_released()
        if not (blocks := self._acquired_by_caller()):
            raise RuntimeError(
                f"cannot release {self._terms.templates[0].name}: this thread has not acquired it with acquire() in "
                "its current task, or has already released it; to release a lock in another thread or task, call "
                "release() on the object that acquire() returned"
            )
        blocks[-1].held._end_block(None)

    def _acquired_by_caller(self) -> list[Block[BlockingOwnershipT]]:
        caller = threads.current_task(), running_task()
        return [one for one in list(self._blocks) if one.frame is None and (one.task, one.running_task) == caller]

    def _block_of(self, task: object, frame: FrameType | None) -> Block[BlockingOwnershipT] | None:
        self._forget_released()
        return super()._block_of(task, frame)

    def _forget_released(self) -> None:
        for block in list(self._blocks):
            if block.held._entered is None:
                self._blocks.pop(block, None)

    def _of_holder(self, attribute: str) -> object:
        task = threads.current_task()
        block = self._block_of(task, None)
        if block is not None and block.frame is None and block.task == task:
            return getattr(block.held, attribute)
        return super()._of_holder(attribute)

    def __enter__(self) -> BlockingOwnershipT:
        return self._enter(sys._getframe(1))

    def _enter(self, frame: FrameType | None) -> BlockingOwnershipT:
        statement = take_statement(self)
        task = threads.current_task()
        beside = running_task()
        entered = self._bridge(Asker(task, beside, frame is None))
        if beside is not None:
            entered.keep_alive(beside)
            if statement is not None and statement.is_in_coroutine:
                self._end_with_event_loop(entered)
        try:
            owned = self._adopt(task, frame, entered, entered.enter())
            entered.if_not_left_by(statement, lambda: owned._end_block(KeyboardInterrupt()))
        except BaseException:
            for block in list(self._blocks):
                if block.held._entered is entered:
                    block.held._mark_released()
            entered.leave()  # S26: leave no key behind, even after Ctrl-C
            raise
        return owned

    def _bridge(self, asker: Asker) -> Entered[Ownership]:
        return Entered(self._driver, partial(self._begin, self._terms, asker), Ownership._deletion)

    def _end_with_event_loop(self, entered: Entered[Ownership]) -> None:
        name = " and ".join(one.name for one in self._terms.templates)
        entered.end_with_event_loop(partial(_report_closed_loop, name))

    def _adopt(
        self, task: object, frame: FrameType | None, entered: Entered[Ownership], inner: Ownership
    ) -> BlockingOwnershipT:
        owned = self._kind(self._driver, inner)
        owned._mark_entered(self._driver, entered, is_acquired=frame is None)
        self._blocks[Block(task, frame, owned, owned._release_async, running_task())] = None
        if frame is not None:  # `acquire()` has no block, and any thread may release it
            owned._enter_block(self._driver)
        return owned

    async def __aenter__(self) -> BlockingOwnershipT:
        """Hold the lock in a Trio or asyncio task, without blocking its event loop. A loss cancels the block."""
        loop = current_loop()
        task = weak_task(loop.task())
        frame = sys._getframe(1)
        if self._driver._started_portal is None:
            # The client's first use imports modules and reads files, which must not block the caller's event loop.
            await in_thread(self._driver._usable_portal, "coord start")
        entered = self._bridge(Asker(task, threads.current_task()))
        self._end_with_event_loop(entered)
        try:
            owned = self._adopt(task, frame, entered, await entered.enter_async())
        except GeneratorExit:
            entered.leave_soon()  # a coroutine that is being closed cannot await, so release in the background
            raise
        except BaseException:
            await entered.leave_async()
            raise
        owned._cancel_at_loss(BlockScope(loop))
        return owned

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        block = self._block_of(self._leaving_task(kind), sys._getframe(1))
        if block is None or (scope := block.held._scope) is None:
            return False
        if block.held._is_abandoned:
            block.held._end_block(error)
            return False
        scope.require_own_task(block.held.name)
        del self._blocks[block]
        return await scope.end_block(block.held, error, block.release)

    def _leaving_task(self, kind: type[BaseException] | None) -> object:
        """Return the task whose `async with` block is being exited, which is normally the running task.

        The exception is a coroutine of a closed event loop: the garbage collector closes it in whichever task happens
        to be running. Then return the task that entered the abandoned block.
        """
        if kind is GeneratorExit:
            for block in list(self._blocks):
                if block.held._is_abandoned:
                    return block.task
        return running_task()

    @watched_exit
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # Make no function call before the `try`: Ctrl-C could interrupt it, and the lock would stay held.
        owned = None
        try:
            if (owned := self._held_by_caller(sys._getframe(1))) is not None:
                owned._end_block(error)
                self._forget_released()
        except BaseException as raised:
            if (owned := owned or self._held_by_caller(sys._getframe(1))) is not None:
                owned._end_block(raised)
            raise

    def _held_by_caller(self, frame: FrameType) -> BlockingOwnershipT | None:
        block = self._block_of(threads.current_task(), frame)
        return None if block is None else block.held


def _keep_forgotten(driver: BlockingDriver, lock: Ownership, is_acquired: bool) -> None:
    """Keep the client open when the program drops its last reference to a lock that is still held.

    A program may intend to hold a lock for its whole life, so garbage collection must not release it. A lock that came
    from `acquire()` also causes a warning.
    """
    if not lock._is_over:
        driver.portal.kept_open = driver
        if is_acquired:
            warn(
                f"the program dropped its last reference to {lock.name} without releasing it, so it is held until the "
                "client is closed: keep the object, and call release() on it"
            )


def _report_closed_loop(name: str, lock: Ownership | None) -> None:
    if lock is not None:
        lock.end("its event loop was closed")
    text = (
        f"an event loop was closed while a task {'was waiting for' if lock is None else 'held'} {name}, so the client "
        f"has {'stopped waiting for' if lock is None else 'released'} it: cancel and await the loop's tasks before "
        "you close the loop"
    )
    # Warn from a new thread. This function runs on the client's thread, which must not run the program's logging and
    # warning handlers.
    with suppress(RuntimeError):
        threads.start(warn, text)
