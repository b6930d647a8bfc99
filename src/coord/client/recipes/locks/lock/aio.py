"""Holds a lock or a leadership while an `async with` block runs, and cancels the block if it is lost."""

from __future__ import annotations

import inspect
import math
import sys
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from contextvars import ContextVar
from types import TracebackType
from typing import Final, TypeVar

from coord.client.driver import Driver
from coord.client.program.forks import Unpicklable
from coord.client.recipes.locks.lease.aio import LeaseHolder
from coord.client.recipes.locks.lease.claims import TAKES_TURNS
from coord.client.recipes.locks.lock.release import send_release
from coord.client.recipes.locks.lock.several import confirm, enter_if_free
from coord.client.recipes.locks.lock.state import Block, Held, HeldLock, Reusable, timeout_text
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.outages import why_unanswered
from coord.client.recipes.runner.aio import run
from coord.client.recipes.runner.steps import RETRY_S
from coord.errors import ClientClosed, CoordError, LockTimeout, OwnershipLost
from coord.runtime.loop import Event, Loop, Nursery, Scope

WATCH_DELAY_S: Final = 0.02
"""A watch costs two more requests, which a shorter block is not worth. It begins in the past, so it misses nothing."""


class Ownership(Held):
    """A lock or a leadership that is held.

    If it is lost, or may be lost, its block is cancelled, and raises `LockLost` or `LeadershipLost`.
    """

    def __init__(self, session: LeaseHolder, contender: Contender) -> None:
        super().__init__(contender)
        self._session = session
        self._loop = session.driver.loop
        self._task = self._loop.task()
        self._scope = BlockScope(self._loop, self._task)
        self._watching: Scope | None = None
        self._is_resigned = False
        self._left: Event | None = None
        """Set when its block has ended. It is made only if a task waits for that."""

    @property
    def has_failed(self) -> bool:
        """True if it is lost, and the program did not resign it."""
        return self.is_lost and not self._is_resigned

    def end(self, why: str) -> None:
        """Mark it as lost, and cancel its block."""
        super().end(why)
        self._scope.scope.cancel()

    def mark_released(self) -> None:
        """Mark it as released, because its block has ended."""
        super().end("it was released")
        if self._watching is not None:
            self._watching.cancel()

    async def watch_key(self) -> None:
        """Watch its key while it is held, and end it if the key is no longer its own."""
        with self._loop.scope() as self._watching:
            if len(self._contenders) == 1:
                await self._watch(self._contender)
                return
            async with self._loop.nursery() as nursery:
                for contender in self._contenders:
                    nursery.start_soon(self._watch, contender)

    async def _watch(self, contender: Contender) -> None:
        # It may be released before this task first runs, and then nobody cancels the task.
        while not self._is_over:
            try:
                why = await run(self._session.driver, contender.watch_key())
            except ClientClosed:
                return
            except Exception:
                # The key could not be read. Until it can, the lease's deadline and the fence protect the owner's work.
                await self._loop.sleep(RETRY_S)
            else:
                self.end(why)
                return


Owned = TypeVar("Owned", bound=Ownership)


class Lock(Ownership, HeldLock):
    """A lock that is held; made by `lock`, `read_lock`, `write_lock` or `semaphore` of a client or a session.

    Pass it to writes as `fence=lock`. A holder that was paused for longer than its TTL does not know yet that the lock
    is lost, but the cluster rejects its writes. Other resources can compare the number `fence` with the highest that
    they have seen.
    """


