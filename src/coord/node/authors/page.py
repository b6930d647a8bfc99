"""The format of one page in the file that records which client (author) made each revision.

A page is a sequence of runs, sorted by revision. A run says that one author made a range of consecutive revisions. It
refers to the author by a number, and the page defines each author just before that author's first run. So a page can be
read on its own, and is only ever appended to. This module builds and searches pages, and does no I/O.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final

from attrs import Factory, define, field

from coord.codec import decode_trusted, encode
from coord.limits import AUTHORS_PAGE_BYTES, PROGRAM_NAME_CHARACTERS_MAX
from coord.protocol.authors import Author

_RUN: Final = Struct(">IHHI")
"""The layout of a run, which is a range of consecutive revisions by one author.

Its fields are the revision before the run (relative to the page's base), the number of revisions, the author's number,
and the Unix second of the revisions."""
_RUN_REVISIONS_MAX: Final = 0xFFFF
_SPAN_MAX: Final = 1 << 31
_AUTHOR_MARK: Final = b"\xfe" + b"\xff" * 7
"""The marker that starts an author's definition in a page. The length and the CBOR of the author follow it.

It cannot occur by accident: UTF-8 never contains these bytes, and no run contains seven 0xFF bytes in a row."""
_LENGTH_BYTES: Final = 2
_FULL_BYTES: Final = AUTHORS_PAGE_BYTES - 2048
"""A page counts as full above this size. The margin leaves room for the largest possible author and one run."""


@define(eq=False)
class Page:
    """An in-memory page that records the authors of some of the revisions above `base`.

    `tip` is the store's revision when the page was last saved or closed, and `tip_ms` is the store's timestamp for that
    revision. After a restart, the two are compared with the store, to check that the page belongs to the store's
    history.
    """

    base: int
    tip: int = 0
    tip_ms: int = 0
    data: bytearray = field(factory=bytearray)
    last: int = Factory(lambda page: page.base, takes_self=True)
    """The newest revision whose author is recorded in this page, or `base` while the page is empty."""
    _numbers: dict[Author, int] = field(factory=dict)

    def add(self, before: int, last: int, second: int, author: Author) -> bool:
        """Record the author of the revisions above `before`, up to `last`. Return False if they need a new page."""
        data = self.data
        if len(data) > _FULL_BYTES or before < self.last or last - self.base >= _SPAN_MAX:
            return False
        if author not in self._numbers:
            self._numbers[author] = len(self._numbers)
            encoded = encode([text[:PROGRAM_NAME_CHARACTERS_MAX] for text in author])
            data += _AUTHOR_MARK + len(encoded).to_bytes(_LENGTH_BYTES) + encoded
        count = last - before if last - before < _RUN_REVISIONS_MAX else _RUN_REVISIONS_MAX
        data += _RUN.pack(last - count - self.base, count, self._numbers[author], second)
        self.last = last
        return True

    def close(self) -> None:
        """Free the table of author numbers, once no more runs will be added to this page."""
        self._numbers.clear()


def find(data: bytes, base: int, revisions: Iterable[int]) -> Iterator[tuple[int, int, Author]]:
    """Yield `(revision, second, author)` for each of these revisions that is recorded in a page's `data`."""
    authors: list[bytes] = []
    parts: list[bytes] = []
    for part in data.split(_AUTHOR_MARK)[1:]:
        end = _LENGTH_BYTES + int.from_bytes(part[:_LENGTH_BYTES])
        authors.append(part[_LENGTH_BYTES:end])
        parts.append(part[end:])
    runs = b"".join(parts)
    starts = range(0, len(runs), _RUN.size)
    for revision in revisions:
        place = bisect_right(starts, revision - base - 1, key=lambda start: _RUN.unpack_from(runs, start)[0])
        if place:
            before, count, number, second = _RUN.unpack_from(runs, starts[place - 1])
            if revision <= base + before + count:
                yield revision, second, tuple(decode_trusted(authors[number]))
