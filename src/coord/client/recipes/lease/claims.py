"""Which task of a session has which key, and which tasks wait for it. Pure.

S25: if two tasks shared a key, both would count as its owner. So one task at a time has it. Tasks that enter the same
object wait here for each other, in the order of their arrival. A task that enters another object for the same name is
refused: a session is one contender, not several.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from attrs import define, field

from coord.client import requests
from coord.client.fence import Fence
from coord.client.recipes.runner.steps import CallCluster, Steps, call
from coord.errors import PermissionDenied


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

    A queue changes in a single step, because Ctrl-C may come between any two steps.
    """

    _queues: dict[bytes, tuple[Claim, ...]] = field(factory=dict)

    def __bool__(self) -> bool:
        return bool(self._queues)

    def join(self, claim: Claim) -> bool:
        """Queue for a key, and return whether the claim has it at once. Raises `ValueError` if it must not wait."""
        key = claim.claimant.key
        queue = self._queues.get(key, ())
        for other in queue:
            if not other.is_pending_delete and (other.shared is not claim.shared or other.task == claim.task):
                raise ValueError(_conflict_text(claim, other))
        self._queues[key] = (*queue, claim)
        return not queue

    def has_turn(self, claim: Claim) -> bool:
        """Return whether a claim is the first in its queue."""
        queue = self._queues.get(claim.claimant.key)
        return queue is not None and queue[0] is claim

    def has_key(self, claimant: Claimant) -> bool:
        """Return whether `claimant` has its key and has not left. One that only waits must not remove the key."""
        queue = self._queues.get(claimant.key)
        return queue is not None and queue[0].claimant is claimant and not queue[0].is_pending_delete

    def has_pending_delete(self, key: bytes) -> bool:
        """Return whether a key is still to be removed after its task has left."""
        return key in self._queues and self._queues[key][0].is_pending_delete

    def leave(self, claimant: Claimant, *, pending_delete: bool = False) -> None:
        """Give up a key, or a place in its queue. With `pending_delete`, the next claim waits for the delete.

        Does nothing if the claimant has left before.
        """
        key = claimant.key
        queue = self._queues.get(key, ())
        if pending_delete:
            for claim in queue:
                claim.is_pending_delete = claim.is_pending_delete or claim.claimant is claimant
            return
        left = [claim for claim in queue if claim.claimant is not claimant]
        if left:
            self._queues[key] = tuple(left)
            left[0].wake()
        else:
            self._queues.pop(key, None)

    def wake_all(self) -> None:
        """Wake all waiting claims, because the session is lost."""
        for queue in tuple(self._queues.values()):
            for claim in queue:
                claim.wake()


def claim_timeout_text(claims: Claims, claimant: Claimant) -> str:
    """Return the message for a claim that had no turn in time."""
    if claims.has_pending_delete(claimant.key):
        return f"{claimant.name} was not acquired: the key of an earlier try is not removed yet"
    return f"{claimant.name} was not acquired: others of this session hold it through the same object"


def _conflict_text(claim: Claim, other: Claim) -> str:
    name = claim.claimant.name
    advice = "leave that block first, or use a session for each task"
    if claim.task != other.task:
        return f"another task of this session holds or awaits {name}: {claim.claimant.advice}"
    return f"this task already holds or awaits {name}: {advice}"