class BaseLockContext(Reusable[Owned], AbstractAsyncContextManager[Owned]):
    """Holds a lock or a leadership while the block runs.

    Entering raises `LockTimeout` after `wait` seconds, and `SessionLost` if the session is lost. Several tasks may
    enter it, again and again, and wait for each other. Each block has its own contender, fence and scope.

    To save time, the block's scope is entered while the contender's key is on its way, and left while the removal is.
    """

    def __init__(
        self,
        driver: Driver,
        key_watchers: KeyWatchers,
        kind: Callable[[LeaseHolder, Contender], Owned],
        templates: Sequence[Contender],
        wait: float | None,
        releases_in_background: bool,
    ) -> None:
        super().__init__(templates, wait, releases_in_background)
        self._driver = driver
        self._key_watchers = key_watchers
        self._kind = kind

    async def __aenter__(self) -> Owned:
        driver = self._driver
        driver.require_own_run()
        block = self._new_block(driver.loop.task(), sys._getframe(1))
        try:
            block.held = await self._acquire(block, math.inf if self._wait is None else driver.now() + self._wait)
        except BaseException:
            self._finish(block)
            raise
        self._blocks[block] = None
        return block.held

    @abstractmethod
    def _acquire(self, block: Block[Owned], deadline: float) -> Awaitable[Owned]:
        """Choose a session, and call `_acquire_in`."""

    async def _acquire_in(self, session: LeaseHolder, shared: object, deadline: float) -> Owned:
        session.check()
        driver = self._driver
        contenders = [template.clone(session.lease_deadline) for template in self._templates]
        await session.claim(contenders[0], shared, deadline)
        owned = self._kind(session, contenders[0])
        owned._contenders = contenders
        session.dependents[owned] = None
        error: BaseException | None = None
        is_owner = False
        try:
            if self._wait is None or self._tries_once:
                is_owner = await self._contend(owned, deadline, owned._scope.enter)
            else:
                owned._scope.enter()
                with driver.loop.scope(deadline=deadline):
                    is_owner = await self._contend(owned, deadline, None)
            if is_owner:
                owned._why_lost = ""
                self._key_watchers.add(owned)
                return owned
        except BaseException as raised:
            error = owned._scope.leave_with(raised)
        is_removed = await _leave(owned)
        if error is not None:
            raise error
        session.check()
        raise LockTimeout(await _explain_timeout(session, owned._contender, self._wait, is_removed))

    def _contend(self, owned: Owned, deadline: float, enter_scope: Callable[[], object] | None) -> Awaitable[bool]:
        if len(owned._contenders) == 1:
            steps = owned._contender.enter(tries_once=self._tries_once, on_node=self._driver.core.has_lock_wait)
            return run(self._driver, steps, when_sent=enter_scope)
        if enter_scope is not None:
            enter_scope()
        return _contend_for_several(owned, deadline, self._tries_once)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        block = self._block_of(self._driver.loop.task(), sys._getframe(1))
        if block is None or (owned := block.held) is None:
            return False
        left = error
        if owned._scope.is_in_another_task():
            # asyncio closes a dropped generator in a task of its own.
            if not is_in_async_generator():
                holder = owned._loop.name_of(owned._task)
                raise RuntimeError(f"{owned.name} is held by {holder}: the task that entered it has to leave it")
            owned._scope.abandon()
        del self._blocks[block]
        if error is not None:
            left = _error_to_raise(owned, owned._scope.leave_with(error))
        was_lost = owned.has_failed
        try:
            await _leave(owned, self._releases_in_background)
        finally:
            self._finish(block)
        if left is not None and left is not error:
            raise left
        if left is None and was_lost:
            owned.check()
        return left is None


class LockContext(BaseLockContext[Owned]):
    """Holds a lock or a leadership under a session of the program."""

    def __init__(
        self,
        session: LeaseHolder,
        key_watchers: KeyWatchers,
        kind: Callable[[LeaseHolder, Contender], Owned],
        template: Contender,
        wait: float | None,
        releases_in_background: bool = False,
    ) -> None:
        super().__init__(session.driver, key_watchers, kind, [template], wait, releases_in_background)
        self._session = session

    def _acquire(self, block: Block[Owned], deadline: float) -> Awaitable[Owned]:
        return self._acquire_in(self._session, TAKES_TURNS if self._templates[0].is_exclusive else self, deadline)


async def _contend_for_several(owned: Ownership, deadline: float, tries_once: bool) -> bool:
    """Take several names, of which the task has claimed the first."""
    session = owned._session
    driver = session.driver
    first, *others = owned._contenders
    if session._claims.join_if_free(others, owned._task):
        if await run(driver, enter_if_free(owned._contenders, tries_once)):
            return True
        # A claim keeps this process's other tasks out. So claims too must follow the order of the names.
        for contender in others:
            session.unclaim(contender)
    for contender in owned._contenders:
        owned._contender = contender
        if contender is not first:
            await session.claim(contender, TAKES_TURNS, deadline)
        if not await run(driver, contender.enter(tries_once=tries_once, on_node=driver.core.has_lock_wait)):
            return False
    await run(driver, confirm(owned._contenders, tries_once))
    return True


async def _leave(owned: Ownership, in_background: bool = False) -> bool:
    """Release the lock, and return whether the cluster has removed the key."""
    session = owned._session
    # Code that kept the object must see it as released before anybody else can hold the lock.
    owned.mark_released()
    session.dependents.pop(owned)
    is_removed = False
    try:
        if in_background and not session.is_lost:
            for contender in owned._contenders:
                send_release(session.driver, session.nursery, contender, contender.release())
                session.unclaim(contender)
        else:
            is_removed = await session._leave_all(owned._contenders, owned._scope.leave)
    finally:
        owned._scope.leave()
        if owned._left is not None:
            owned._left.set()
    if owned._scope.misuse is not None:
        raise owned._scope.misuse
    return is_removed


def _error_to_raise(owned: Ownership, error: BaseException | None) -> BaseException | None:
    """Return the exception that the block raises after it ended with `error`."""
    if not isinstance(error, CoordError | ExceptionGroup):
        return error
    owned._end_if_fenced_off(error)
    # After a pause or a partition, a call in the block may fail before the loss is noticed. The program gets the loss,
    # whichever error came first.
    if not owned.has_failed or not _has_only_coord_errors(error):
        return error
    loss = owned.loss_error()
    loss.__cause__ = error
    return loss


