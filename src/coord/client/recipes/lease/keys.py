"""The keys that a session's tasks put under its lease: which task may use each, and how each is deleted.

S25: a session has only one key per lock name, and if two tasks shared that key, both would count as the holder. So a
task must first reserve the key here. Tasks that want an exclusive lock, or that enter the same lock object, wait for
each other in order of arrival. Any other task, such as a second reader, is refused: it expects to hold the lock
together with the first task, which one session cannot do.

`Reservations` decides whose turn it is, without doing I/O. `SessionKeys` waits for that turn, and sends the deletes.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from attrs import define, field

from coord.client import requests
from coord.client.driver import Driver
from coord.client.fence import Fence
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.lease.reports import Holder, LossReports
from coord.client.recipes.runner import run
from coord.client.requests import Request
from coord.client.steps import RETRY_S, CallCluster, Steps, StepsTimeout, call
from coord.errors import ClientClosed, CoordError, FenceLost, LockTimeout, PermissionDenied
from coord.loops.current import weak_task
from coord.loops.loop import Loop, Nursery

TAKES_TURNS: Final = sentinel("TAKES_TURNS")
"""The value of `Reservation.shared` for exclusive locks. Tasks of one session that want the same exclusive lock
always queue up for it, even if they use different lock objects."""
HELD_HERE: Final = "another task or thread of this process holds it or is waiting for it"
_CLOSING_PASSES: Final = 3
"""How many iterations of asyncio's event loop it takes until a dropped async generator has started to exit its `with`
blocks."""


class Reserver(Protocol):
    """An object that uses one of a session's keys for a task or thread, such as a lock contender or a barrier party."""

    @property
    def key(self) -> bytes:
        """The key in the store that this reserver puts, and needs exclusive use of within the session."""

    @property
    def name(self) -> str:
        """What is being acquired, as error messages show it, such as `lock 'report'`."""

    @property
    def advice(self) -> str:
        """The advice for the error that a task gets if it asks for a key that it cannot share within its session.

        That happens, for example, when two tasks try to hold the same read lock through separate lock objects.
        """

    def leave(self) -> Steps[object]:
        """Return the steps that delete the reserver's key from the store."""


def remove_key(key: bytes, lease: int, fence: Fence | None = None) -> Steps[bool]:
    """Delete the key of a lock contender or a similar user of the session's lease, and return True.

    If permission is denied, return False if the key is not attached to `lease`, so that there was nothing to delete.
    Otherwise raise the `PermissionDenied`.
    """
    try:
        yield CallCluster(requests.delete_key(key, fence))
    except PermissionDenied:
        # S26: the permission may have been revoked after the put, and then the key still exists and must be deleted.
        # The user may not read the key either, so check the lease's list of attached keys instead.
        reply = yield from call(requests.lease_time_to_live(lease, keys=True))
        if key in reply.answer.keys:
            raise
        return False
    return True


def remove_keys(reservers: Sequence[Reserver]) -> Steps[object]:
    """Return the steps that delete the store keys of `reservers`, such as lock contenders, in a single write.

    A single reserver supplies its own steps, through its `leave`.
    """
    if len(reservers) == 1:
        return reservers[0].leave()
    return call(requests.delete_keys([reserver.key for reserver in reservers]))


def _nobody_waits() -> None:
    pass


@define(eq=False)
class Reservation:
    """A task's or thread's place in the local queue for one of the session's keys."""

    reserver: Reserver
    shared: object
    """Identifies the lock object that the task entered, or is the sentinel `TAKES_TURNS` for an exclusive lock. A task
    may queue behind another task for the same key of the session only if both have the same value here. Otherwise it
    gets a `ValueError`."""
    task: object
    """The task or thread that is using the session's key, or is waiting to use it."""
    wake: Callable[[], object] = _nobody_waits
    """Called to wake the waiting task when this reservation may have reached the front of the queue, or the session is
    lost."""
    is_pending_delete: bool = False
    """True if the task is done with the key, but the cluster has not yet confirmed the key's delete (S26)."""


