"""The decision which cluster stops when an old cluster and its restored or recovered successor both run (S49).

A choice is a single number on the wire and on disk, and only this module knows what that number means.
docs/internals/successors.md has a table of who makes which choice.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from attrs import frozen


class Cause(IntEnum):
    """Why either an old cluster or its restored or recovered successor was told to stop, when both were running.

    A cause with a higher value overrules one with a lower value.
    """

    NOT_MET = 0
    UNUSED = 1
    """The old cluster stops. Its restored or recovered successor has no writes or new members yet, but the old
    cluster's quorum has not served continuously since the successor was made."""
    UNBROKEN = 2
    """The restored or recovered cluster stops, because it has no writes or new members yet, and the quorum of the old
    cluster that it was to replace has served without interruption."""
    USED = 3
    """The new cluster has acknowledged a write or taken a new member, so the old cluster stops."""
    OPERATOR = 4
    """An operator chose whether the old cluster or its successor keeps serving, by running `coord recover --resume`."""


class Side(IntEnum):
    """Which cluster stops when both run: the old one, or its restored or recovered successor.

    If two decisions conflict and are otherwise equal, the one that stops the old cluster wins.
    """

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
    """A counter that orders operators' decisions on whether the old cluster or its successor stops. Operators can
    reverse the decision any number of times, and the highest rank wins."""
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
