"""A lock or a leadership on the event loop, and the watch on its key."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar, cast

from coord.client import requests
from coord.client.program.misuse import Unpicklable
from coord.client.recipes.locks.lease.aio import LeaseHolder
from coord.client.recipes.locks.lock.block_scope import BlockScope
from coord.client.recipes.locks.lock.multiple_names import confirm
from coord.client.recipes.locks.lock.state import RELEASED, Held
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.runner.aio import run
from coord.client.requests import Request
from coord.client.steps import RETRY_S
from coord.errors import ClientClosed, CoordError, LockLost
from coord.runtime.loop import Event, Loop, Nursery, Scope

WATCH_DELAY_S: Final = 0.02
"""A watch costs two more requests, which a shorter block is not worth. It begins in the past, so it misses nothing."""


class Ownership(Held):
    """A lock or a leadership that is held.

    If it is lost, or may be lost, its block is cancelled, and raises `LockLost` or `LeadershipLost`.
    """

    def __init__(self, session: LeaseHolder, contenders: Sequence[Contender]) -> None:
        super().__init__(contenders)
        self._session = session
        self._loop = session.driver.loop
        self._scope = BlockScope(self._loop)
        self._watching: Scope | None = None
        self._left: Event | None = None
        """Set when its block has ended. It is made only if a task waits for that."""
        self._outer: Ownership | None = None
        """The lock of a block around its own, if its keys belong to that block."""

    def _mark_held(self) -> None:
        super()._mark_held()
        for contender in self._contenders:
            contender.is_owner = True

    def _mark_reentered(self, outer: Ownership) -> None:
        """Hold it with the keys of a block around its own, and lose it with that block's lock."""
        self._outer = outer
        self._mark_held()
        outer._add_end_callback(self._end_with_outer)
        self._scope.enter()

    def _end_with_outer(self) -> None:
        self.end(cast("Ownership", self._outer)._why_lost)

    @property
    def has_failed(self) -> bool:
        """True if it is lost, and the program did not resign it."""
        return self._has_failed

    def end(self, why: str) -> None:
        """Mark it as lost, and cancel its block."""
        super().end(why)
        self._scope.scope.cancel()

    async def _confirm(self, timeout_s: float) -> None:
        """End it if its key is gone. The program may have learned that from `FenceLost`, sooner than the watch."""
        with self._loop.within(timeout_s), suppress(CoordError):
            try:
                await run(self._session.driver, confirm(self._contenders, tries_once=True))
            except LockLost:
                self.end("its key was deleted")
                await self._loop.checkpoint()

    async def _resign(self, why: str) -> None:
        """End it without an error, and return when its block has ended."""
        self._left = self._loop.event()
        self._mark_resigned(why)
        await self._left.wait()

    async def _remove_keys(self, why: str) -> bool:
        """End it without an error, and let the next one have it although its block goes on."""
        self._mark_resigned(why)
        return self._outer is None and await self._session._leave_all(self._contenders, None)

    def _deletion(self) -> Request[Any]:
        """Return the request that releases it where no event loop runs any more."""
        return requests.delete_keys([one.owner_key for one in self._contenders if self._outer is None])

    async def _release(self, in_background: bool = False, timeout_s: float = 0.0) -> bool:
        """End its block or its wait, and return whether the cluster has removed its keys."""
        session = self._session
        # Code that kept the object must see it as released before anybody else can hold the lock.
        self.mark_released()
        if self._outer is not None:
            self._outer._remove_end_callback(self._end_with_outer)
            self._scope.leave()
            return False
        session.dependents.pop(self)
        is_removed = False
        try:
            if in_background and not session.is_lost:
                for contender in filter(session._claims.has_key, self._contenders):
                    session._release_in_background(contender, contender.release())
            else:
                is_removed = await session._leave_all(self._contenders, self._scope.leave, timeout_s)
        finally:
            self._scope.leave()
            if self._left is not None:
                self._left.set()
        if self._scope.misuse is not None:
            raise self._scope.misuse
        return is_removed

    def mark_released(self) -> None:
        """Mark it as released, because its block has ended."""
        super().end(RELEASED)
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
