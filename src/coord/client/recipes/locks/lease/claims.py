"""Which task of a session has which key, and which tasks wait for it. Pure.

S25: if two tasks shared a key, both would count as its owner. So one task at a time has it. Tasks that want an
exclusive lock, or enter the same object, wait here for each other in the order of their arrival. Any other task is
refused: it expects to hold the name beside the first one, but a session is one contender.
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
"""The `shared` of all claims that wait for each other, through whichever objects they come."""
HELD_HERE: Final = "another task or thread of this process holds or awaits it"


class Claimant(Protocol):
    """Something that has a key of a session for one task or thread, such as a contender or an instance."""

    @property
    def key(self) -> bytes:
        """The key."""

    @property
    def name(self) -> str:
        """Its kind and name, for messages."""

    @property
    def advice(self) -> str:
        """What a program should do if several tasks of a session want the key through separate objects."""

    def leave(self) -> Steps[object]:
        """Remove the key."""


def remove_key(key: bytes, lease: int, fence: Fence | None = None) -> Steps[bool]:
    """Remove a claimant's key. Return False if there is none, because the user may not write it."""
    try:
        yield CallCluster(requests.delete_key(key, fence))
    except PermissionDenied:
        # S26: the permission may have been revoked after the put, and then the key must still be deleted. Only the
        # lease shows that, because the user may not read the key either.
        reply = yield from call(requests.lease_time_to_live(lease, True))
        if key in reply.answer.keys:
            raise
        return False
    return True


def remove_keys(claimants: Sequence[Claimant]) -> Steps[object]:
    """Remove the keys of one claimant, or those of several locks in one write."""
    if len(claimants) == 1:
        return claimants[0].leave()
    return call(requests.delete_keys([claimant.key for claimant in claimants]))


class Dependent(Protocol):
    """Something that ends with a session."""

    def end(self, why: str) -> None:
        """React to the loss of the session."""


def _nobody_waits() -> None:
    pass


@define(eq=False)
class Claim:
    """The claim of a task or thread to a key."""

    claimant: Claimant
    shared: object
    """The object that was entered. Claims through the same object wait for their turn."""
    task: object
    """The task or thread that entered it."""
    wake: Callable[[], object] = _nobody_waits
    """Called when it may have its turn, or when the session is lost."""
    is_pending_delete: bool = False
    """The task has left, but the key is still to be removed (S26)."""


@define(eq=False)
class Claims:
    """The claims of a session: a queue for each key, whose first claim has the key.

    No step visits a whole queue: thousands of tasks may join one at once, and must not block the event loop.
    """

    _queues: dict[bytes, OrderedDict[int, Claim]] = field(factory=dict)
    """The claims of each key, by the `id` of their claimants."""
    _by_task: dict[tuple[bytes, object], Claim] = field(factory=dict)
    on_empty: Callable[[], object] = _nobody_waits
    """Called when the last claim has left."""

    def __bool__(self) -> bool:
        return bool(self._queues)

    def join(self, claim: Claim) -> bool:
        """Queue for a key, and return whether the claim has it at once. Raises `ValueError` if it must not wait."""
        claimant = claim.claimant
        queue = self._queues.get(claimant.key) or OrderedDict()
        if queue:
            own = self._by_task.get((claimant.key, claim.task))
            if own is not None and not own.is_pending_delete:
                raise reentry_error(claimant.name, "" if claim.shared is TAKES_TURNS else f"; {claimant.advice}")
            last = next(reversed(queue.values()))
            if last.shared is not claim.shared and not last.is_pending_delete:
                raise ValueError(f"another task of this session holds or awaits {claimant.name}: {claimant.advice}")
        queue[id(claimant)] = claim
        self._queues[claimant.key] = queue
        self._by_task[claimant.key, claim.task] = claim
        return len(queue) == 1

    def join_if_free(self, claimants: Sequence[Claimant], task: object) -> bool:
        """Claim the keys of several locks if no task has any of them, and return whether it did."""
        if any(claimant.key in self._queues for claimant in claimants):
            return False
        for claimant in claimants:
            self.join(Claim(claimant, TAKES_TURNS, task))
        return True

    def first(self, key: bytes) -> Claim | None:
        """Return the claim that has a key."""
        queue = self._queues.get(key)
        return next(iter(queue.values())) if queue else None

    def claimants(self) -> list[Claimant]:
        """Return those that have their keys, and have not left."""
        firsts = (next(iter(queue.values())) for queue in self._queues.values())
        return [claim.claimant for claim in firsts if not claim.is_pending_delete]

    def has_turn(self, claim: Claim) -> bool:
        """Return whether a claim is the first in its queue."""
        return self.first(claim.claimant.key) is claim

    def has_key(self, claimant: Claimant) -> bool:
        """Return whether `claimant` has its key and has not left. One that only waits must not remove the key."""
        first = self.first(claimant.key)
        return first is not None and first.claimant is claimant and not first.is_pending_delete

    def has_pending_delete(self, key: bytes) -> bool:
        """Return whether a key is still to be removed after its task has left."""
        first = self.first(key)
        return first is not None and first.is_pending_delete

    def is_being_freed(self, key: bytes) -> bool:
        """Return whether nothing but a pending delete stands before the next claim."""
        return self.has_pending_delete(key) and len(self._queues[key]) == 1

    def leave(self, claimant: Claimant, *, pending_delete: bool = False) -> None:
        """Give up a key, or a place in its queue. With `pending_delete`, the next claim waits for the delete.

        Does nothing if the claimant has left before.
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
        """Wake all waiting claims, because the session is lost."""
        for queue in tuple(self._queues.values()):
            for claim in tuple(queue.values()):
                claim.wake()


def claim_timeout_cause(claims: Claims, claimant: Claimant) -> str:
    """Say why a claim had no turn in time."""
    return "the key of an earlier try is not removed yet" if claims.has_pending_delete(claimant.key) else HELD_HERE


def reentry_error(name: str, advice: str = "") -> ValueError:
    """Return the error for a task that would wait for itself."""
    return ValueError(f"this task already holds or awaits {name}: leave that block first{advice}")
