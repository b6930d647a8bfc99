"""The file `lineage` in a data directory, which relates its cluster to restored or recovered clusters (S49).

It records which clusters this member's cluster has replaced or met, and whether it has stopped serving in favour of one
of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from attrs import evolve, frozen

from coord.protocol.cluster_ids import is_related, restored_id
from coord.protocol.peer.choice import NO_CHOICE
from coord.protocol.peer.cluster_status import REPLACEMENTS_MAX, Replacement

LINEAGE_FORMAT: Final = 1


class Quorum(NamedTuple):
    """What a stopped cluster needs for a quorum: this member, and `needed` of the other `voters` running.

    Each voter is given by its peer URLs.
    """

    needed: int
    voters: tuple[tuple[str, ...], ...]


@frozen
class Lineage:
    """The content of the `lineage` file: which clusters replace which, after restores and recoveries.

    `stopped` is the id of the member's own cluster while that cluster must not serve, and otherwise 0. A stopped member
    does not read its store, so it keeps here what it needs to resume: the other members' peer URLs, its quorums, and
    its revision. `other_urls` and `other_revision` are what it has heard about the clusters that serve in its place.
    """

    replacements: tuple[Replacement, ...] = ()
    stopped: int = 0
    member_urls: tuple[str, ...] = ()
    quorums: tuple[Quorum, ...] = ()
    revision: int = 0
    other_urls: tuple[str, ...] = ()
    other_revision: int = 0
    first_index: int = 0
    """The log index at which the cluster began, if a recovery or a restore by release 0.6 or later made this
    directory."""
    restored_ms: int = 0
    """The Unix time at which this member saw its cluster start from old data, or resume in place of another cluster.
    A file that release 0.6 wrote lacks this field."""
    restored_floor: int = 0
    """If this cluster took over again from another cluster, the minimum revision that it had to reach first, so that
    fencing tokens never fall. Otherwise 0."""

    def continued(self, made: Replacement, first_index: int) -> Lineage:
        """Return the lineage of a new cluster that is restored or recovered from this cluster, as `made` describes.

        The new cluster also replaces all clusters that this cluster had replaced. `made.new` is 0 if each member was
        restored separately, in which case the first leader chooses the id with `new_id`.
        """
        replaced = (one for one in self.replacements if one.new == made.old != one.stopped)
        earlier = [evolve(one, new=made.new, choice=NO_CHOICE, floor=0, first_revision=0) for one in replaced]
        return Lineage((*earlier, made)[-REPLACEMENTS_MAX:], first_index=first_index)

    def serving(self, replacements: tuple[Replacement, ...]) -> Lineage:
        """Return a copy for a cluster that is serving, with `replacements` as the list of which cluster replaced which.

        The copy omits the fields that a member needs only while its cluster is stopped in favour of another.
        """
        return Lineage(
            replacements, first_index=self.first_index, restored_ms=self.restored_ms, restored_floor=self.restored_floor
        )

    def new_id(self, random: int) -> int:
        """Choose the id for a cluster that has none yet, from the random id `random`.

        If the members were each restored from a backup, the new id is derived from the old cluster's id, so that the
        two are recognized as related. Otherwise it is `random` itself.
        """
        return next((restored_id(one.old, random) for one in self.replacements if not one.new), random)

    def of(self, cluster_id: int) -> Iterator[Replacement]:
        """Yield the records of which cluster replaced which.

        If the new cluster had no id yet when a record was made, `cluster_id` is filled in, which its first leader has
        chosen since.
        """
        for one in self.replacements:
            yield evolve(one, new=cluster_id) if not one.new and is_related(one.old, cluster_id) else one

    def to_items(self) -> list[Any]:
        """Serialize this record of which clusters replaced which, as the list of items in the `lineage` file."""
        quorums = [[one.needed, [list(urls) for urls in one.voters]] for one in self.quorums]
        later = quorums, self.revision, list(self.other_urls), self.other_revision, self.first_index
        restored = self.restored_ms, self.restored_floor
        return [[one.to_wire() for one in self.replacements], self.stopped, list(self.member_urls), *later, *restored]

    @classmethod
    def from_items(cls, items: list[Any]) -> Lineage:
        """Deserialize the list of items in the `lineage` file, which records which clusters replaced which.

        Release 0.5 wrote only three items, and later releases may add more.
        """
        rows, stopped, member_urls, *later = items
        of_0_5 = tuple(map(Replacement.from_wire, rows)), stopped, tuple(member_urls)
        if not later:
            # Release 0.5 did not record which members vote, so count each peer URL as one voter.
            return cls(*of_0_5, (Quorum((len(member_urls) + 1) // 2, tuple((url,) for url in member_urls)),))
        rows, revision, other_urls, other_revision, first_index, *restored = later
        quorums = tuple(Quorum(needed, tuple(map(tuple, voters))) for needed, voters in rows)
        return cls(*of_0_5, quorums, revision, tuple(other_urls), other_revision, first_index, *restored[:2])
