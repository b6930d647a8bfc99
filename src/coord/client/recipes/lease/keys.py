"""Tracks which task of a session is using each of its keys, and which tasks are waiting. This module does no I/O.

S25: a session has only one key per lock name, and if two tasks shared that key, both would count as the holder. So a
task must first claim the key here. Tasks that want an exclusive lock, or that enter the same lock object, wait for each
other in order of arrival. Any other task, such as a second reader, is refused: it expects to hold the lock together
with the first task, which one session cannot do.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from attrs import define, field

from coord.client import requests
from coord.client.fence import Fence
from coord.client.steps import CallCluster, Steps, call
from coord.errors import PermissionDenied

TAKES_TURNS: Final = object()
"""The value of `Claim.shared` for exclusive locks. Tasks of one session that want the same exclusive lock always queue
up for it, even if they use different lock objects."""
HELD_HERE: Final = "another task or thread of this process holds it or is waiting for it"


class Claimant(Protocol):
    """An object that uses one of a session's keys for a task or thread, such as a lock contender or a barrier party."""

    @property
    def key(self) -> bytes:
        """The key in the store that this claimant puts, and needs exclusive use of within the session."""

    @property
    def name(self) -> str:
        """What is being acquired, as error messages show it, such as `lock 'report'`."""

    @property
    def advice(self) -> str:
        """The advice for the error that a task gets if it asks for a key that it cannot share within its session.

        That happens, for example, when two tasks try to hold the same read lock through separate lock objects.
        """

    def leave(self) -> Steps[object]:
        """Return the steps that delete the claimant's key from the store."""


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
        reply = yield from call(requests.lease_time_to_live(lease, True))
        if key in reply.answer.keys:
            raise
        return False
    return True


def remove_keys(claimants: Sequence[Claimant]) -> Steps[object]:
    """Return the steps that delete the store keys of `claimants`, such as lock contenders, in a single write.

    A single claimant supplies its own steps, through its `leave`.
    """
    if len(claimants) == 1:
        return claimants[0].leave()
    return call(requests.delete_keys([claimant.key for claimant in claimants]))


class Dependent(Protocol):
    """An object that must be notified when its session is lost or closed, such as a held lock."""

    def end(self, why: str) -> None:
        """React to the loss of the session."""


def _nobody_waits() -> None:
    pass


@define(eq=False)
class Claim:
    """A task's or thread's place in the local queue for one of the session's keys."""

    claimant: Claimant
    shared: object
    """Identifies the lock object that the task entered, or is the sentinel `TAKES_TURNS` for an exclusive lock. A task
    may queue behind another task for the same key of the session only if both have the same value here. Otherwise it
    gets a `ValueError`."""
    task: object
    """The task or thread that is using the session's key, or is waiting to use it."""
    wake: Callable[[], object] = _nobody_waits
    """Called to wake the waiting task when this claim may have reached the front of the queue, or the session is
    lost."""
    is_pending_delete: bool = False
    """True if the task is done with the key, but the cluster has not yet confirmed the key's delete (S26)."""


