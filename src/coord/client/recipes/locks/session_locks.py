"""The locks of a session, for both clients."""

from __future__ import annotations

from typing import Generic

from coord.client.lock_methods import Context
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.lock.contender import Contender, lock_of, read_lock_of, semaphore_of, write_lock_of
from coord.client.txn import Key


class SessionLocks(Generic[Context]):
    """The `lock`, `read_lock`, `write_lock` and `semaphore` methods of a session.

    `Context` is the type of context manager that they return, which differs between the async and the blocking client.
    """

    lease_deadline: LeaseDeadline

    def lock(
        self,
        name: Key,
        *,
        wait: float | None = None,
        value: bytes = b"",
        release_in_background: bool = False,
        reentrant: bool = False,
    ) -> Context:
        """Hold the lock `name` while the block runs: `with session.lock("jobs/nightly", wait=30) as lock: ...`.

        - `wait`: how many seconds to wait for earlier contenders before `LockTaken` is raised. None waits forever, 0
          tries once.
        - `value`: text for people and programs that list the contenders, which are the keys below `name/`.
        - `release_in_background`: the end of the block does not wait for the cluster. That is faster, but others may
          find the lock taken for a moment longer.
        - `reentrant`: inside a block that holds the lock, the same task or thread enters again, with the same token.

        If the lock is lost, an `async with` block is cancelled. In a plain `with` block, `lock.lost` is set, and writes
        with its fence raise. Either block ends with `LockLost`.

        Tasks and threads that want the same name take turns. Entering raises `SessionLost` if the session is lost.

        The async client's locks need `async with`.
        """
        return self._lock(lock_of(self.lease_deadline, name, value), wait, release_in_background, reentrant)

    def read_lock(
        self,
        name: Key,
        *,
        wait: float | None = None,
        value: bytes = b"",
        release_in_background: bool = False,
        reentrant: bool = False,
    ) -> Context:
        """Share the read-write lock `name` with other readers while the block runs; otherwise as `lock`.

        Contenders are served in the order of their arrival: a reader waits only for the writers before it. A reader's
        fence is higher than that of every earlier writer. Among concurrent readers, a higher fence does not mean a
        newer write.
        """
        return self._lock(read_lock_of(self.lease_deadline, name, value), wait, release_in_background, reentrant)

    def write_lock(
        self,
        name: Key,
        *,
        wait: float | None = None,
        value: bytes = b"",
        release_in_background: bool = False,
        reentrant: bool = False,
    ) -> Context:
        """Hold the read-write lock `name` alone while the block runs; otherwise as `lock`."""
        return self._lock(write_lock_of(self.lease_deadline, name, value), wait, release_in_background, reentrant)

    def semaphore(
        self,
        name: Key,
        permits: int,
        *,
        wait: float | None = None,
        value: bytes = b"",
        release_in_background: bool = False,
        reentrant: bool = False,
    ) -> Context:
        """Hold one of the `permits` of the semaphore `name` while the block runs; otherwise as `lock`.

        If its users pass different `permits`, each obeys the lowest number among itself, the holders and the waiters
        ahead of it. Among concurrent holders, a higher fence does not mean a newer write.
        """
        return self._lock(
            semaphore_of(self.lease_deadline, name, permits, value), wait, release_in_background, reentrant
        )

    def _lock(self, template: Contender, wait: float | None, in_background: bool, reentrant: bool) -> Context:
        raise NotImplementedError
