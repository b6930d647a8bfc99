"""The index of watchers by key interval. It finds the watchers of an event.

Watchers of one key are in a dict. Watchers of a prefix are in one dict for each prefix length, so an event needs one
lookup for each length in use. All other intervals are in a balanced tree.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable

from coord.mvcc.index.interval_tree import IntervalTree
from coord.protocol.intervals import FROM_KEY
from coord.types import prefix_end


class _Bucket[T](dict[Hashable, T]):
    """Holds the watchers of one interval by name, if there are several.

    A single watcher is stored directly, because this dict takes 200 bytes.
    """

    __slots__ = ()


class WatchIndex[T]:
    """Finds watchers by the key interval that they watch.

    `name_of` returns a name that distinguishes watchers of the same interval. By default, a watcher is its own name.
    """

    __slots__ = ("_intervals", "_keys", "_name_of", "_prefixes", "_tree")

    def __init__(self, name_of: Callable[[T], Hashable] = lambda watcher: watcher) -> None:
        self._name_of = name_of
        self._keys: dict[bytes, T | _Bucket[T]] = {}
        self._prefixes: dict[int, dict[bytes, T | _Bucket[T]]] = {}
        self._intervals: dict[tuple[bytes, bytes], T | _Bucket[T]] = {}
        self._tree = IntervalTree()

    def add(self, key: bytes, range_end: bytes, watcher: T) -> None:
        """Add a watcher of an interval, given as in a range request."""
        if not range_end or range_end == key + b"\0":
            self._add(self._keys, key, watcher)
        elif range_end != FROM_KEY and range_end == prefix_end(key):
            self._add(self._prefixes.setdefault(len(key), {}), key, watcher)
        else:
            if (key, range_end) not in self._intervals:
                self._tree.add(key, range_end)
            self._add(self._intervals, (key, range_end), watcher)

    def remove(self, key: bytes, range_end: bytes, watcher: T) -> None:
        """Remove a watcher that was added with this interval. Raises `KeyError` if there is none."""
        if not range_end or range_end == key + b"\0":
            self._remove(self._keys, key, watcher)
        elif range_end != FROM_KEY and range_end == prefix_end(key):
            self._remove(self._prefixes[len(key)], key, watcher)
            if not self._prefixes[len(key)]:
                del self._prefixes[len(key)]
        else:
            self._remove(self._intervals, (key, range_end), watcher)
            if (key, range_end) not in self._intervals:
                self._tree.remove(key, range_end)

    def find(self, key: bytes, range_end: bytes, name: Hashable) -> T | None:
        """Return the watcher with this interval and name, or None."""
        found: T | _Bucket[T] | None
        if not range_end or range_end == key + b"\0":
            found = self._keys.get(key)
        elif range_end != FROM_KEY and range_end == prefix_end(key):
            found = self._prefixes.get(len(key), {}).get(key)
        else:
            found = self._intervals.get((key, range_end))
        if isinstance(found, _Bucket):
            return found.get(name)
        return found if found is not None and self._name_of(found) == name else None

    def match(self, key: bytes) -> list[T]:
        """Return the watchers whose interval holds `key`."""
        matches: list[T] = []
        found = self._keys.get(key)
        if found is not None:
            matches += _members(found)
        for length, prefixes in self._prefixes.items():
            found = prefixes.get(key[:length])
            if found is not None:
                matches += _members(found)
        if self._intervals:
            for interval in self._tree.stab(key):
                matches += _members(self._intervals[interval])
        return matches

    def _add[K](self, table: dict[K, T | _Bucket[T]], place: K, watcher: T) -> None:
        found = table.get(place)
        if found is None:
            table[place] = watcher
        elif isinstance(found, _Bucket):
            found[self._name_of(watcher)] = watcher
        else:
            table[place] = _Bucket({self._name_of(found): found, self._name_of(watcher): watcher})

    def _remove[K](self, table: dict[K, T | _Bucket[T]], place: K, watcher: T) -> None:
        found = table[place]
        if isinstance(found, _Bucket):
            del found[self._name_of(watcher)]
            if not found:
                del table[place]
        elif found != watcher:
            raise KeyError(watcher)
        else:
            del table[place]


def _members[T](found: T | _Bucket[T]) -> Iterable[T]:
    return found.values() if isinstance(found, _Bucket) else (found,)
