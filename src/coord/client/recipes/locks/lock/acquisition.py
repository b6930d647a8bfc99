"""Takes and releases a lock or a leadership. Both clients run this on their event loop."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Generic

from coord.client.driver import Driver
from coord.client.recipes.locks.lease.aio import LeaseHolder
from coord.client.recipes.locks.lease.claims import TAKES_TURNS
from coord.client.recipes.locks.lock.ownership import KeyWatchers, Owned, Ownership
from coord.client.recipes.locks.lock.several import confirm, enter_if_free
from coord.client.recipes.locks.lock.state import Terms
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.outages import why_unanswered
from coord.client.recipes.runner.aio import run
from coord.errors import CoordError, LockTimeout

Kind = Callable[[LeaseHolder, Contender], Owned]


class Acquisition(ABC, Generic[Owned]):
    """One use of a lock by a task or a thread, from its first wait to its release.

    To save time, the block's scope is entered while the contender's key is on its way, and left while the removal is.
    """

    def __init__(
        self, driver: Driver, key_watchers: KeyWatchers, kind: Kind[Owned], terms: Terms, task: object
    ) -> None:
        self._driver = driver
        self._key_watchers = key_watchers
        self._kind = kind
        self.terms = terms
        self.task = task
        self.held: Owned | None = None
        self._tries_once = terms.wait is not None and not terms.wait > 0
        self._deadline = math.inf if terms.wait is None else driver.now() + terms.wait

    async def acquire(self) -> Owned:
        """Wait for the lock, and enter the scope that its loss cancels."""
        try:
            self.held = await self._acquire()
        except BaseException:
            self._finish()
            raise
        self.held._release = self.release
        return self.held

    async def release(self) -> None:
        """Release the lock, also if the caller is cancelled."""
        assert self.held is not None
        try:
            await _leave(self.held, self.terms.releases_in_background)
        finally:
            self._finish()

    async def __aenter__(self) -> Owned:
        """Acquire it for a block that runs in another thread, and so has no use for the scope."""
        owned = await self.acquire()
        owned._scope.leave()
        return owned

    async def __aexit__(self, *_: object) -> None:
        await self.release()

    @abstractmethod
    def _acquire(self) -> Awaitable[Owned]:
        """Choose a session, and call `_acquire_in`."""

    def _finish(self) -> None:
        """Clean up after a block that has ended, or has not got its lock."""

    async def _acquire_in(self, session: LeaseHolder, shared: object) -> Owned:
        session.check()
        contenders = [template.clone(session.lease_deadline) for template in self.terms.templates]
        await session.claim(contenders[0], shared, self._deadline, self.task)
        owned = self._kind(session, contenders[0])
        owned._contenders = contenders
        session.dependents[owned] = None
        error: BaseException | None = None
        is_owner = False
        try:
            if self.terms.wait is None or self._tries_once:
                is_owner = await self._contend(owned, owned._scope.enter)
            else:
                owned._scope.enter()
                with self._driver.loop.scope(deadline=self._deadline):
                    is_owner = await self._contend(owned, None)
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
        raise await self._timeout(owned._contender, is_removed)

    def _contend(self, owned: Owned, enter_scope: Callable[[], object] | None) -> Awaitable[bool]:
        if len(owned._contenders) == 1:
            steps = owned._contender.enter(tries_once=self._tries_once, on_node=self._driver.core.has_lock_wait)
            return run(self._driver, steps, when_sent=enter_scope)
        if enter_scope is not None:
            enter_scope()
        return self._contend_for_several(owned)

    async def _contend_for_several(self, owned: Owned) -> bool:
        """Take several names, of which the task has claimed the first."""
        session = owned._session
        driver = self._driver
        first, *others = owned._contenders
        if session._claims.join_if_free(others, self.task):
            if await run(driver, enter_if_free(owned._contenders, self._tries_once)):
                return True
            # A claim keeps this process's other tasks out. So claims too must follow the order of the names.
            for contender in others:
                session.unclaim(contender)
        for contender in owned._contenders:
            owned._contender = contender
            if contender is not first:
                await session.claim(contender, TAKES_TURNS, self._deadline, self.task)
            if not await run(driver, contender.enter(tries_once=self._tries_once, on_node=driver.core.has_lock_wait)):
                return False
        await run(driver, confirm(owned._contenders, self._tries_once))
        return True

    async def _timeout(self, contender: Contender, is_answering: bool) -> LockTimeout:
        """Return the error of a wait that has ended. It names the outage or the owner, if that is known."""
        owner = ""
        if is_answering:
            with self._driver.loop.within(self._driver.cleanup_timeout_s), suppress(CoordError):
                owner = await run(self._driver, contender.describe_owner())
        error = self._timeout_error(
            contender, contender.outage or (owner if is_answering else why_unanswered(self._driver.core))
        )
        # A single try was refused, even if the owner has left since.
        error._is_conflict = bool(owner) or (self._tries_once and contender.outage is None)
        return error

    def _timeout_error(self, contender: Contender, cause: object) -> LockTimeout:
        text = f"{contender.name} was not acquired within {self.terms.wait:g} s"
        return LockTimeout(f"{text}: {cause}" if cause else text)


class SessionAcquisition(Acquisition[Owned]):
    """Holds a lock or a leadership under a session of the program."""

    def __init__(
        self, session: LeaseHolder, watchers: KeyWatchers, kind: Kind[Owned], terms: Terms, task: object
    ) -> None:
        super().__init__(session.driver, watchers, kind, terms, task)
        self._session = session

    def _acquire(self) -> Awaitable[Owned]:
        return self._acquire_in(self._session, TAKES_TURNS if self.terms.templates[0].is_exclusive else self.terms)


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
                session._release_in_background(contender, contender.release())
        else:
            is_removed = await session._leave_all(owned._contenders, owned._scope.leave)
    finally:
        owned._scope.leave()
        if owned._left is not None:
            owned._left.set()
    if owned._scope.misuse is not None:
        raise owned._scope.misuse
    return is_removed
