"""What the locks and leaderships of both clients have in common. Pure."""

from __future__ import annotations

from typing import NoReturn

from coord.client.recipes.lock.steps import Contender
from coord.errors import OwnershipLost
from coord.protocol.client_protocol import bad_timeout


class Held:
    """A lock or a leadership, until it is lost or released."""

    def __init__(self, contender: Contender) -> None:
        self._contender = contender
        self._why_lost = "it is not owned yet"

    def __repr__(self) -> str:
        return f"<{self._contender.name}, fence {self.fence}{', over: ' + self._why_lost if self._why_lost else ''}>"

    @property
    def name(self) -> str:
        """Its kind and name, for messages."""
        return self._contender.name

    @property
    def key(self) -> bytes:
        """The owner's key: the name, a slash and the lease's id."""
        return self._contender.owner_key

    @property
    def fence(self) -> int:
        """The fencing token: the create revision of the owner's key. It is higher than that of every earlier owner."""
        return self._contender.create_revision

    @property
    def is_lost(self) -> bool:
        """True once it is lost, or may be lost; also after its block has ended."""
        lease_deadline = self._contender.lease_deadline
        if not self._why_lost and lease_deadline.is_lost:
            self._why_lost = lease_deadline.why_lost
        return bool(self._why_lost)

    def check(self) -> None:
        """Raise `LockLost` or `LeadershipLost` if it is lost.

        It never waits, so a call to another resource can follow at once.
        """
        if self.is_lost:
            raise self.loss_error()

    def loss_error(self) -> OwnershipLost:
        """Return the error that reports its loss."""
        return self._contender.lost(f"{self.name} is lost: {self._why_lost}")

    loss = loss_error  # its name in 0.1 and 0.2

    def end(self, why: str) -> None:
        """Mark it as lost."""
        # After a pause, the news that the key is gone may come first. The lease knows the cause.
        if not self.is_lost:
            self._why_lost = why


class Reusable:
    """What a program enters to hold a lock. Each block gets a `Held` of its own.

    Several tasks may enter it, again and again.
    """

    __slots__ = ("_releases_in_background", "_template", "_wait")

    def __init__(self, template: Contender, wait: float | None, releases_in_background: bool) -> None:
        if wait is not None and not isinstance(wait, int | float):
            raise bad_timeout(wait)
        self._template = template
        """The template for the contender of each block."""
        self._wait = wait
        self._releases_in_background = releases_in_background

    def __repr__(self) -> str:
        return f"<{self._template.name}, to be entered>"

    def __getattr__(self, attribute: str) -> NoReturn:
        if attribute in ("acquire", "release"):
            raise AttributeError(f"no attribute {attribute!r}: hold the {self._template.name} by a `with` block")
        # A common fence would let a former holder write under the fence of the next one.
        if attribute.startswith("_") or not hasattr(Held, attribute):
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {attribute!r}")
        raise AttributeError(
            f"{attribute!r} belongs to each block that holds the {self._template.name}: "
            f"write 'with ... as held', and use held.{attribute}, or fence=held"
        )


def timeout_text(contender: Contender, wait: float | None, owner: str) -> str:
    """Return the message of `LockTimeout`. It names the outage or the owner, if that is known."""
    text = f"{contender.name} was not acquired within {wait:g} s"
    cause = contender.outage or owner
    return f"{text}: {cause}" if cause else text
