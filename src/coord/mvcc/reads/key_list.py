"""Lists the names of live keys in pages: either one level of the `/` hierarchy, or the keys that contain a text.

A page is not a snapshot. Each item shows the state at the moment the scan reaches it, so a compaction cannot make a
page fail.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate
from typing import Final

from attrs import define, field

from coord.limits import MIB, RANGE_SLICE_BYTES, SEARCHED_KEYS_MAX
from coord.mvcc import slicing
from coord.mvcc.backend import Backend
from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.slicing import SliceBudget, Steps
from coord.protocol.intervals import IntervalSet, prefix_interval
from coord.protocol.markers import MARKER

PAGE_BYTES: Final = MIB
_SEEK_WORK: Final = 4


@define(eq=False)
class KeyPage:
    """Builds one page of the `readable` keys under `prefix`, as coord.cddl's `key-list-result`.

    Run either `list_level` or `search` to fill it.
    """

    index: KeyIndex
    backend: Backend
    readable: IntervalSet
    prefix: bytes
    limit: int
    items: list[list[bytes | int]] = field(factory=list)
    next: bytes = b""
    """The key at which the next page starts, or empty on the last page. It is always a key that the user may read,
    because any other cursor could reveal a hidden key."""
    _size_bytes: int = 0
    _budget: SliceBudget = field(factory=SliceBudget)

    def list_level(self, start: bytes) -> Steps[None]:
        """Add the folders and keys directly under the prefix. Each folder's contents are skipped with one seek."""
        cursor: bytes | None = max(start, self.prefix)
        end = prefix_interval(self.prefix)[1]
        while cursor is not None and (keys := (yield from self._first_keys(cursor, end, 1))):
            (key,) = keys
            if self._is_full:
                self.next = key
                return
            if folder := key[: key.find(b"/", len(self.prefix)) + 1]:
                self._add([folder, True, (yield from self._count(folder)), 0, 0, 0], folder)
                cursor = prefix_interval(folder)[1]
            else:
                self._add_key(key)
                cursor = key + b"\0"

    def search(self, start: bytes, text: bytes) -> Steps[None]:
        """Add the keys at any depth whose names contain `text`, ignoring the case of ASCII letters.

        A search for `MARKER` is case-sensitive and uses a separate index, so its cost depends only on the number of
        matches.
        """
        cursor = max(start, self.prefix)
        end = prefix_interval(self.prefix)[1]
        text, searched, only_markers = text.lower(), 0, text == MARKER
        while keys := (yield from self._first_keys(cursor, end, slicing.slice_keys(), only_markers)):
            del keys[bisect_left(list(accumulate(map(len, keys))), RANGE_SLICE_BYTES) + 1 :]
            if searched >= SEARCHED_KEYS_MAX:
                self.next = keys[0]
                return
            # Search the joined keys first. Most slices have no match, and one search is several times faster than one
            # per key.
            for key in keys if text in b"".join(keys).lower() else ():
                if text in key.lower():
                    if self._is_full:
                        self.next = key
                        return
                    self._add_key(key)
            searched += len(keys)
            cursor = keys[-1] + b"\0"
            yield

    @property
    def _is_full(self) -> bool:
        return len(self.items) >= self.limit or self._size_bytes >= PAGE_BYTES

    def _first_keys(
        self, start: bytes, end: bytes | None, count: int, only_markers: bool = False
    ) -> Steps[list[bytes]]:
        """Return up to `count` keys from the first readable part of `[start, end)` that has any.

        They are guaranteed to exist only until the caller next yields.
        """
        for allowed in self.readable.within(start, end):
            if self._budget.should_yield(_SEEK_WORK):
                yield
            among = self.index.keys.markers if only_markers else self.index.keys
            assert among is not None
            if keys := among.slice(*allowed, count):
                return keys
        return []

    def _count(self, folder: bytes) -> Steps[int]:
        count = 0
        for allowed in self.readable.within(*prefix_interval(folder)):
            count += self.index.keys.count(*allowed)
            if self._budget.should_yield(2 * _SEEK_WORK):
                yield
        return count

    def _add_key(self, key: bytes) -> None:
        state = self.index.state(key)
        assert state is not None
        mod, sub, _, _, lease = state
        (size_bytes,) = self.backend.sizes([(mod, sub)])
        self._budget.work += size_bytes >> 14
        self._add([key, False, 1, size_bytes, mod, lease], key)

    def _add(self, item: list[bytes | int], name: bytes) -> None:
        self.items.append(item)
        self._size_bytes += len(name)
