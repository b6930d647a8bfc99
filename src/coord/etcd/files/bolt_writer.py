"""Writes a bbolt file, building each bucket's tree from the leaves up. `bolt_pages` describes the format.

Pages are written out as they fill up, so little of the file is in memory at any time.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from attrs import define, field

from coord.disk import File
from coord.etcd.files.bolt_pages import (
    BRANCH,
    BUCKET,
    CHILD,
    ENTRY_BYTES,
    FREELIST,
    HEAD,
    HEAD_BYTES,
    IS_BUCKET,
    LEAF,
    ROW,
    Meta,
)
from coord.etcd.files.bolt_reader import Pair

PAGE_BYTES: Final = 4096
_FREELIST_PAGE: Final = 2
_CHUNK_BYTES: Final = 1 << 20
_CHILDREN_MIN: Final = 2
"""The fewest children that a branch page may have. If it had fewer, deleting a key below it would make bbolt panic or
lose pages, depending on the release."""


@define
class _Pages:
    """Appends pages to a file. Room is left at the start for the meta and freelist pages, which are written last."""

    file: File
    end: int = _FREELIST_PAGE + 1
    _waiting: list[bytes] = field(factory=list)
    _waiting_bytes: int = 0

    def append(self, kind: int, heads: list[bytes], items: list[bytes]) -> int:
        """Write a page, with the overflow pages that it needs. Return its number."""
        body = b"".join((*heads, *items))
        more, rest = divmod(HEAD_BYTES + len(body) - 1, PAGE_BYTES)
        page = self.end
        self._waiting += (HEAD.pack(page, kind, len(heads), more), body, bytes(PAGE_BYTES - 1 - rest))
        self._waiting_bytes += (more + 1) * PAGE_BYTES
        self.end += more + 1
        if self._waiting_bytes >= _CHUNK_BYTES:
            self.flush()
        return page

    def flush(self) -> None:
        """Write and sync the buffered pages. One large sync at the end would stall the writes to other files."""
        self.file.write_synced(self.end * PAGE_BYTES - self._waiting_bytes, [b"".join(self._waiting)])
        self._waiting = []
        self._waiting_bytes = 0


@define
class _Level:
    """The children of a branch page that is not full yet."""

    children: list[tuple[bytes, int]] = field(factory=list)
    size_bytes: int = HEAD_BYTES


@define
class Tree:
    """Builds the B+ tree of one bucket. Several trees can be filled at the same time in one file."""

    pages: _Pages
    flags: int = 0
    _heads: list[tuple[int, int]] = field(factory=list)
    _items: list[bytes] = field(factory=list)
    _size_bytes: int = HEAD_BYTES
    _levels: list[_Level] = field(factory=list)

    def add(self, key: bytes, value: bytes) -> None:
        """Add a row. Its key must be greater than all keys added before."""
        self.extend(((key, value),))

    def extend(self, rows: Iterable[Pair]) -> None:
        """Add rows in ascending key order. Their keys must be greater than all keys added before."""
        heads = self._heads
        items = self._items
        size = self._size_bytes
        for key, value in rows:
            key_bytes = len(key)
            value_bytes = len(value)
            more = ENTRY_BYTES + key_bytes + value_bytes
            if size + more > PAGE_BYTES and heads:
                self._end_leaf()
                heads = self._heads
                items = self._items
                size = HEAD_BYTES
            heads.append((key_bytes, value_bytes))
            items += (key, value)
            size += more
        self._size_bytes = size

    def finish(self) -> int:
        """Write the remaining, partly filled pages. Return the number of the root page."""
        self._end_leaf()
        level = 0
        while len(self._levels[level].children) > 1:
            self._end_branch(level, len(self._levels[level].children))
            level += 1
        return self._levels[level].children[0][1]

    def _end_leaf(self) -> None:
        heads = []
        place = len(self._heads) * ENTRY_BYTES
        pack = ROW.pack
        flags = self.flags
        for key_bytes, value_bytes in self._heads:
            heads.append(pack(flags, place, key_bytes, value_bytes))
            place += key_bytes + value_bytes - ENTRY_BYTES
        first = self._items[0] if self._items else b""
        page = self.pages.append(LEAF, heads, self._items)
        self._heads = []
        self._items = []
        self._size_bytes = HEAD_BYTES
        self._add_child(0, first, page)

    def _add_child(self, number: int, first: bytes, page: int) -> None:
        if number == len(self._levels):
            self._levels.append(_Level())
        level = self._levels[number]
        level.children.append((first, page))
        level.size_bytes += ENTRY_BYTES + len(first)
        # Keep `_CHILDREN_MIN` children back for the next branch page, so that it is valid even if no more children
        # follow.
        if level.size_bytes > PAGE_BYTES and len(level.children) >= 2 * _CHILDREN_MIN:
            self._end_branch(number, len(level.children) - _CHILDREN_MIN)

    def _end_branch(self, number: int, count: int) -> None:
        level = self._levels[number]
        children = level.children[:count]
        level.children = level.children[count:]
        level.size_bytes -= sum(ENTRY_BYTES + len(first) for first, _ in children)
        heads = []
        place = len(children) * ENTRY_BYTES
        for first, page in children:
            heads.append(CHILD.pack(place, len(first), page))
            place += len(first) - ENTRY_BYTES
        own = self.pages.append(BRANCH, heads, [first for first, _ in children])
        self._add_child(number + 1, children[0][0], own)


@define
class BoltWriter:
    """Writes a new bbolt file. Add rows through `bucket`, and then call `finish`."""

    file: File
    _pages: _Pages = field(init=False)
    _trees: dict[bytes, Tree] = field(factory=dict)

    def __attrs_post_init__(self) -> None:
        self._pages = _Pages(self.file)

    def bucket(self, name: bytes) -> Tree:
        """Return the bucket `name`, creating it if needed. Rows can be added to it until `finish` is called."""
        if name not in self._trees:
            self._trees[name] = Tree(self._pages)
        return self._trees[name]

    def finish(self) -> int:
        """Write the remaining pages, the root bucket and the meta pages. Return the size of the file."""
        root = Tree(self._pages, IS_BUCKET)
        for name, value in self._roots():
            root.add(name, value)
        meta = Meta(PAGE_BYTES, root.finish(), _FREELIST_PAGE, self._pages.end, transaction=2)
        self._pages.flush()
        older = Meta(meta.page_size, meta.root, meta.freelist, meta.end, transaction=1)
        first = (meta.to_page(0), older.to_page(1), HEAD.pack(_FREELIST_PAGE, FREELIST, 0, 0))
        self.file.write_synced(0, [data.ljust(PAGE_BYTES, b"\0") for data in first])
        return self._pages.end * PAGE_BYTES

    def _roots(self) -> list[Pair]:
        return [(name, BUCKET.pack(self._trees[name].finish(), 0)) for name in sorted(self._trees)]
