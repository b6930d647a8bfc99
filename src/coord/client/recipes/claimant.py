"""What uses a session: those that claim its keys, and those that end with it. Pure."""

from __future__ import annotations

from typing import Protocol

from coord.client import verbs
from coord.client.recipes.steps import Steps, ask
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
        yield from ask(verbs.delete(key, False, None, False))
    except PermissionDenied:
        # S26: the right may have been taken away after the put, and then the key is still owed. Only the lease can
        # tell, because the key may not be read either.
        reply = yield from ask(verbs.lease_time_to_live(lease, True))
        if key in reply.answer.keys:
            raise
        return False
    return True


class Dependent(Protocol):
    """Something that ends with a session."""

    def end(self, why: str) -> None:
        """Take note that the session is lost."""
