"""The evidence of disk rollbacks that a data directory keeps in its file `past` (S1).

A member cannot see that its disk was rolled back to an older copy. The other members can, because they remember which
entries it acknowledged. They save those facts in this file, and send them with each hello. A member that learns of its
own rollback records that in this file too.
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
    """The evidence of disk rollbacks, which is stored in the data directory's file `past`.

    `former` are the incarnations (random directory ids) that this directory had before its rollbacks. `committed` is
    the `(term, index)` of the highest committed entry that other members reported and that this member's log lacked.
    `acknowledged` holds, for each other member, its incarnation and the last committed entry that it acknowledged.
    `rolled_back` holds, for each other member, the incarnations whose disks were rolled back.
    """

    former: tuple[int, ...] = ()
    committed: EntryId = (0, 0)
    acknowledged: Mapping[int, tuple[int, EntryId]] = field(factory=dict)
    rolled_back: Mapping[int, tuple[int, ...]] = field(factory=dict)

    def with_former(self, incarnation: int) -> PeerHistory:
        """Return a copy that lists `incarnation` as a former id of this data directory."""
        return evolve(self, former=_with(self.former, incarnation))

    def with_acknowledged(self, member: int, incarnation: int, entry: EntryId) -> PeerHistory:
        """Return a copy that records that `member` acknowledged `entry`, or `self` if that is nothing new."""
        known, (term, index) = self.acknowledged.get(member, (0, (0, 0)))
        if known == incarnation:
            # Take the maximum of term and index separately. That is safe because terms never fall along a log, and
            # needed because a record that release 0.2 stored has only the index, with term 0.
            entry = max(term, entry[0]), max(index, entry[1])
            if entry == (term, index):
                return self
        return evolve(self, acknowledged={**self.acknowledged, member: (incarnation, entry)})

    def with_rolled_back(self, member: int, incarnation: int) -> PeerHistory:
        """Return a copy that records that `member`'s disk was rolled back, or `self` if that is already recorded.

        `incarnation` is the random id of the data directory that was rolled back.
        """
        known = self.rolled_back.get(member, ())
        if incarnation in known:
            return self
        return evolve(self, rolled_back={**self.rolled_back, member: _with(known, incarnation)})

    def to_items(self) -> list[Any]:
        """Return the history as the list of items that is stored in the file."""
        return [
            list(self.former),
            list(self.committed),
            [[member, known, index, term] for member, (known, (term, index)) in sorted(self.acknowledged.items())],
            [[member, list(self.rolled_back[member])] for member in sorted(self.rolled_back)],
        ]

    @classmethod
    def from_items(cls, items: list[Any]) -> PeerHistory:
        """Build a history from the result of `to_items`. Extra items from later releases are ignored."""
        former, (term, index), acknowledged, rolled_back, *_ = items
        return cls(
            tuple(former),
            (term, index),
            {member: (known, (later[0] if later else 0, at)) for member, known, at, *later in acknowledged},
            {member: tuple(incarnations) for member, incarnations, *_ in rolled_back},
        )


def _with(incarnations: tuple[int, ...], incarnation: int) -> tuple[int, ...]:
    return (*incarnations, incarnation)[-_FORMER_MAX:]
