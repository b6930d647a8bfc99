"""The file `lineage` of a data directory: which clusters its own has replaced or met, and whether it stopped (S49)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from attrs import evolve, frozen

from coord.protocol.cluster_ids import is_related, restored_id
from coord.protocol.peer.cluster_status import REPLACEMENTS_MAX, Replacement

LINEAGE_FORMAT: Final = 1


@frozen
class Lineage:
    """`stopped` is the id of the member's cluster while that must not serve, and else 0.

    A stopped member does not read its store. So `member_urls` then has the peer URLs of the other members.
    """

    replacements: tuple[Replacement, ...] = ()
    stopped: int = 0
    member_urls: tuple[str, ...] = ()

    def continued(self, old: int, new: int, made_ms: int, old_urls: Iterable[str]) -> Lineage:
        """Return the lineage of the cluster `new` that is made from `old`. It also replaces all that `old` did.

        `new` is 0 if each member was restored by itself. Then the first leader chooses the id, by `new_id`.
        """
        earlier = [evolve(one, new=new, choice=0) for one in self.replacements if one.new == old != one.stopped]
        return Lineage((*earlier, Replacement(old, new, made_ms, 0, tuple(old_urls)))[-REPLACEMENTS_MAX:])

    def new_id(self, random: int) -> int:
        """Return the id for a cluster that has none yet. `random` is a random id."""
        return next((restored_id(one.old, random) for one in self.replacements if not one.new), random)

    def of(self, cluster_id: int) -> Iterator[Replacement]:
        """Yield the replacements, with the id that the first leader has chosen since."""
        for one in self.replacements:
            yield evolve(one, new=cluster_id) if not one.new and is_related(one.old, cluster_id) else one

    def reversed(self) -> Lineage:
        """Return the lineage in which the stopped cluster is chosen over all others."""
        lost = [one for one in self.replacements if one.stopped == self.stopped]
        return Lineage(tuple(evolve(one, choice=one.choice + 1) for one in lost))

    def to_items(self) -> list[Any]:
        """Return the items of the file."""
        return [[one.to_wire() for one in self.replacements], self.stopped, list(self.member_urls)]

    @classmethod
    def from_items(cls, items: list[Any]) -> Lineage:
        """Read the result of `to_items`. Later releases may add items."""
        replacements, stopped, member_urls, *_ = items
        return cls(tuple(map(Replacement.from_wire, replacements)), stopped, tuple(member_urls))
