"""Reads a watch's events of a large revision from the store, fragment by fragment."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, NamedTuple

from attrs import define, field

from coord.limits import WATCH_FRAGMENT_CACHE_BYTES, WATCH_SLICE_RECORDS
from coord.mvcc.revisions.history import events_of, read_slice
from coord.node.watches.delivery import Delivery
from coord.node.watches.revision_scan import Keys, Span, key_of
from coord.node.watches.watcher import WatchFilter
from coord.protocol.intervals import interval

_OVERHEAD_BYTES: Final = 500


class Query(NamedTuple):
    """Everything that determines the fragments of a large revision for a watch. Equal queries share fragments."""

    revision: int
    keys: Keys
    span: Span
    filter: WatchFilter | None
    with_previous: bool

    @property
    def oldest(self) -> int:
        """The oldest revision that the fragments read. A compaction above it removes records that they need."""
        return self.revision - self.with_previous


@define(eq=False)
class Fragment:
    """A chunk of a large revision's events. A fragment without events only gives the caller a chance to pause.

    It holds its bytes only while it is in the `FragmentCache`, and otherwise reads them from the store again. So a
    transfer that waits for a slow client takes no memory.
    """

    count: int
    rest: int | None
    """The position within the revision (`sub`) at which the next fragment starts, or None for the last fragment."""
    read_again: Callable[[], Fragment]
    encoded: dict[type | None, bytes] | None
    """The encoded events by encoding: the key None has CBOR, and other encodings are keyed by their class.

    The attribute is None once the fragment is evicted from the cache."""

    def events(self) -> bytes:
        """Return the events in CBOR, one after the other."""
        return self.read_again().events() if self.encoded is None else self.encoded[None]

    def translated(self, encoding: type, translate: Callable[[Fragment], bytes]) -> bytes:
        """Return the events in another encoding. The result is cached with the fragment, so that watches share it."""
        if self.encoded is None:
            return translate(self)
        if encoding not in self.encoded:
            self.encoded[encoding] = translate(self)
        return self.encoded[encoding]


@define
class FragmentCache:
    """Caches recent fragments, because the watches of one large revision mostly advance at the same pace."""

    delivery: Delivery
    _cached: dict[tuple[Query, int], Fragment] = field(factory=dict)
    _cached_bytes: int = 0

    def of(self, query: Query) -> Iterator[Fragment]:
        """Yield all fragments for a query, from the cache or the store. The store may change between two fragments."""
        sub: int | None = query.span[0]
        while sub is not None:
            fragment = self._cached.get((query, sub))
            if fragment is None:
                fragment = self._read(query, sub)
                self._cache(query, sub, fragment)
            self.delivery.work += 1 + fragment.count + (len(fragment.events()) >> 10)
            yield fragment
            sub = fragment.rest

    def clear(self) -> None:
        """Empty the cache."""
        self._cached.clear()
        self._cached_bytes = 0

    def _cache(self, query: Query, sub: int, fragment: Fragment) -> None:
        self._cached[query, sub] = fragment
        self._cached_bytes += len(fragment.events()) + _OVERHEAD_BYTES
        while self._cached_bytes > WATCH_FRAGMENT_CACHE_BYTES and len(self._cached) > 1:
            oldest = self._cached.pop(next(iter(self._cached)))
            self._cached_bytes -= len(oldest.events()) + _OVERHEAD_BYTES
            oldest.encoded = None

    def _read(self, query: Query, sub: int) -> Fragment:
        delivery = self.delivery
        revision = query.revision
        last = query.span[1]
        count = min(WATCH_SLICE_RECORDS, last - sub + 1)
        records, after = read_slice(delivery.machine.past_records((revision, sub), revision), count)
        delivery.work += len(records)
        start, end = interval(*query.keys)
        records = [one for one in records if start <= (key := key_of(one[2])) and (end is None or key < end)]
        changes = [change for _, some in events_of(records, delivery.machine.index) for change in some]
        wanted = [
            (place, change)
            for (_, place, _), change in zip(records, changes, strict=True)
            if query.filter is None or query.filter.passes(change)
        ]
        events = delivery.encode([change for _, change in wanted], query.with_previous)
        delivery.work += sum(map(len, events)) >> 10
        rest = after[1] if after is not None and after[1] <= last else None
        if len(events) < len(wanted):
            rest = wanted[len(events)][0]
        return Fragment(len(events), rest, partial(self._read, query, sub), {None: b"".join(events)})
