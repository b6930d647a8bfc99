"""The lock or leadership that a write depends on. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, Protocol, cast

FENCES_MAX: Final = 64
"""For one write. The answer that says which of them is lost must stay so small that the cluster records it (S18)."""
_TEXT_START: Final = "coord-fence:"
_TEXT_PART: Final = r"((?:[0-9a-f]{2})+)\.([1-9][0-9]{0,17})"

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


class WriteCounter(Protocol):
    """Wants to know whether all writes with a fence were acknowledged."""

    def note_write(self) -> None:
        """Count a write."""

    def note_acknowledged(self) -> None:
        """Count the success of one."""


Fences = Fence | str | Sequence[Fence | str]
"""What programs give as `fence=`: a lock or a leadership, the text of its `export`, or a list of these."""


class AllFences(NamedTuple):
    """The fences of one write. The first is its guard, and a transaction has to check the `others`."""

    key: bytes
    fence: int
    others: Sequence[KeyFence]
    checks: Sequence[Callable[[], None]]
    counters: Sequence[WriteCounter] = ()

    def check(self) -> None:
        """Raise if any is lost, or may be lost."""
        for check in self.checks:
            check()

    def note_acknowledged(self) -> None:
        """Note that the write has succeeded."""
        for counter in self.counters:
            counter.note_acknowledged()


def all_fences(given: Fences) -> AllFences:
    """Return the fences in a `fence=`. Raises `TypeError` or `ValueError` if it has anything else, or nothing."""
    found: list[KeyFence] = []
    checks = []
    counters: tuple[WriteCounter, ...] = ()
    is_list = isinstance(given, list | tuple) and not hasattr(given, "check")
    for one in cast("Sequence[Any]", given if is_list else [given]):
        if isinstance(one, str) and one.startswith(_TEXT_START):
            found += _parse(one)
        # A lock object that was not entered says itself what is wrong.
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
        raise ValueError(f"fence= takes 1 to {FENCES_MAX} locks, not {len(found)}")
    return AllFences(*found[0], found[1:], checks, counters)


def fence_text(fences: Sequence[KeyFence]) -> str:
    """Return fences as text that needs no quoting. It ends with their number, so that a part of it is not valid."""
    return _TEXT_START + "".join(f"{one.key.hex()}.{one.fence}:" for one in fences) + f"n{len(fences)}"


def _parse(text: str) -> list[KeyFence]:
    fences = [KeyFence(bytes.fromhex(key), int(token)) for key, token in re.findall(f":{_TEXT_PART}", text)]
    if fence_text(fences) != text.strip():
        raise ValueError("fence= has a damaged text: pass on all that lock.export() has returned")
    return fences


def guard_of(fence: Fence | None) -> Guard | None:
    """Return the guard of a write with `fence`. Raises what `fence.check` raises."""
    if fence is None:
        return None
    # S24: there is no await between this check and the sending. If the lock is lost after that, the cluster refuses the
    # write.
    fence.check()
    return [fence.key, fence.fence]
