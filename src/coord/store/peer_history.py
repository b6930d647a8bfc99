"""The evidence of disk rollbacks that a data directory keeps in its file `past` (S1).

A member cannot see that its disk was rolled back to an older copy. The other members can, because they remember what it
acknowledged. They save that here, and send it with each hello. A member that learns of its own rollback saves that here
too.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from attrs import evolve, field, frozen

from coord.protocol.peer.rollback_evidence import EntryId

HISTORY_FORMAT: Final = 1
_FORMER_MAX: Final = 100


@frozen
class PeerHistory:
    """The content of the file.

    `former` are the incarnations that this directory had before its rollbacks. `committed` is the `(term,
    index)` of the highest committed entry that others named and that was missing in this member's log. `acknowledged`
    holds, for each other member, its incarnation and the last committed entry that it acknowledged. `rolled_back`
    holds, for each other member, the incarnations whose disks were rolled back.
    """

    former: tuple[int, ...] = ()
    committed: EntryId = (0, 0)
    acknowledged: Mapping[int, tuple[int, EntryId]] = field(factory=dict)
    rolled_back: Mapping[int, tuple[int, ...]] = field(factory=dict)

    def with_former(self, incarnation: int) -> PeerHistory:
        """Return the history with `incarnation` as a former one, for a directory that gets a new one."""
        return evolve(self, former=_with(self.former, incarnation))

    def with_acknowledged(self, member: int, incarnation: int, entry: EntryId) -> PeerHistory:
        """Return the history with what a member acknowledged, or this object if nothing is new."""
        known, (term, index) = self.acknowledged.get(member, (0, (0, 0)))
        if known == incarnation:
            # Terms never fall along a log. Release 0.2 sends the index alone, with term 0.
            entry = max(term, entry[0]), max(index, entry[1])
            if entry == (term, index):
                return self
        return evolve(self, acknowledged={**self.acknowledged, member: (incarnation, entry)})

    def with_rolled_back(self, member: int, incarnation: int) -> PeerHistory:
        """Return the history with a member's rollback, or this object if that is known."""
        known = self.rolled_back.get(member, ())
        if incarnation in known:
            return self
        return evolve(self, rolled_back={**self.rolled_back, member: _with(known, incarnation)})

    def to_items(self) -> list[Any]:
        """Return the items of the file."""
        return [
            list(self.former),
            list(self.committed),
            [[member, known, index, term] for member, (known, (term, index)) in sorted(self.acknowledged.items())],
            [[member, list(self.rolled_back[member])] for member in sorted(self.rolled_back)],
        ]

    @classmethod
    def from_items(cls, items: list[Any]) -> PeerHistory:
        """Read the result of `to_items`. Later releases may add items."""
        former, (term, index), acknowledged, rolled_back, *_ = items
        return cls(
            tuple(former),
            (term, index),
            {member: (known, (later[0] if later else 0, at)) for member, known, at, *later in acknowledged},
            {member: tuple(incarnations) for member, incarnations, *_ in rolled_back},
        )


def _with(incarnations: tuple[int, ...], incarnation: int) -> tuple[int, ...]:
    return (*incarnations, incarnation)[-_FORMER_MAX:]
