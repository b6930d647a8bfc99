"""The in-memory part of the Raft log: the entries after a base index, up to which the store holds everything."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate
from operator import itemgetter

from attrs import define, field

from coord.raft.types import Entry

_term_of = itemgetter(1)


@define
class RaftLog:
    """The entries `base_index + 1 … last_index`, in order and without gaps (thesis §3.5, Log Matching).

    The store holds the entry at `base_index` and all before it. Only the term of that entry is kept here.
    `handed_index` is the last entry that was given to the disk, and `persisted_index` the last one that is on it.
    `committed` and `applied` are those of thesis §3.6, with applied <= committed <= last_index (I6).
    """

    base_index: int = 0
    base_term: int = 0
    persisted_index: int = 0
    committed: int = 0
    applied: int = 0
    handed_index: int = 0
    replaced_term: int = 0
    """The term in which entries were last replaced. Writes of an earlier term may have been truncated since."""
    screened_index: int = field(default=0, kw_only=True)
    """The unapplied entries up to this index were checked and contain no configuration change, so they do not prevent a
    campaign (S12)."""
    last_index: int = field(init=False)
    """The index of the last entry, or `base_index` if the log is empty."""
    _entries: list[Entry] = field(factory=list)
    _ends: list[int] = field(factory=list)
    """A running total of entry sizes in bytes: one item per entry, including that entry, and starting from
    `_origin`."""
    _origin: int = 0

    def __attrs_post_init__(self) -> None:
        self.last_index = self.base_index + len(self._entries)

    @property
    def last_term(self) -> int:
        """The term of the last entry, or `base_term` if the log is empty."""
        return self._entries[-1][1] if self._entries else self.base_term

    @property
    def size_bytes(self) -> int:
        """The size of all entries in memory."""
        return self._ends[-1] - self._origin if self._ends else 0

    @property
    def end_bytes(self) -> int:
        """The bytes of all entries appended since startup or the last snapshot, except truncated ones."""
        return self._ends[-1] if self._ends else self._origin

    def bytes_above(self, index: int) -> int:
        """Return the size of the entries after `index`, which must not be before the base."""
        if index >= self.last_index:
            return 0
        return self._ends[-1] - (self._ends[index - self.base_index - 1] if index > self.base_index else self._origin)

    def least_within(self, bytes_max: int) -> int:
        """Return the lowest index, not below `base_index`, after which the entries take at most `bytes_max` bytes."""
        if self.size_bytes <= bytes_max:
            return self.base_index
        return self.base_index + 1 + bisect_left(self._ends, self._ends[-1] - bytes_max)

    def term_at(self, index: int) -> int:
        """Return the term of the entry at `index`, which must be between `base_index` and `last_index`."""
        if index == self.base_index:
            return self.base_term
        assert self.base_index < index <= self.last_index, (self.base_index, index, self.last_index)
        return self._entries[index - self.base_index - 1][1]

    def holds(self, index: int, term: int) -> bool:
        """Return True if the log has the entry `index` with this term. Return False for entries before the base."""
        return self.base_index <= index <= self.last_index and self.term_at(index) == term

    def went_on_without(self, term: int, index: int) -> bool:
        """Return True if the log has reached a later term without containing the entry `(term, index)`.

        A leader has everything that was committed before its term (Leader Completeness, §3.6.3). So if that entry was
        committed, a committed entry has been lost.
        """
        return index > self.base_index and term < self.last_term and not self.holds(index, term)

    def append(self, entry: Entry) -> None:
        """Add the next entry."""
        assert entry[0] == self.last_index + 1, (entry[0], self.last_index)
        assert entry[1] >= self.last_term
        self._ends.append((self._ends[-1] if self._ends else self._origin) + len(entry[2]))
        self._entries.append(entry)
        self.last_index += 1

    def extend(self, entries: Sequence[Entry]) -> None:
        """Add the next entries."""
        if not entries:
            return
        assert entries[0][0] == self.last_index + 1, (entries[0][0], self.last_index)
        assert entries[0][1] >= self.last_term
        start = self._ends[-1] if self._ends else self._origin
        ends = accumulate((len(entry[2]) for entry in entries), initial=start)
        next(ends)
        self._ends.extend(ends)
        self._entries.extend(entries)
        self.last_index += len(entries)

    def slice(self, first: int, last: int) -> Sequence[Entry]:
        """Return the entries `first … last`."""
        assert self.base_index < first, (self.base_index, first)
        assert last <= self.last_index, (last, self.last_index)
        return self._entries[first - self.base_index - 1 : last - self.base_index]

    def fit(self, first: int, bytes_max: int) -> tuple[int, int]:
        """Return the last index and total size of the entries from `first` on that fit into `bytes_max`.

        At least one entry is included, even if it is larger.
        """
        position = first - self.base_index - 1
        start = self._ends[position - 1] if position else self._origin
        after = max(bisect_right(self._ends, start + bytes_max, lo=position), position + 1)
        return self.base_index + after, self._ends[after - 1] - start

    def last_not_above(self, index: int, term: int) -> int:
        """Return the highest index up to `index` whose term is not above `term`.

        Terms never fall along a log. So two logs that differ at an index cannot agree after it (thesis §3.5). The
        result is never below the base, except that an `index` before the base is returned unchanged.
        """
        if index <= self.base_index:
            return index
        limit = min(index, self.last_index) - self.base_index
        return self.base_index + bisect_right(self._entries, term, hi=limit, key=_term_of)

    def truncate(self, first: int, term: int) -> None:
        """Drop the entries from `first` on, because the leader of `term` replaces them."""
        assert first > self.committed, (first, self.committed)
        position = first - self.base_index - 1
        del self._entries[position:]
        del self._ends[position:]
        self.last_index = first - 1
        self.persisted_index = min(self.persisted_index, first - 1)
        self.handed_index = min(self.handed_index, first - 1)
        self.replaced_term = term

    def release(self, index: int) -> None:
        """Remove the entries up to `index`, which must be applied and persisted. `index` becomes the base."""
        assert index <= self.applied, (index, self.applied)
        assert index <= self.persisted_index, (index, self.persisted_index)
        if index <= self.base_index:
            return
        term = self.term_at(index)
        count = index - self.base_index
        self._origin = self._ends[count - 1]
        del self._entries[:count]
        del self._ends[:count]
        self.base_index = index
        self.base_term = term

    def restore(self, index: int, base_term: int, term: int) -> None:
        """Restart the log after a snapshot at `index`, whose entry had `base_term`. `term` is the current term.

        S6: the old log is discarded completely. It had a different entry at `index`, so the entries after it may never
        have been committed. (ScyllaDB had a bug from keeping them: its issue 9551.)
        """
        assert index > self.committed, (index, self.committed)
        self._entries.clear()
        self._ends.clear()
        self._origin = 0
        self.base_index = index
        self.base_term = base_term
        self.last_index = self.committed = self.persisted_index = self.handed_index = index
        self.replaced_term = term