@define(eq=False)
class Claims:
    """Local FIFO queues that let only one task at a time use each key of a session, such as its key for a lock.

    Joining and leaving never scan a queue, because thousands of tasks may join at once and must not stall the event
    loop.
    """

    _queues: dict[bytes, OrderedDict[int, Claim]] = field(factory=dict)
    """The queue of claims for each key. Each queue is indexed by `id(claimant)`, so that leaving it is fast."""
    _by_task: dict[tuple[bytes, object], Claim] = field(factory=dict)
    on_empty: Callable[[], object] = _nobody_waits
    """Called when no task is using or waiting for any of the session's keys any more."""

    def __bool__(self) -> bool:
        return bool(self._queues)

    def join(self, claim: Claim) -> bool:
        """Queue a task for one of the session's keys, and return whether it is first and so can use the key at once.

        Raises `ValueError` if the same task already uses or awaits the key. It also does if the task ahead entered a
        different lock object, unless the lock is exclusive (see `Claim.shared`).
        """
        claimant = claim.claimant
        queue = self._queues.get(claimant.key) or OrderedDict()
        if queue:
            own = self._by_task.get((claimant.key, claim.task))
            if own is not None and not own.is_pending_delete:
                raise reentry_error(claimant.name, "" if claim.shared is TAKES_TURNS else f"; {claimant.advice}")
            last = next(reversed(queue.values()))
            if last.shared is not claim.shared and not last.is_pending_delete:
                raise ValueError(
                    f"another task of this session already holds or is waiting for {claimant.name}: {claimant.advice}"
                )
        queue[id(claimant)] = claim
        self._queues[claimant.key] = queue
        self._by_task[claimant.key, claim.task] = claim
        return len(queue) == 1

    def join_if_free(self, claimants: Sequence[Claimant], task: object) -> bool:
        """Claim the keys of all `claimants` for `task` and return True, or claim none if any is already claimed."""
        if any(claimant.key in self._queues for claimant in claimants):
            return False
        for claimant in claimants:
            self.join(Claim(claimant, TAKES_TURNS, task))
        return True

    def first(self, key: bytes) -> Claim | None:
        """Return the claim at the front of the queue for `key`, which has the use of the key, or None."""
        queue = self._queues.get(key)
        return next(iter(queue.values())) if queue else None

    def claimants(self) -> list[Claimant]:
        """Return the objects, such as lock contenders, that currently have the use of one of the session's keys.

        Those that are queued behind another task, or whose key is being deleted, are left out.
        """
        firsts = (next(iter(queue.values())) for queue in self._queues.values())
        return [claim.claimant for claim in firsts if not claim.is_pending_delete]

    def has_turn(self, claim: Claim) -> bool:
        """Return whether the task of `claim` is first among the session's tasks that want the same key."""
        return self.first(claim.claimant.key) is claim

    def has_key(self, claimant: Claimant) -> bool:
        """Return whether `claimant` is first in the queue for its key, and has not begun to delete it.

        Only such a claimant may delete the key. A waiting claimant would delete it from under another task.
        """
        first = self.first(claimant.key)
        return first is not None and first.claimant is claimant and not first.is_pending_delete

    def has_pending_delete(self, key: bytes) -> bool:
        """Return whether the last user of `key` is done with it, but the key's delete is not confirmed yet."""
        first = self.first(key)
        return first is not None and first.is_pending_delete

    def is_being_freed(self, key: bytes) -> bool:
        """Return whether `key` is being deleted and no task is waiting for it, so that a newcomer would get it next."""
        return self.has_pending_delete(key) and len(self._queues[key]) == 1

    def leave(self, claimant: Claimant, *, pending_delete: bool = False) -> None:
        """Remove the claimant from the queue for its key, and wake the first claim that remains.

        With `pending_delete`, the claim is only marked, and keeps the next claim waiting until `leave` is called again
        after the delete. Calling this for a claimant that has already left is harmless.
        """
        key = claimant.key
        if (queue := self._queues.get(key)) is None:
            return
        if (claim := queue.get(identity := id(claimant))) is not None:
            if pending_delete:
                claim.is_pending_delete = True
                return
            if self._by_task.get((key, claim.task)) is claim:
                del self._by_task[key, claim.task]
            del queue[identity]
        if queue:
            next(iter(queue.values())).wake()
        else:
            del self._queues[key]
            if not self._queues:
                self.on_empty()

    def wake_all(self) -> None:
        """Wake all tasks that are queued for any of the session's keys, because the session is lost."""
        for queue in tuple(self._queues.values()):
            for claim in tuple(queue.values()):
                claim.wake()


def claim_timeout_cause(claims: Claims, claimant: Claimant) -> str:
    """Return a text that explains why a task timed out in its session's local queue for the key of `claimant`."""
    return (
        "the key left by an earlier attempt to acquire it has not been deleted yet"
        if claims.has_pending_delete(claimant.key)
        else HELD_HERE
    )


def reentry_error(name: str, advice: str = "") -> ValueError:
    """Return the error for a task that asks for a lock that it already holds or awaits, which would deadlock."""
    return ValueError(
        f"this task already holds or is waiting for {name}: exit the `with` block that requested it first{advice}"
    )
