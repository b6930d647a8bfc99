"""Searches the index for the oldest waiting items of a queue, in slices (S39). Pure."""

from __future__ import annotations

from collections.abc import Callable
from heapq import nsmallest
from typing import Final

from attrs import define, field

from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.index.sorted_keys import Search
from coord.mvcc.slicing import Steps, slice_keys
from coord.protocol.queues.layout import DELAYED, FIRST, gap_for

type Ranked = tuple[float, bytes]
"""A key, after the number by which it is ordered. For a waiting item, that is the create revision."""

FOUND_MAX: Final = 4_096
_INTERVALS_MAX: Final = 64


@define(eq=False)
class Oldest:
    """Finds the oldest keys of a queue that have the shape of an undelayed item's."""

    index: KeyIndex
    prefix: bytes
    has_id: Callable[[bytes], bool]
    _intervals: list[tuple[bytes, bytes]] = field(init=False)
    """The ranges that can have items. They leave out other keys that have been in the way, such as a nested queue."""

    def __attrs_post_init__(self) -> None:
        self._intervals = [(self.prefix + FIRST, self.prefix + DELAYED)]

    def after(self, known: Ranked, count: int, revision: int) -> Steps[tuple[list[Ranked], bool]]:
        """Return the keys that follow `known` and existed at `revision`, in order, and whether those are all.

        The index can only search from the oldest key on. So `count` should exceed the number of keys up to `known`.
        """
        while count <= FOUND_MAX and len(self._intervals) <= _INTERVALS_MAX:
            if (found := (yield from self._search(count, revision))) is None:
                break
            if foreign := {gap_for(self.prefix, key) for _, key in found if not self.has_id(key)}:
                for gap in sorted(foreign)[:_INTERVALS_MAX]:
                    self._leave_out(*gap)
            elif len(found) < count or found[-1] > known:
                return [one for one in found if one > known], len(found) < count
            else:
                count *= 2
        return (yield from self._scan(known, revision))

    def _search(self, count: int, revision: int) -> Steps[list[Ranked] | None]:
        created = self.index.create_revision
        found: list[Ranked] = []
        for start, end in self._intervals:
            keys = yield from self.index.keys.search(Search(start, end, count, revision, is_descending=False), created)
            if keys is None:
                return None
            found = sorted([*found, *zip(map(created, keys), keys, strict=True)])[:count]
            yield
        return found

    def _leave_out(self, gap_start: bytes, gap_end: bytes) -> None:
        halves = (((start, min(end, gap_start)), (max(start, gap_end), end)) for start, end in self._intervals)
        self._intervals = [(start, end) for both in halves for start, end in both if start < end]

    def _scan(self, known: Ranked, revision: int) -> Steps[tuple[list[Ranked], bool]]:
        """Visit every item. This is for queues in which too many other keys lie among the items."""
        prefix = self.prefix
        found: list[Ranked] = []
        start = prefix + FIRST
        while keys := self.index.keys.slice(start, prefix + DELAYED, slice_keys()):
            ranked = ((self.index.create_revision(key), key) for key in keys if self.has_id(key))
            found = nsmallest(FOUND_MAX, [*found, *(one for one in ranked if one > known and one[0] <= revision)])
            start = gap_for(prefix, keys[-1])[1]
            yield
        return found, len(found) < FOUND_MAX
