"""Limits how much of the store's file counts as this process's memory.

LMDB reads its file through a memory map. Each page that was read counts as memory of the process until the kernel needs
it. A start reads all pages, so a node would seem to need as much extra memory as its store is large. Releasing the
pages loses nothing: they stay in the kernel's cache, and the next read maps them again.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import resource
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from attrs import define, field

from coord.limits import STORE_MAPPED_BYTES_MAX, STORE_SCAN_MAPPED_BYTES_MAX
from coord.store.lmdb.engine import DATA_FILE
from coord.store.lmdb.env import UNMAPPING

_MAPS: Final = Path("/proc/self/maps")
_SIZES: Final = Path("/proc/self/statm")
FLUSHES_PER_TRIM: Final = 4
"""A flush leaves about 160 KiB mapped, because the kernel also maps the neighbours of each page that LMDB copies."""
FLUSHES_AFTER_LOOKUP: Final = 256
"""For so many flushes, readers keep their pages. That is 100 s under light writes, and less under heavy ones."""


@define
class StoreMap:
    """The map of the store in `directory`. It does nothing on systems without `/proc`, such as macOS."""

    directory: Path
    _process: ctypes.CDLL = field(factory=lambda: ctypes.CDLL(None))
    _before_scan_bytes: int | None = None
    _lookups: int = 0
    _trim_at_flush: int = FLUSHES_PER_TRIM

    def __attrs_post_init__(self) -> None:
        # The kernel lists a map under its real path.
        self.directory = self.directory.resolve()

    def trim_flushed(self, flushes: int, lookups: int) -> None:
        """Release the pages that flushes add while nobody reads the file. Call it often, with both totals."""
        if lookups != self._lookups:
            self._lookups = lookups
            self._trim_at_flush = flushes + FLUSHES_AFTER_LOOKUP
        elif flushes >= self._trim_at_flush:
            self._trim_at_flush = flushes + FLUSHES_PER_TRIM
            self.trim(bytes_max=1)

    def trim_scan(self, *, is_scanning: bool) -> None:
        """Release the pages that a scan of the whole store adds, because it reads each only once. Call it often."""
        if not is_scanning:
            self._before_scan_bytes = None
        elif self._before_scan_bytes is not None:
            self.trim(self._before_scan_bytes + STORE_SCAN_MAPPED_BYTES_MAX)
        else:
            with suppress(OSError):
                self._before_scan_bytes = mapped_bytes()

    def trim(self, bytes_max: int | None = None) -> bool:
        """Release the map's pages if too many are in memory. Return True if they were released.

        The check takes 20 µs. A release takes about a millisecond, and one more for each 100 MiB.
        """
        if not sys.platform.startswith("linux") or not UNMAPPING.acquire(blocking=False):
            return False
        try:
            found = self._find() if mapped_bytes() > (bytes_max or STORE_MAPPED_BYTES_MAX) else ()
            return 0 in [
                self._process.madvise(ctypes.c_void_p(first), ctypes.c_size_t(size), mmap.MADV_DONTNEED)
                for first, size in found
            ]
        except OSError:
            # There is no free file descriptor. Try again another time.
            return False
        finally:
            UNMAPPING.release()

    def _find(self) -> Iterator[tuple[int, int]]:
        """Yield the address and the size of the map, and of those that a repack has replaced."""
        path = str(self.directory / DATA_FILE)
        for line in os.fsdecode(_MAPS.read_bytes()).splitlines():
            if path not in line:
                continue
            bounds, permissions, _, _, _, *name = line.split(maxsplit=5)
            # For a private map, this would throw away data that was written.
            # After a spill, Linux calls the file deleted, although it has its name again.
            if name in ([path], [f"{path} (deleted)"]) and permissions == "r--s":
                first, end = (int(bound, 16) for bound in bounds.split("-"))
                yield first, end - first


def mapped_bytes() -> int:
    """Return how much resident memory of this process belongs to files: the map, and some MiB of code."""
    return int(_SIZES.read_text().split()[2]) * resource.getpagesize()
