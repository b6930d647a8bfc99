"""What uses a session: those that claim its keys, and those that end with it. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from attrs import define, field

from coord.client import requests
from coord.client.recipes.runner.steps import Steps, call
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
    def remedy(self) -> str:
        """What a program should do if several tasks of a session want the key through separate objects."""

    def leave(self) -> Steps[None]:
        """Remove the key."""


def remove_key(key: bytes, lease: int) -> Steps[bool]:
    """Remove a claimant's key. Return False if there is none, because the user may not write it."""
    try:
        yield from call(requests.delete(key, False, None, False))
    except PermissionDenied:
        # S26: the right may have been taken away after the put, and then the key is still owed. Only the lease can
        # tell, because the key may not be read either.
        reply = yield from call(requests.lease_time_to_live(lease, True))
        if key in reply.answer.keys:
            raise
        return False
    return True


class Dependent(Protocol):
    """Something that ends with a session."""

    def end(self, why: str) -> None:
        """Take note that the session is lost."""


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
    is_debt: bool = False
    """The task has left, but the key is still to be removed (S26)."""


@define(eq=False)
class Claims:
    """The claims of a session: a queue for each key, whose first claim has the key.

    A queue changes in a single step, because Ctrl-C may come between any two steps.
    """

    _lines: dict[bytes, tuple[Claim, ...]] = field(factory=dict)

    def __bool__(self) -> bool:
        return bool(self._lines)

    def join(self, claim: Claim) -> bool:
        """Queue for a key, and return whether the claim has it at once. Raises `ValueError` if it must not wait."""
        key = claim.claimant.key
        line = self._lines.get(key, ())
        for other in line:
            if not other.is_debt and (other.shared is not claim.shared or other.task == claim.task):
                raise ValueError(_refusal(claim, other))
        self._lines[key] = (*line, claim)
        return not line

    def has_turn(self, claim: Claim) -> bool:
        """Tell whether a claim is the first in its queue."""
        line = self._lines.get(claim.claimant.key)
        return line is not None and line[0] is claim

    def has_key(self, claimant: Claimant) -> bool:
        """Tell whether `claimant` has its key and has not left. One that only waits must not remove the key."""
        line = self._lines.get(claimant.key)
        return line is not None and line[0].claimant is claimant and not line[0].is_debt

    def is_owed(self, key: bytes) -> bool:
        """Tell whether a key is still to be removed after its task has left."""
        return key in self._lines and self._lines[key][0].is_debt

    def leave(self, claimant: Claimant, *, owes: bool = False) -> None:
        """Give up a key, or a place in its queue. With `owes`, the next claim waits until the key is removed.

        Does nothing if the claimant has left before.
        """
        key = claimant.key
        line = self._lines.get(key, ())
        if owes:
            for claim in line:
                claim.is_debt = claim.is_debt or claim.claimant is claimant
            return
        left = [claim for claim in line if claim.claimant is not claimant]
        if left:
            self._lines[key] = tuple(left)
            left[0].wake()
        else:
            self._lines.pop(key, None)

    def wake_all(self) -> None:
        """Wake all waiting claims, because the session is lost."""
        for line in tuple(self._lines.values()):
            for claim in line:
                claim.wake()


def why_late(claims: Claims, claimant: Claimant) -> str:
    """Return the message for a claim that had no turn in time."""
    if claims.is_owed(claimant.key):
        return f"{claimant.name} was not acquired: the key of an earlier try is not removed yet"
    return f"{claimant.name} was not acquired: others of this session hold it through the same object"


def _refusal(claim: Claim, other: Claim) -> str:
    name = claim.claimant.name
    remedy = "leave that block first, or use a session for each task"
    if claim.task != other.task:
        return f"another task of this session holds or awaits {name}: {claim.claimant.remedy}"
    return f"this task already holds or awaits {name}: {remedy}"