def _has_only_coord_errors(error: Exception) -> bool:
    """Return whether an error has only errors of coord in it, and does not report another loss."""
    if isinstance(error, ExceptionGroup):
        return error.split(CoordError)[1] is None
    return isinstance(error, CoordError) and not isinstance(error, OwnershipLost)


async def _explain_timeout(session: LeaseHolder, contender: Contender, wait: float | None, is_answering: bool) -> str:
    owner = ""
    if is_answering:
        with session.driver.loop.within(session.driver.cleanup_timeout_s), suppress(CoordError):
            owner = await run(session.driver, contender.describe_owner())
    return timeout_text(contender, wait, owner if is_answering else why_unanswered(session.driver.core))


_innermost: ContextVar[BlockScope | None] = ContextVar("innermost", default=None)
"""The innermost such block of this task. A task that was started inside one inherits it, and must check whose it is."""


class BlockScope:
    """Cancels a block when its lock is lost.

    Trio's cancel scopes must be left in reverse order, but locks need not be: a program may take the next lock before
    it releases the last one. If such a scope ends too early, it stays open without effect until the scopes inside it
    have ended. Under asyncio it is left at once, because a suspended generator may keep a scope inside it open.
    """

    __slots__ = ("_has_ended", "_is_open", "_loop", "_outer", "_task", "misuse", "scope")

    def __init__(self, loop: Loop, task: object) -> None:
        self.scope = loop.scope()
        self._loop = loop
        self.misuse: RuntimeError | None = None
        """The event loop's error if the program did not leave one of its own scopes or nurseries before."""
        self._task = task
        self._outer: BlockScope | None = None
        self._has_ended = self._is_open = False

    def is_in_another_task(self) -> bool:
        """Return whether another task runs the block. A task that ended without leaving it does not count."""
        task = self._task
        return task is not self._loop.task() and not self._loop.has_ended(task)

    def abandon(self) -> None:
        """Leave the scope from another task than the one that entered it."""
        self._has_ended = True
        # Trio refuses this. It does not allow a generator to yield inside a scope either.
        with suppress(RuntimeError):
            self._exit()

    def enter(self) -> None:
        """Enter the scope."""
        self.scope.__enter__()
        self._is_open = True
        if self._loop.nests_scopes:
            self._outer = _innermost.get()
            _innermost.set(self)

    def leave(self) -> None:
        """Leave the scope after its block has ended, if it is still entered."""
        self._has_ended = True
        if not self._loop.nests_scopes:
            self._exit()
        while (inner := _innermost.get()) is not None and inner._has_ended and inner._task is self._task:
            _innermost.set(inner._outer)
            try:
                inner._exit()
            except RuntimeError as error:
                self.misuse = error

    def leave_with(self, error: BaseException) -> BaseException | None:
        """Leave the scope with an error, and return what remains of the error."""
        if not self._is_open or self._task is not self._loop.task():
            return error
        if self._loop.nests_scopes:
            inner = _innermost.get()
            while inner is not None and not inner._is_open:
                inner = inner._outer
            if inner is not self:
                return error
            _innermost.set(self._outer)
        self._is_open = False
        try:
            return None if self.scope.__exit__(type(error), error, error.__traceback__) else error
        except BaseException as rest:
            return rest

    def _exit(self) -> None:
        if self._is_open:
            self._is_open = False
            self.scope.__exit__(None, None, None)


def is_in_async_generator() -> bool:
    """Return whether an async generator is among the callers. Its blocks move with it from task to task."""
    frame = inspect.currentframe()
    while frame is not None and not frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
        frame = frame.f_back
    return frame is not None


class KeyWatchers(Unpicklable):
    """Starts a task that watches the key of each lock that is still held after `WATCH_DELAY_S` at most.

    Many blocks have ended by then, and need no watch. All locks of that time share one timer.
    """

    def __init__(self, loop: Loop, nursery: Nursery) -> None:
        self._loop = loop
        self._nursery = nursery
        self._acquired: list[Ownership] = []
        self._parked: object | None = None
        self._is_running = False

    def add(self, owned: Ownership) -> None:
        """Watch the key of `owned` if it is still held in a moment."""
        self._acquired.append(owned)
        if not self._is_running:
            self._is_running = True
            self._nursery.start_soon(self._run)
        elif self._parked is not None:
            task, self._parked = self._parked, None
            self._loop.wake(task)

    async def _run(self) -> None:
        while True:
            while self._acquired:
                await self._loop.sleep(WATCH_DELAY_S)
                self._start()
            self._parked = self._loop.task()
            await self._loop.wait(self._abort)

    def _start(self) -> None:
        acquired, self._acquired = self._acquired, []
        for owned in acquired:
            if not owned._is_over:
                self._nursery.start_soon(owned.watch_key)

    def _abort(self, _: object) -> object:
        self._parked = None
        return self._loop.abort_succeeded