@define(eq=False)
class Reservations:
    """Local FIFO queues that let only one task at a time use each key of a session, such as its key for a lock.

    Joining and leaving never scan a queue, because thousands of tasks may join at once and must not stall the event
    loop.
    """

    _queues: dict[bytes, OrderedDict[int, Reservation]] = field(factory=dict)
    """The queue of reservations for each key. Each queue is indexed by `id(reserver)`, so that leaving it is fast."""
    _by_task: dict[tuple[bytes, object], Reservation] = field(factory=dict)
    on_empty: Callable[[], object] = _nobody_waits
    """Called when no task is using or waiting for any of the session's keys any more."""

    def __bool__(self) -> bool:
        return bool(self._queues)

    def join(self, reservation: Reservation) -> bool:
        """Queue a task for one of the session's keys, and return whether it is first and so can use the key at once.

        Raises `ValueError` if the same task already uses or awaits the key. It also does if the task ahead entered a
        different lock object, unless the lock is exclusive (see `Reservation.shared`).
        """
        reserver = reservation.reserver
        queue = self._queues.get(reserver.key) or OrderedDict()
        if queue:
            own = self._by_task.get((reserver.key, reservation.task))
            if own is not None and not own.is_pending_delete:
                raise reentry_error(reserver.name, "" if reservation.shared is TAKES_TURNS else f"; {reserver.advice}")
            last = next(reversed(queue.values()))
            if last.shared is not reservation.shared and not last.is_pending_delete:
                raise ValueError(
                    f"another task of this session already holds or is waiting for {reserver.name}: {reserver.advice}"
                )
        queue[id(reserver)] = reservation
        self._queues[reserver.key] = queue
        self._by_task[reserver.key, reservation.task] = reservation
        return len(queue) == 1

    def join_if_free(self, reservers: Sequence[Reserver], task: object) -> bool:
        """Reserve the keys of all `reservers` for `task` and return True, or none if any is already reserved."""
        if any(reserver.key in self._queues for reserver in reservers):
            return False
        for reserver in reservers:
            self.join(Reservation(reserver, TAKES_TURNS, task))
        return True

    def first(self, key: bytes) -> Reservation | None:
        """Return the reservation at the front of the queue for `key`, which has the use of the key, or None."""
        queue = self._queues.get(key)
        return next(iter(queue.values())) if queue else None

    def reservers(self) -> list[Reserver]:
        """Return the objects, such as lock contenders, that currently have the use of one of the session's keys.

        Those that are queued behind another task, or whose key is being deleted, are left out.
        """
        firsts = (next(iter(queue.values())) for queue in self._queues.values())
        return [reservation.reserver for reservation in firsts if not reservation.is_pending_delete]

    def has_turn(self, reservation: Reservation) -> bool:
        """Return whether the task of `reservation` is first among the session's tasks that want the same key."""
        return self.first(reservation.reserver.key) is reservation

    def has_key(self, reserver: Reserver) -> bool:
        """Return whether `reserver` is first in the queue for its key, and has not begun to delete it.

        Only such a reserver may delete the key. A waiting reserver would delete it from under another task.
        """
        first = self.first(reserver.key)
        return first is not None and first.reserver is reserver and not first.is_pending_delete

    def has_pending_delete(self, key: bytes) -> bool:
        """Return whether the last reserver of `key` is done with it, but the key's delete is not confirmed yet."""
        first = self.first(key)
        return first is not None and first.is_pending_delete

    def is_being_freed(self, key: bytes) -> bool:
        """Return whether `key` is being deleted and no task is waiting for it, so that a newcomer would get it next."""
        return self.has_pending_delete(key) and len(self._queues[key]) == 1

    def leave(self, reserver: Reserver, *, pending_delete: bool = False) -> None:
        """Remove the reserver from the queue for its key, and wake the first reservation that remains.

        With `pending_delete`, the reservation is only marked, and keeps the next task waiting until `leave` is called
        again after the delete. Calling this for a reserver that has already left is harmless.
        """
        key = reserver.key
        if (queue := self._queues.get(key)) is None:
            return
        if (reservation := queue.get(identity := id(reserver))) is not None:
            if pending_delete:
                reservation.is_pending_delete = True
                return
            if self._by_task.get((key, reservation.task)) is reservation:
                del self._by_task[key, reservation.task]
            del queue[identity]
        if queue:
            next(iter(queue.values())).wake()
        else:
            del self._queues[key]
            if not self._queues:
                self.on_empty()

    def timeout_cause(self, reserver: Reserver) -> str:
        """Return a text that explains why a task timed out in its session's local queue for the key of `reserver`."""
        return (
            "the key left by an earlier attempt to acquire it has not been deleted yet"
            if self.has_pending_delete(reserver.key)
            else HELD_HERE
        )

    def wake_all(self) -> None:
        """Wake all tasks that are queued for any of the session's keys, because the session is lost."""
        for queue in tuple(self._queues.values()):
            for reservation in tuple(queue.values()):
                reservation.wake()


def reentry_error(name: str, advice: str = "") -> ValueError:
    """Return the error for a task that asks for a lock that it already holds or awaits, which would deadlock."""
    return ValueError(
        f"this task already holds or is waiting for {name}: exit the `with` block that requested it first{advice}"
    )


async def let_generators_close(loop: Loop) -> None:
    """Yield to the event loop a few times, so that asyncio can close async generators that were dropped.

    Call this before refusing a task because a lock is already held: the holder may be such a generator, which is about
    to release the lock.
    """
    for _ in range(_CLOSING_PASSES):
        await loop.checkpoint()


