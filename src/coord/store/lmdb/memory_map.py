"""Limits how much of the store's file counts as this process's resident memory.

LMDB reads its file through a memory map. Each page that was read counts as memory of the process until the kernel
reclaims it. A node reads all pages when it starts, so it would seem to need extra memory of the size of its store.
Releasing the pages loses nothing: they stay in the kernel's cache, and the next read maps them again.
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
"""While nobody reads the store's file, its mapped pages are released after every this many flushes. Each flush leaves
about 160 KiB mapped, because the kernel also maps the neighbours of each page that LMDB copies."""
FLUSHES_AFTER_LOOKUP: Final = 256
"""After a read from the store's file, its mapped pages are kept for this many flushes, in case more reads follow. That
is about 100 s under light writes, and less under heavy writes."""


@define
class StoreMap:
    """Releases resident pages of the store's memory map. It does nothing on systems without `/proc`, such as macOS."""

    directory: Path
    _process: ctypes.CDLL = field(factory=lambda: ctypes.CDLL(None))
    _before_scan_bytes: int | None = None
    _lookups: int = 0
    _trim_at_flush: int = FLUSHES_PER_TRIM

    def __attrs_post_init__(self) -> None:
        # Resolve symbolic links, because `/proc/self/maps` lists a mapped file under its real path.
        self.directory = self.directory.resolve()

    def trim_flushed(self, flushes: int, lookups: int) -> None:
        """Release the mapped pages that flushes have left behind, unless the store's file was read recently.

        Call this periodically, with the running totals of flushes and of lookups in the file.
        """
        if lookups != self._lookups:
            self._lookups = lookups
            self._trim_at_flush = flushes + FLUSHES_AFTER_LOOKUP
        elif flushes >= self._trim_at_flush:
            self._trim_at_flush = flushes + FLUSHES_PER_TRIM
            self.trim(bytes_max=1)

    def trim_scan(self, *, is_scanning: bool) -> None:
        """Release the mapped pages that a scan of the whole store accumulates, because it reads each page only once.

        Call this periodically, whether or not a scan is running.
        """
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
            # Reading `/proc` failed, probably because no file descriptor is free. A later call will try again.
            return False
        finally:
            UNMAPPING.release()

    def _find(self) -> Iterator[tuple[int, int]]:
        """Yield the address and size of each memory map of the store's file, or of a file it has replaced."""
        path = str(self.directory / DATA_FILE)
        for line in os.fsdecode(_MAPS.read_bytes()).splitlines():
            if path not in line:
                continue
            bounds, permissions, _, _, _, *name = line.split(maxsplit=5)
            # Accept only read-only, shared maps, because releasing the pages of a private map would discard written
            # data. Also accept the suffix "(deleted)". The store's file is renamed and renamed back when a very large
            # log entry is written, and Linux lists it with that suffix afterwards.
            if name in ([path], [f"{path} (deleted)"]) and permissions == "r--s":
                first, end = (int(bound, 16) for bound in bounds.split("-"))
                yield first, end - first


def mapped_bytes() -> int:
    """Return the bytes of this process's resident memory that are backed by files: the store, and a few MiB of code."""
    return int(_SIZES.read_text().split()[2]) * resource.getpagesize()
