"""The decision which cluster stops when an old cluster and its restored or recovered successor both run (S49).

A choice is a single number on the wire and on disk, and only this module knows what that number means.
docs/internals/successors.md has a table of who makes which choice.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from attrs import frozen


class Cause(IntEnum):
    """Why one of the two clusters was told to stop. A cause with a higher value overrules one with a lower value."""

    NOT_MET = 0
    UNUSED = 1
    """The new cluster is unused, but the old cluster's quorum has not served continuously since the new cluster was
    made. The old cluster stops."""
    UNBROKEN = 2
    """The new cluster is unused, and the old cluster's quorum has served without interruption. The new cluster
    stops."""
    USED = 3
    """The new cluster has acknowledged a write or taken a new member, so the old cluster stops."""
    OPERATOR = 4
    """An operator has run `coord recover --resume`."""


class Side(IntEnum):
    """Which cluster stops: the old one or its successor. Between choices of equal rank, stopping the old one wins."""

    NEITHER = 0
    NEW = 1
    OLD = 2


@frozen(order=True, kw_only=True)
class Choice:
    """A decision whether the old cluster or its successor stops, and why.

    If choices conflict, the highest wins. Instances compare in the same order as their numbers from `to_wire`.
    """

    cause: Cause
    rank: int = 0
    """A counter that orders the choices made by operators, who can reverse the decision any number of times."""
    stops: Side

    def overruled(self, *, stops: Side) -> Choice:
        """Return the lowest operator's choice that overrules this choice, and that stops the side `stops`."""
        same_rank = Choice(cause=Cause.OPERATOR, rank=self.rank, stops=stops)
        return same_rank if same_rank > self else Choice(cause=Cause.OPERATOR, rank=self.rank + 1, stops=stops)

    def to_wire(self) -> int:
        """Return the number that stands for this choice in the field `choice` of peer.cddl's `replacement`."""
        if self.cause is not Cause.OPERATOR:
            return _OF_MEMBERS.index(self)
        return len(_OF_MEMBERS) + self.rank * len(_SIDES) + _SIDES.index(self.stops)

    @classmethod
    def from_wire(cls, number: int) -> Choice:
        """Build a choice from the number that `to_wire` returned."""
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
