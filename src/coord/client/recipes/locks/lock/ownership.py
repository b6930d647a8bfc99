"""A held lock or leadership as the client's event loop sees it, and the watch that detects the deletion of its key."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar, cast

from coord.client import requests
from coord.client.misuse import Unpicklable
from coord.client.recipes.lease.holder import LeaseHolder
from coord.client.recipes.lock.contender import Contender
from coord.client.recipes.lock.held import RELEASED, Held
from coord.client.recipes.locks.lock.block_scope import BlockScope
from coord.client.recipes.locks.lock.multiple_names import confirm
from coord.client.recipes.runner import run
from coord.client.requests import Request
from coord.client.steps import RETRY_S
from coord.errors import ClientClosed, CoordError, LockLost
from coord.loops.loop import Event, Loop, Nursery, Scope

WATCH_DELAY_S: Final = 0.02
"""A lock's key is watched only if the lock is still held after up to this many seconds. A watch costs two extra
requests, which is not worth it for a short block. The watch starts from the key's creation, so it misses nothing."""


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
        """Set when the `with` block that holds the lock has exited. It is created only when `_resign` waits for
        that."""
        self._outer: Ownership | None = None
        """For a re-entered lock: the `Ownership` of the enclosing block, which owns the keys and will delete them."""

    def _mark_held(self) -> None:
        super()._mark_held()
        for contender in self._contenders:
            contender.is_owner = True

    def _mark_reentered(self, outer: Ownership) -> None:
        """Mark this as a re-entry of the lock `outer`: it shares the keys of `outer`, and is lost when `outer` is."""
        self._outer = outer
        self._mark_held()
        outer._add_end_callback(self._end_with_outer)
        self._scope.enter()

    def _end_with_outer(self) -> None:
        self.end(cast("Ownership", self._outer)._why_lost)

    @property
    def has_failed(self) -> bool:
        """True if the lock is no longer held, and the program did not resign it on purpose."""
        return self._has_failed

    def end(self, why: str) -> None:
        """Mark the lock as lost, and cancel the `async with` block that holds it."""
        super().end(why)
        self._scope.scope.cancel()

    async def _confirm(self, timeout_s: float) -> None:
        """Check with the cluster that the lock's keys still exist, and mark the lock as lost if they do not.

        The program may already know of the loss from a `FenceLost` error, before the watch on the key has reported it.
        """
        with self._loop.within(timeout_s), suppress(CoordError):
            try:
                await run(self._session.driver, confirm(self._contenders, tries_once=True))
            except LockLost:
                self.end("its key was deleted")
                await self._loop.checkpoint()

    async def _resign(self, why: str) -> None:
        """Cancel the lock's block in such a way that it raises no error, and wait until the block has exited."""
        self._left = self._loop.event()
        self._is_resigned = True
        self._ask_to_stop(why)
        await self._left.wait()

    async def _remove_keys(self, why: str) -> bool:
        """Give up the lock while its block is still running, and delete its keys so that the next waiter gets it.

        The block raises no error for this. Return whether the keys are gone, which is never so for a re-entered lock.
        """
        self._mark_resigned(why)
        return self._outer is None and await self._session._leave_all(self._contenders, None)

    def _deletion(self) -> Request[Any]:
        """Return the request that deletes the lock's keys. It is used at interpreter exit, when no event loop runs."""
        return requests.delete_keys([one.owner_key for one in self._contenders if self._outer is None])

    async def _release(self, in_background: bool = False, timeout_s: float = 0.0) -> bool:
        """Release the lock, or withdraw from the wait for it, and exit the cancel scope.

        Return whether the keys are known to be gone. That is False after a background release, and for a re-entered
        lock.
        """
        session = self._session
        # Mark the lock as released before deleting its keys. Code that still has this object must not see it as held
        # once another client can acquire the lock.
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
        """Mark the lock as released, and stop watching its key. Unlike `end`, this does not cancel the block."""
        super().end(RELEASED)
        if self._watching is not None:
            self._watching.cancel()

    async def watch_key(self) -> None:
        """Watch the lock's keys while it is held, and mark it as lost if a key is deleted or loses its lease."""
        with self._loop.scope() as self._watching:
            if len(self._contenders) == 1:
                await self._watch(self._contender)
                return
            async with self._loop.nursery() as nursery:
                for contender in self._contenders:
                    nursery.start_soon(self._watch, contender)

    async def _watch(self, contender: Contender) -> None:
        # Check that the lock is still held before the first watch of its key too. If it was released before this task
        # started, the release found no cancel scope to cancel, and nothing else would stop the task.
        while not self._is_over:
            try:
                why = await run(self._session.driver, contender.watch_key())
            except ClientClosed:
                return
            except Exception:
                # The key could not be read, so retry. Meanwhile, the lease's deadline and the fencing token still
                # protect the holder's work.
                await self._loop.sleep(RETRY_S)
            else:
                self.end(why)
                return


OwnershipT = TypeVar("OwnershipT", bound=Ownership)


class KeyWatchers(Unpicklable):
    """Starts a task that watches the key of each held lock, after a delay of at most `WATCH_DELAY_S`.

    Many locks are released within that delay, and never need a watch. All locks that are acquired during the delay
    share one timer.
    """

    def __init__(self, loop: Loop, nursery: Nursery) -> None:
        self._loop = loop
        self._nursery = nursery
        self._acquired: list[Ownership] = []
        self._parked: object | None = None
        self._is_running = False

    def add(self, owned: Ownership) -> None:
        """Start watching the key of the lock `owned` after a short delay, if it is still held then."""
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
