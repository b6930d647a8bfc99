"""Maps between times and revisions. The table has one span of revisions for each second in which keys changed.

The times come from the log entries, so all members build the same table (S15). But different members stamp the entries,
and their clocks can disagree. If an entry's time is a second or more before the newest span, it is not adjusted,
because that would be a guess. Its revisions get no time. Since nobody knows which of the two clocks is right, a query
for a time between them returns a range of revisions.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple

from attrs import define, field

from coord.codec import decode_trusted, encode
from coord.limits import SPANS_MAX
from coord.mvcc.backend import Backend, Table
from coord.mvcc.cluster import ID_KEY

# `BEHIND_MS_MAX` and the constants below it determine what is stored when log entries are applied. All members must
# store the same, so they must not be tuned.
BEHIND_MS_MAX: Final = 600_000
"""If the times of new entries stay behind the newest span for this long, an earlier clock must have been fast, and the
spans that lie in the future are dropped."""
_SECOND_MS: Final = 1000
_ROW_SPANS: Final = 128
_SPANS_SEARCHED: Final = 4096
"""How many later spans a lookup by time checks for entries from a lagging clock. This takes a millisecond, and covers
more than an hour."""
_SPAN: Final = Struct(">4Q")
_STATE_KEY: Final = ID_KEY.pack(0)


class Span(NamedTuple):
    """The revisions `first … last`, which were created within a second of the Unix time `time_ms`.

    `behind_ms` records clock skew. It is the lowest time among the entries that followed this span, before the next
    one, but had an earlier time. It is 0 if there were none.
    """

    first: int
    last: int
    time_ms: int
    behind_ms: int


@define
class RevisionTimes:
    """Maps revisions to times, as a list of spans: ranges of revisions that were created within one second.

    The spans ascend in both revision and time. Revisions between two spans have no known time.

    Most log entries belong to the newest span. So as a fast path, for a time in `from_ms <= time < until_ms`, the
    caller may set `last` instead of calling `add`.
    """

    backend: Backend
    from_ms: int = 0
    until_ms: int = 0
    last: int = 0
    _spans: bytearray = field(factory=bytearray)
    _dropped: int = 0
    """How many spans have been dropped from the front, which is also the number of the oldest remaining span. Span
    number `n` is stored in row `n // _ROW_SPANS + 1`."""

    def __len__(self) -> int:
        return len(self._spans) // _SPAN.size

    def __getitem__(self, place: int) -> Span:
        first, last, *times_ms = _SPAN.unpack_from(self._spans, range(len(self))[place] * _SPAN.size)
        return Span(first, self.last if place in (-1, len(self) - 1) else last, *times_ms)

    def __iter__(self) -> Iterator[Span]:
        return map(self.__getitem__, range(len(self)))

    def time_ms(self, revision: int) -> int:
        """Return the Unix time of a revision, good to a second, or 0 if it is not known."""
        spans = self._spans
        size = _SPAN.size
        place = bisect_right(range(0, len(spans), size), revision, key=lambda at: _SPAN.unpack_from(spans, at)[0])
        if not place:
            return 0
        _, last, time_ms, _ = _SPAN.unpack_from(spans, (place - 1) * size)
        return time_ms if revision <= (self.last if place * size == len(spans) else last) else 0

    def newest_second(self, revision: int) -> int:
        """Return the Unix time in seconds of `revision`, without a search, or 0 unless it is the newest recorded."""
        return self.until_ms // _SECOND_MS - 1 if revision == self.last else 0

    def revisions_at(self, time_ms: int, newest: int) -> tuple[int, int]:
        """Return the lowest and highest revision that the store may have had at `time_ms`.

        `newest` is the store's current revision.
        """
        place = bisect_right(self, time_ms, key=lambda span: span.time_ms)
        low, begin = (self[place - 1].last, place - 1) if place else (1, 0)
        later = _SPAN.iter_unpack(self._spans[begin * _SPAN.size : (begin + _SPANS_SEARCHED) * _SPAN.size])
        # Find later spans that were followed by an entry from a lagging clock. By that clock, all revisions up to that
        # entry were created before `time_ms`, so the upper bound must include them.
        disputed = [end for end, (_, _, _, behind_ms) in enumerate(later, begin + 1) if 0 < behind_ms <= time_ms]
        if disputed:
            place = disputed[-1]
        elif place and time_ms < self[place - 1].time_ms + _SECOND_MS:
            return low, low
        return low, self[place].first - 1 if place < len(self) else newest

    def add(self, first: int, last: int, time_ms: int) -> None:
        """Record that an entry stamped `time_ms` created the revisions `first … last`. A time of 0 is ignored."""
        if time_ms <= 0:
            return
        self.flush()
        if self._spans and time_ms <= self[-1].time_ms - _SECOND_MS:
            behind_ms = min(self[-1].behind_ms or time_ms, time_ms)
            self._set_newest(self[-1]._replace(behind_ms=behind_ms))
            if time_ms - behind_ms < BEHIND_MS_MAX:
                return
            self._keep(0, bisect_right(self, time_ms, key=lambda span: span.time_ms))
        if not self._spans or time_ms // _SECOND_MS > self[-1].time_ms // _SECOND_MS:
            self._spans += _SPAN.pack(first, 0, time_ms, 0)
        self.last = last
        self.flush()
        self._find_newest()
        if len(self) > SPANS_MAX:
            self._keep(1, len(self))

    def compact(self, revision: int) -> None:
        """Forget the times of the revisions before `revision`."""
        self.flush()
        self._keep(bisect_left(self, revision, key=lambda span: span.last), len(self))
        if self._spans and self[0].first < revision:
            _SPAN.pack_into(self._spans, 0, revision, *self[0][1:])
            self._save(self._dropped, self._dropped + 1)

    def clear(self) -> None:
        """Remove all spans and their rows, for a downgrade to a release that does not know this table."""
        self._keep(0, 0)

    def flush(self) -> None:
        """Write the newest span (range of revisions with one timestamp) to the backend, if it has gained revisions."""
        if self._spans:
            first, last, time_ms, behind_ms = _SPAN.unpack_from(self._spans, -_SPAN.size)
            if last != self.last:
                self._set_newest(Span(first, self.last, time_ms, behind_ms))

    def load(self) -> None:
        """Load the table that maps revisions to times from the backend."""
        for key, row in self.backend.rows(Table.TIMES):
            if key == _STATE_KEY:
                self._dropped = decode_trusted(row)
            else:
                self._spans += row
        self._find_newest()

    def _keep(self, begin: int, end: int) -> None:
        """Keep only the spans (timestamped ranges of revisions) at the list indexes `begin … end - 1`.

        All others are removed from memory and from the backend.
        """
        base = self._dropped
        count = len(self)
        del self._spans[end * _SPAN.size :]
        del self._spans[: begin * _SPAN.size]
        self._dropped += begin
        self._save(base, base + begin)
        self._save(base + end, base + count)
        if not self._spans:
            self._dropped = 0
        self.backend.put_row(Table.TIMES, _STATE_KEY, encode(self._dropped) if self._dropped else None)
        self._find_newest()

    def _set_newest(self, span: Span) -> None:
        if (packed := _SPAN.pack(*span)) != self._spans[-_SPAN.size :]:
            self._spans[-_SPAN.size :] = packed
            end = self._dropped + len(self)
            self._save(end - 1, end)

    def _find_newest(self) -> None:
        self.from_ms = self.until_ms = self.last = 0
        if self._spans:
            _, self.last, time_ms, _ = _SPAN.unpack_from(self._spans, -_SPAN.size)
            self.from_ms = max(1, time_ms - _SECOND_MS + 1)
            self.until_ms = (time_ms // _SECOND_MS + 1) * _SECOND_MS

    def _save(self, begin: int, end: int) -> None:
        """Write or delete the rows of the spans with the numbers `begin … end - 1`."""
        for row in range(begin // _ROW_SPANS, (end - 1) // _ROW_SPANS + 1 if begin < end else 0):
            low, high = (max(0, edge * _ROW_SPANS - self._dropped) * _SPAN.size for edge in (row, row + 1))
            self.backend.put_row(Table.TIMES, ID_KEY.pack(row + 1), bytes(self._spans[low:high]) or None)
