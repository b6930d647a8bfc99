"""The file that records the authors of revisions: a ring buffer of pages, in which new pages overwrite the oldest.

Every method blocks, so only the recorder's worker thread calls them. The file is never synced or memory-mapped (S54).
Checksums detect pages that a crash or a bad disk has damaged, and the authors in such a page are then unknown.

If a member's data is rolled back to an older copy, revision numbers are used again, and this file may not have been
rolled back with the data. So each page names the boot (process start) that wrote it, and the parent boot whose data
that boot started from. A page is valid only if it is from the running boot or one of its ancestors, and only up to the
revision at which the next boot took over.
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
"""Pages start at multiples of this size, so a nearly empty page takes little of the ring.

Each boot starts a new page, and with full-size pages a crash loop would soon overwrite all older records."""


class Boot(NamedTuple):
    """One start of the member's process, identified by its nonce.

    It started from the data that the boot `parent` had left, at the revision `inherited`.
    """

    nonce: int
    parent: int = 0
    inherited: int = 0


class PageCopy(NamedTuple):
    """An immutable copy of a `Page`. `count_before` is how many pages this boot had started before that page."""

    count_before: int
    base: int
    tip: int
    tip_ms: int
    data: bytes


class Head(NamedTuple):
    """The header that precedes each page in the file. `number` increases with each new page."""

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
    """Reads and writes the authors file. Call `load` first. `load` and `save` raise `DiskError`, and may be retried."""

    disk: Disk
    path: Path
    _heads: dict[int, Head] = field(factory=dict)
    """The page headers by file offset. A listed page may have been overwritten since, which its checksum reveals."""
    _offset: int = 0
    _newest: Head | None = None
    """The header of the newest page, which is at `_offset`, as it was last written."""
    _first_number: int = 0
    """The page number of the first page that this boot writes."""

    def load(self) -> list[Head]:
        """Scan the file for the pages of earlier boots, and return their headers, the newest first."""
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
        """Write the parts of these pages that are not in the file yet. `pages` must be in the order of creation."""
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
            # The header on disk is the expected one, so only the new bytes need writing. If it differed, somebody would
            # have removed or replaced the file, and the whole page would be written.
            written_bytes = newest.size_bytes
        head = Head(number, *boot, page.base, page.tip, page.tip_ms, len(page.data), crc32c(page.data))
        # Write the header last. If the process dies or the disk fills up in between, the old header is still valid.
        if len(page.data) > written_bytes:
            file.write(offset + _HEAD_BYTES + written_bytes, [page.data[written_bytes:]])
        file.write(offset, [_pack(head)])
        self._heads[offset] = head
        self._offset = offset
        self._newest = head

    def search(self, boot: Boot, revisions: list[int]) -> Iterator[tuple[int, int, Author]]:
        """Yield `(revision, second, author)` for each of the sorted `revisions` that is recorded in the file.

        Only the pages of `boot` and its ancestors are searched.
        """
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
        """Map the nonce of `boot` and of each ancestor to the highest revision for which its pages are still valid."""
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
    """Yield the file offset and the header of each page whose header is intact."""
    for start in range(0, file.size(), MIB):
        data = file.read(start, MIB)
        for at in range(0, len(data) - _HEAD_BYTES + 1, _ALIGNMENT):
            if data.startswith(_MAGIC, at):
                head = Head(*_FIELDS.unpack_from(data, at + len(_MAGIC)))
                if data.startswith(_pack(head), at):
                    yield start + at, head
