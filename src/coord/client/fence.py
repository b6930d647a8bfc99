"""Fences, which make a write conditional on its writer still holding a lock or a leadership. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final, NamedTuple, Protocol, cast

FENCES_MAX: Final = 64
"""The most fences that one write may have.

The answer that says which fence was lost must stay small enough for the cluster to store it for retries (S18)."""
_TEXT_START: Final = "coord-fence:"
_TEXT_PART: Final = r"((?:[0-9a-f]{2})+)\.([1-9][0-9]{0,17})"

Guard = list[bytes | int]
"""A fence as it is sent (coord.cddl's `guard`): a key, and the create revision that the key must still have."""


class Fence(Protocol):
    """A lock or a leadership, given to a write as `fence=`."""

    @property
    def key(self) -> bytes:
        """The key that represents the holder of the lock or leadership."""

    @property
    def fence(self) -> int:
        """The fencing token, which is the create revision of the holder's key (S27)."""

    def check(self) -> None:
        """Raise an error if the client knows that the lock or leadership is lost, or may be."""


class KeyFence(NamedTuple):
    """A fence that consists only of a key and its create revision.

    Only the cluster can check whether it still holds.
    """

    key: bytes
    fence: int

    def check(self) -> None:
        """Do nothing, because the client has no local knowledge of whether this fence still holds."""


class WriteCounter(Protocol):
    """Counts the writes made under a fence and their acknowledgements, to tell whether all of them succeeded."""

    def note_write(self) -> None:
        """Count a write that is about to be sent under the fence."""

    def note_acknowledged(self) -> None:
        """Count a write under the fence that the cluster has acknowledged."""


Fences = Fence | str | Sequence[Fence | str]
"""What programs give as `fence=`: a lock or a leadership, the text of its `export`, or a list of these."""


class AllFences(NamedTuple):
    """All fences of one write.

    The first (`key` and `fence`) is sent in the write's `guard` field, unless `ops_max` is set. The rest are checked by
    a transaction around the write.
    """

    key: bytes
    fence: int
    others: Sequence[KeyFence]
    checks: Sequence[Callable[[], None]]
    counters: Sequence[WriteCounter] = ()
    ops_max: int = 0
    """If set, the first fence is a compare too, because a guard would let the write exceed a quota. The number is the
    cluster's limit of operations. A transaction that this compare would take over the limit keeps the guard."""
    default: Hashable = None
    """For a fence that the program did not give: what identifies the blocks that it comes from."""
    spare: int = 0
    """How many of the last `others` are left out of a transaction that they would take over `ops_max`."""

    @property
    def compared(self) -> Sequence[KeyFence]:
        """The fences that a transaction around the write must check."""
        return [KeyFence(self.key, self.fence), *self.others] if self.ops_max else self.others

    def check(self) -> None:
        """Raise an error if any of the locks or leaderships is lost, or may be."""
        for check in self.checks:
            check()

    def note_acknowledged(self) -> None:
        """Note that the write has succeeded."""
        for counter in self.counters:
            counter.note_acknowledged()


def all_fences(given: Fences) -> AllFences:
    """Normalize a `fence=` argument. Raises `TypeError` or `ValueError` if it is empty or contains a non-fence."""
    if type(given) is AllFences:
        return given
    found: list[KeyFence] = []
    checks = []
    counters: tuple[WriteCounter, ...] = ()
    is_list = isinstance(given, list | tuple) and not hasattr(given, "check")
    for one in cast("Sequence[Any]", given if is_list else [given]):
        if isinstance(one, str) and one.startswith(_TEXT_START):
            found += _parse(one)
        # Accept a lock or a leadership. One whose `with` block was never entered is recognized by `_of_holder`, so that
        # accessing its `check` below raises an error that explains this mistake.
        elif hasattr(one, "check") or hasattr(one, "_of_holder"):
            checks.append(one.check)
            found += getattr(one, "_key_fences", None) or [KeyFence(one.key, one.fence)]
            if counter := getattr(one, "_completion", None):
                counter.note_write()
                counters += (counter,)
        else:
            raise TypeError(
                f"fence= takes the lock or leadership object, not its number or name: write fence=lock, not {one!r:.40}"
            )
    if not 0 < len(found) <= FENCES_MAX:
        raise ValueError(f"fence= must have 1 to {FENCES_MAX} locks, but has {len(found)}")
    return AllFences(*found[0], found[1:], checks, counters)


def fence_text(fences: Sequence[KeyFence]) -> str:
    """Serialize fences as text that needs no quoting. It ends with their count, so that truncation is detected."""
    return _TEXT_START + "".join(f"{one.key.hex()}.{one.fence}:" for one in fences) + f"n{len(fences)}"


def _parse(text: str) -> list[KeyFence]:
    fences = [KeyFence(bytes.fromhex(key), int(token)) for key, token in re.findall(f":{_TEXT_PART}", text)]
    if fence_text(fences) != text.strip():
        raise ValueError("the string in fence= is incomplete or corrupt: pass exactly what lock.export() returned")
    return fences


def guard_of(fence: Fence | None) -> Guard | None:
    """Check a fence locally, and return the `guard` field for its write. Raises what `fence.check` raises."""
    if fence is None:
        return None
    # S24: there is no await between this check and the sending. If the lock is lost after that, the cluster refuses the
    # write.
    fence.check()
    if type(fence) is AllFences and fence.ops_max:
        return None
    return [fence.key, fence.fence]