class SessionKeys:
    """The keys under one session's lease: lets each task wait for its turn at a key, and deletes the key afterwards."""

    def __init__(self, driver: Driver, nursery: Nursery, reports: LossReports, lease_deadline: LeaseDeadline) -> None:
        self._driver = driver
        self._loop = driver.loop
        self._nursery = nursery
        self._reports = reports
        self.lease_deadline = lease_deadline
        self.reservations = Reservations()
        self.registrars: dict[Holder, None] = {}
        """The registrations whose keys have this lease. After its first session, a registration reserves no key."""
        self._is_reported = False

    async def reserve(
        self, reserver: Reserver, shared: object, deadline: float = math.inf, task: object = None
    ) -> None:
        """Reserve the key of a lock or barrier (`reserver`) for one task of this session, until `delete` is called.

        This is local, and sends no request. The reservation belongs to the current task, or to `task` if given, which
        identifies a thread of a blocking client. If another task has the key, or its delete is still pending (S26),
        this waits. Raises `LockTimeout` at the deadline, and `ValueError` if this task has already reserved the key, or
        another task did with a different `shared` object.
        """
        self._driver.require_own_run()
        reservation = Reservation(reserver, shared, task or weak_task(self._loop.task()))
        try:
            has_key = self.reservations.join(reservation)
        except ValueError:
            await let_generators_close(self._loop)
            has_key = self.reservations.join(reservation)
        if has_key:
            return
        try:
            while not self.reservations.has_turn(reservation):
                woken = self._loop.event()
                reservation.wake = woken.set
                with self._loop.scope(deadline=deadline):
                    await woken.wait()
                self.lease_deadline.check()
                if not woken.is_set():
                    raise LockTimeout(f"{reserver.name} was not acquired: {self.reservations.timeout_cause(reserver)}")
        except BaseException:
            self.reservations.leave(reserver)
            raise

    async def delete(self, reserver: Reserver) -> bool:
        """Delete the key of a lock or barrier (`reserver`), and return whether the cluster confirmed that in time.

        If it did not, the delete is retried in the background (S26). If no delete is needed, as in a lost session, the
        result is True.
        """
        return await self.delete_all([reserver])

    async def delete_all(
        self, reservers: Sequence[Reserver], when_sent: Callable[[], object] | None = None, timeout_s: float = 0.0
    ) -> bool:
        """Like `delete`, for several keys in one write. `when_sent` is called right after the request is sent."""
        reservers = list(filter(self.reservations.has_key, reservers))
        is_removed = (
            not reservers or self.lease_deadline.is_lost
        )  # the keys of a lost session are deleted with its lease
        if is_removed:
            self.report_if_lost()
        for reserver in reservers:
            # Mark the key as being deleted. A task of this session that now asks for the same key waits for the delete,
            # instead of getting an error because the key is in use.
            self.reservations.leave(reserver, pending_delete=True)
        try:
            if not is_removed:
                await run(self._driver, remove_keys(reservers), timeout_s or self._driver.cleanup_timeout_s, when_sent)
                is_removed = True
        except CoordError, StepsTimeout:
            pass
        finally:
            for reserver in reservers:
                if is_removed:
                    self.reservations.leave(reserver)
                else:
                    self._nursery.start_soon(self._retry_delete, reserver)
        return is_removed

    def delete_in_background(self, reserver: Reserver, delete: Request[None]) -> None:
        """Release a lock without waiting: send the delete of its key, and let the session's next task use the key.

        The delete is fenced, so it cannot remove a newer key of the same name. A background task is started only if it
        fails and has to be retried.
        """

        def on_error(error: Exception) -> None:
            if not isinstance(error, FenceLost | ClientClosed):
                self._nursery.start_soon(
                    self._retry, partial(remove_key, reserver.key, self.lease_deadline.lease, delete.fence)
                )

        with suppress(ClientClosed):
            self._driver.post(delete, on_error)
        self.reservations.leave(reserver)

    async def _retry_delete(self, reserver: Reserver) -> None:
        """Keep retrying the delete of a lock or barrier key, after the first attempt failed or timed out.

        No other task of the session can use that key until this has finished.
        """
        await self._retry(reserver.leave)
        self.reservations.leave(reserver)

    async def _retry(self, removal: Callable[[], Steps[object]]) -> None:
        """Run the steps that delete a key again and again, until they succeed or the session is lost.

        S26: a key that was left behind would block the lock for as long as the session lives.
        """
        while not self.lease_deadline.is_lost:
            # `FenceLost` counts as success, because the key is already gone or was replaced by a newer one. Any other
            # error is retried: if it escaped from this background task, it would take down the client.
            with suppress(Exception):
                with suppress(FenceLost):
                    await run(self._driver, removal())
                return
            await self._loop.sleep(RETRY_S)

    def report_if_lost(self) -> None:
        """Report to the cluster, at most once, that the session was lost and which keys it held.

        The end of the session calls this, and so does the release of a key. After a stall, a holder may release its
        lock before the session is ended, and its key would then be missing from the report.
        """
        if self._is_reported or not self.lease_deadline.is_lost or self.lease_deadline.cause is None:
            return
        self._is_reported = True
        holders = [one for one in (*self.reservations.reservers(), *self.registrars) if isinstance(one, Holder)]
        if keys := [key for holder in holders for key in holder.held_keys()]:
            self._reports.add(self.lease_deadline, keys)
