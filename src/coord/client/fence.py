"""The lock or leadership that a write depends on. Pure."""

from __future__ import annotations

from typing import NamedTuple, Protocol

Guard = list[bytes | int]
"""coord.cddl's `guard`: a key, and the create revision that it must have."""


class Fence(Protocol):
    """A lock or a leadership, given to a write as `fence=`."""

    @property
    def key(self) -> bytes:
        """The key of its owner."""

    @property
    def fence(self) -> int:
        """The create revision of that key: the fencing token (S27)."""

    def check(self) -> None:
        """Raise if it is lost, or may be lost."""


class KeyFence(NamedTuple):
    """A fence that only the cluster checks."""

    key: bytes
    fence: int

    def check(self) -> None:
        """Do nothing."""


def guard_of(fence: Fence | None) -> Guard | None:
    """Return the guard of a write with `fence`. Raises what `fence.check` raises."""
    if fence is None:
        return None
    if isinstance(fence, int | str | bytes):
        raise TypeError("fence= takes the lock or leadership object, not its number or name: write fence=lock")
    # S24: there is no await between this check and the sending. If the lock is lost after that, the cluster refuses the
    # write.
    fence.check()
    return [fence.key, fence.fence]
