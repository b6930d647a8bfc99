"""The file with the record of authors: a ring of pages, in which new ones overwrite the oldest.

Every method blocks, so only the recorder's worker calls them. The file is never synced or mapped (S54). Checksums find
whatever a crash or a bad disk has done to a page, and the authors in such a page are then unknown.

Revisions repeat when a member's data goes back to an older copy, and this file may stay behind when that happens. So
each page names the boot that wrote it, and the earlier boot whose data that one started from. A page counts only if its
boot is an ancestor of the running one, and only up to the revision at which the next boot took over.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import closing
from math import inf
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from attrs import define, field
from crc32c import crc32c

from coord.disk import Disk, File
from coord.limits import AUTHORS_FILE_BYTES, AUTHORS_PAGE_BYTES, MIB
from coord.node.authors.page import find
from coord.protocol.authors import Author

_MAGIC: Final = b"\xffAu1"
_FIELDS: Final = Struct(">7Q2I")
_CHECKSUM_BYTES: Final = 4
_HEAD_BYTES: Final = len(_MAGIC) + _FIELDS.size + _CHECKSUM_BYTES
_ALIGNMENT: Final = 1024
"""Each boot begins a page. A short page takes only this much of the ring, so that a crash loop does not empty it."""


class Boot(NamedTuple):
    """A start of the member, by its nonce. Its data began as that of the boot `parent`, at the revision `inherited`."""

    nonce: int
    parent: int = 0
    inherited: int = 0


class PageCopy(NamedTuple):
    """A `Page` at one moment. `count_before` is how many pages this boot had begun before it."""

    count_before: int
    base: int
    tip: int
    tip_ms: int
    data: bytes


class Head(NamedTuple):
    """What stands before the bytes of a page. `number` rises with each page of the file."""

    number: int
    nonce: int
    parent: int
    inherited: int
    base: int
    tip: int
    tip_ms: int
    size_bytes: int
    checksum: int


@define(eq=False)
class AuthorFile:
    """Call `load` first. It and `save` raise `DiskError`, and can be repeated."""

    disk: Disk
    path: Path
    _heads: dict[int, Head] = field(factory=dict)
    """By their offset. A page may have been overwritten since, which its checksum shows."""
    _offset: int = 0
    _newest: Head | None = None
    """The page at `_offset`, as far as it is written."""
    _first_number: int = 0
    """That of this boot's first page."""

    def load(self) -> list[Head]:
        """Find the pages of earlier boots, and return their heads, the newest first."""
        if self.disk.exists(self.path):
            with closing(self.disk.open(self.path)) as file:
                if file.size() > AUTHORS_FILE_BYTES:
                    file.truncate(AUTHORS_FILE_BYTES)
                self._heads = dict(_scan(file))
        if self._heads:
            self._offset, self._newest = max(self._heads.items(), key=lambda item: item[1].number)
            self._first_number = self._newest.number + 1
        return sorted(self._heads.values(), reverse=True)

    def save(self, boot: Boot, pages: Sequence[PageCopy]) -> None:
        """Write what the file lacks of these pages, which are in the order of their creation."""
        disk = self.disk
        with closing(disk.open(self.path) if disk.exists(self.path) else disk.create(self.path)) as file:
            for page in pages:
                self._save(file, boot, page)

    def _save(self, file: File, boot: Boot, page: PageCopy) -> None:
        number = self._first_number + page.count_before
        newest = self._newest
        offset = self._offset
        written_bytes = 0
        if newest is not None and number < newest.number:
            return
        if newest is not None and number > newest.number:
            offset += -(-(_HEAD_BYTES + newest.size_bytes) // _ALIGNMENT) * _ALIGNMENT
            if offset + _HEAD_BYTES + AUTHORS_PAGE_BYTES > AUTHORS_FILE_BYTES:
                offset = 0
        elif newest is not None and file.read(offset, _HEAD_BYTES) == _pack(newest):
            # If the head differs, somebody has removed or replaced the file, and the page is written whole.
            written_bytes = newest.size_bytes
        head = Head(number, *boot, page.base, page.tip, page.tip_ms, len(page.data), crc32c(page.data))
        # The head goes last. If the process dies or the disk is full in between, the old head is still right.
        if len(page.data) > written_bytes:
            file.write(offset + _HEAD_BYTES + written_bytes, [page.data[written_bytes:]])
        file.write(offset, [_pack(head)])
        self._heads[offset] = head
        self._offset = offset
        self._newest = head

    def search(self, boot: Boot, revisions: list[int]) -> Iterator[tuple[int, int, Author]]:
        """Yield what `page.find` does, from the pages of this boot and its ancestors. `revisions` are sorted."""
        limits = self._limits(boot)
        wanted = []
        for offset, head in self._heads.items():
            last = min(head.tip, limits.get(head.nonce, 0))
            if inside := revisions[bisect_right(revisions, head.base) : bisect_right(revisions, last)]:
                wanted.append((offset, head, inside))
        if not wanted or not self.disk.exists(self.path):
            return
        with closing(self.disk.open(self.path)) as file:
            for offset, head, inside in wanted:
                data = file.read(offset + _HEAD_BYTES, head.size_bytes)
                if crc32c(data) == head.checksum:
                    yield from find(data, head.base, inside)

    def _limits(self, boot: Boot) -> dict[int, float]:
        """Return the last revision that counts for a boot and for each of its ancestors, by their nonces."""
        boots = {head.nonce: Boot(head.nonce, head.parent, head.inherited) for head in self._heads.values()}
        limits = {boot.nonce: inf}
        while boot.parent in boots and boot.parent not in limits:
            limits[boot.parent] = min(limits[boot.nonce], boot.inherited)
            boot = boots[boot.parent]
        return limits


def _pack(head: Head) -> bytes:
    packed = _MAGIC + _FIELDS.pack(*head)
    return packed + crc32c(packed).to_bytes(_CHECKSUM_BYTES)


def _scan(file: File) -> Iterator[tuple[int, Head]]:
    """Yield each intact head with its offset."""
    for start in range(0, file.size(), MIB):
        data = file.read(start, MIB)
        for at in range(0, len(data) - _HEAD_BYTES + 1, _ALIGNMENT):
            if data.startswith(_MAGIC, at):
                head = Head(*_FIELDS.unpack_from(data, at + len(_MAGIC)))
                if data.startswith(_pack(head), at):
                    yield start + at, head
