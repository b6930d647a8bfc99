"""Holds a lock or a leadership while an `async with` block runs, and cancels the block if it is lost."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from types import TracebackType

from coord.client.driver import Driver
from coord.client.misuse import EnteredAsync
from coord.client.recipes.lock.acquisition import Acquisition
from coord.client.recipes.lock.held import Asker, Block, HeldLock, Reusable, Terms
from coord.client.recipes.locks.lock.ownership import Ownership, OwnershipT
from coord.loops.current import weak_task


class Lock(Ownership, HeldLock):
    """A lock that is held; made by `lock`, `read_lock`, `write_lock` or `semaphore` of a client or a session.

    It fences the client's writes in its block. Pass it to other writes as `fence=lock`. A holder that was paused for
    longer than its TTL does not know yet that the lock is lost, but the cluster rejects its writes. Other resources can
    compare the number `fence` with the highest that they have seen.
    """


class LockContext(Reusable[OwnershipT], AbstractAsyncContextManager[OwnershipT]):
    """The async context manager that holds a lock or a leadership while its block runs.

    Entering raises `LockTaken` or `LockUnreachable` after `wait` seconds, and `SessionLost` if the session is lost.
    Several tasks may enter the same object, any number of times, and they wait for each other. Each entry gets its own
    contender, fencing token and cancel scope, from the `Acquisition` that `begin` creates for it.
    """

    def __init__(self, driver: Driver, begin: Callable[[Terms, Asker], Acquisition[OwnershipT]], terms: Terms) -> None:
        super().__init__(terms)
        self._driver = driver
        self._begin = begin

    async def __aenter__(self) -> OwnershipT:
        self._driver.require_own_run()
        task = weak_task(self._driver.loop.task())
        frame = sys._getframe(1)
        acquisition = self._begin(self._terms, Asker(task))
        owned = await acquisition.acquire()
        self._blocks[Block(task, frame, owned, acquisition.release)] = None
        owned._enter_block(self._driver)
        return owned

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        block = self._block_of(weak_task(self._driver.loop.task()), sys._getframe(1))
        if block is None:
            return False
        owned = block.held
        owned._scope.require_own_task(owned.name)
        del self._blocks[block]
        return await owned._scope.end_block(owned, error, block.release)


class ClientLockContext(LockContext[Lock], EnteredAsync):
    """The context manager that `Client.lock` and similar methods return. It uses a session of the client's pool."""

    usage = "async with client.lock(…) as lock:"
