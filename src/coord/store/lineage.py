"""The file `lineage` of a data directory: which clusters its own has replaced or met, and whether it stopped (S49)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from attrs import evolve, frozen

from coord.protocol.cluster_ids import is_related, restored_id
from coord.protocol.peer.choice import NO_CHOICE
from coord.protocol.peer.cluster_status import REPLACEMENTS_MAX, Replacement

LINEAGE_FORMAT: Final = 1


class Quorum(NamedTuple):
    """A cluster can serve if `needed` of these other voters run beside this member. Each is given by its peer URLs."""

    needed: int
    voters: tuple[tuple[str, ...], ...]


@frozen
class Lineage:
    """`stopped` is the id of the member's cluster while that must not serve, and else 0.

    A stopped member does not read its store. So it keeps here the peer URLs of the other members, its quorums, and its
    revision. It also keeps what it has heard of the clusters that it has stopped for: their peer URLs and revision.
    """

    replacements: tuple[Replacement, ...] = ()
    stopped: int = 0
    member_urls: tuple[str, ...] = ()
    quorums: tuple[Quorum, ...] = ()
    revision: int = 0
    other_urls: tuple[str, ...] = ()
    other_revision: int = 0
    first_index: int = 0
    """Where the log of the cluster began, if a recovery or a restore of release 0.6 or later made this directory."""
    restored_ms: int = 0
    """When this member saw its cluster begin from old data, or go on in place of another. Release 0.6 drops it."""
    restored_floor: int = 0
    """In the second case, the floor at which it went on."""

    def continued(self, made: Replacement, first_index: int) -> Lineage:
        """Return the lineage of the cluster that is made from this one. It also replaces all that this one did.

        `made.new` is 0 if each member was restored by itself. Then the first leader chooses the id, by `new_id`.
        """
        replaced = (one for one in self.replacements if one.new == made.old != one.stopped)
        earlier = [evolve(one, new=made.new, choice=NO_CHOICE, floor=0, first_revision=0) for one in replaced]
        return Lineage((*earlier, made)[-REPLACEMENTS_MAX:], first_index=first_index)

    def serving(self, replacements: tuple[Replacement, ...]) -> Lineage:
        """Return it with these replacements, and without what only a stopped member keeps."""
        return Lineage(
            replacements, first_index=self.first_index, restored_ms=self.restored_ms, restored_floor=self.restored_floor
        )

    def new_id(self, random: int) -> int:
        """Return the id for a cluster that has none yet. `random` is a random id."""
        return next((restored_id(one.old, random) for one in self.replacements if not one.new), random)

    def of(self, cluster_id: int) -> Iterator[Replacement]:
        """Yield the replacements, with the id that the first leader has chosen since."""
        for one in self.replacements:
            yield evolve(one, new=cluster_id) if not one.new and is_related(one.old, cluster_id) else one

    def to_items(self) -> list[Any]:
        """Return the items of the file."""
        quorums = [[one.needed, [list(urls) for urls in one.voters]] for one in self.quorums]
        later = quorums, self.revision, list(self.other_urls), self.other_revision, self.first_index
        restored = self.restored_ms, self.restored_floor
        return [[one.to_wire() for one in self.replacements], self.stopped, list(self.member_urls), *later, *restored]

    @classmethod
    def from_items(cls, items: list[Any]) -> Lineage:
        """Read the result of `to_items`. Release 0.5 wrote three items, and later ones may add more."""
        rows, stopped, member_urls, *later = items
        of_0_5 = tuple(map(Replacement.from_wire, rows)), stopped, tuple(member_urls)
        if not later:
            # It did not note who votes, so each URL counts as a voter.
            return cls(*of_0_5, (Quorum((len(member_urls) + 1) // 2, tuple((url,) for url in member_urls)),))
        rows, revision, other_urls, other_revision, first_index, *restored = later
        quorums = tuple(Quorum(needed, tuple(map(tuple, voters))) for needed, voters in rows)
        return cls(*of_0_5, quorums, revision, tuple(other_urls), other_revision, first_index, *restored[:2])
