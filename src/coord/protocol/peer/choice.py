"""The choice between a cluster and its successor (S49). docs/internals/successors.md has the table of who makes which.

The wire and the disk have one number for a choice. Only this file knows what its value means.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from attrs import frozen


class Cause(IntEnum):
    """Why a choice was made. A later cause overrules an earlier one."""

    NOT_MET = 0
    UNUSED = 1
    """The new cluster is unused, but the old quorum has had a break since it was made."""
    UNBROKEN = 2
    """The new cluster is unused, and the old quorum has served without a break."""
    USED = 3
    """The new cluster has been used."""
    OPERATOR = 4
    """An operator has run `coord recover --resume`."""


class Side(IntEnum):
    """One of the two clusters. Of two choices with the same rank, the one that stops the old cluster holds."""

    NEITHER = 0
    NEW = 1
    OLD = 2


@frozen(order=True, kw_only=True)
class Choice:
    """Which cluster stops, and why. The highest choice holds, and choices have the same order as their numbers."""

    cause: Cause
    rank: int = 0
    """Orders the choices of operators, who can change their minds any number of times."""
    stops: Side

    def overruled(self, *, stops: Side) -> Choice:
        """Return the lowest choice of an operator that is above this one, and stops the given side."""
        same_rank = Choice(cause=Cause.OPERATOR, rank=self.rank, stops=stops)
        return same_rank if same_rank > self else Choice(cause=Cause.OPERATOR, rank=self.rank + 1, stops=stops)

    def to_wire(self) -> int:
        """Return `choice` of peer.cddl's `replacement`."""
        if self.cause is not Cause.OPERATOR:
            return _OF_MEMBERS.index(self)
        return len(_OF_MEMBERS) + self.rank * len(_SIDES) + _SIDES.index(self.stops)

    @classmethod
    def from_wire(cls, number: int) -> Choice:
        """Read the result of `to_wire`."""
        if number < len(_OF_MEMBERS):
            return _OF_MEMBERS[number]
        rank, side = divmod(number - len(_OF_MEMBERS), len(_SIDES))
        return cls(cause=Cause.OPERATOR, rank=rank, stops=_SIDES[side])


NO_CHOICE: Final = Choice(cause=Cause.NOT_MET, stops=Side.NEITHER)
OLD_YIELDS: Final = Choice(cause=Cause.UNUSED, stops=Side.OLD)
NEW_YIELDS: Final = Choice(cause=Cause.UNBROKEN, stops=Side.NEW)
NEW_IS_USED: Final = Choice(cause=Cause.USED, stops=Side.OLD)

_OF_MEMBERS: Final = (NO_CHOICE, OLD_YIELDS, NEW_YIELDS, NEW_IS_USED)
_SIDES: Final = (Side.NEW, Side.OLD)
