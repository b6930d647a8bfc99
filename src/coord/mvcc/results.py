"""Collects the encoded result of a write or a transaction, as far as there is room for it (S39).

A request of 2 kB can ask for gigabytes. What a write changes never depends on the room, which differs between members:
only the member that answers has more than a client's record keeps.
"""

from __future__ import annotations

from typing import NamedTuple


class TooLarge(NamedTuple):
    """Stands for a result that had no room. `succeeded` is False if the compares of a transaction failed."""

    succeeded: bool


class Result:
    """The parts of a result. They are joined once at the end, so that no level copies the nested results again."""

    __slots__ = ("parts", "room")

    def __init__(self, room: int) -> None:
        self.room = room
        """The bytes that still fit. Once it is negative, nothing is kept, and nothing need be read for the result."""
        self.parts: list[bytes] = []

    def add(self, part: bytes) -> None:
        """Add a part at the end."""
        self.room -= len(part)
        if self.room >= 0:
            self.parts.append(part)
        else:
            self.parts.clear()

    def insert(self, place: int, head: bytes) -> None:
        """Add a part that is known only after those that follow it. `place` is the number of parts before it."""
        self.add(head)
        if self.room >= 0:
            self.parts.insert(place, self.parts.pop())

    def joined(self, *, succeeded: bool = True) -> bytes | TooLarge:
        """Return the whole result."""
        return b"".join(self.parts) if self.room >= 0 else TooLarge(succeeded)
