"""A file that reserves disk space for the time when the disk is full (S16).

Even a delete needs new pages, and so do the changes that were applied before the NOSPACE alarm was raised. So the
reserve is released when the disk or LMDB's map is full. It is allocated again once twice its size is free.
"""

from __future__ import annotations

from pathlib import Path

from attrs import define

from coord.disk import Disk, remove_if_there, write_zeros
from coord.errors import DiskFullError
from coord.observe.stalls import disk_wait
from coord.store.engine import Engine


@define
class Reserve:
    """Space that is held back for a full disk: a file of `size_bytes` zeros, and as much room in LMDB's map."""

    disk: Disk
    path: Path
    size_bytes: int

    @disk_wait()
    def free_bytes(self) -> int:
        """Return the free disk space, not counting the reserve.

        While the reserve is released, its size is subtracted from what the file system reports.
        """
        free = self.disk.free_bytes(self.path.parent)
        return free if self._is_held() else free - self.size_bytes

    def use(self, engine: Engine) -> None:
        """Release the reserved space, so that the store can write to it."""
        engine.use_reserve()
        if self.disk.exists(self.path):
            self.disk.remove(self.path)
            self.disk.sync_directory(self.path.parent)

    def restore(self, engine: Engine) -> None:
        """Allocate the reserve again if it was released, and twice its size is free.

        This blocks while it writes the file.
        """
        if self._is_held():
            return
        _, in_use, limit = engine.size()
        has_map = in_use + 2 * self.size_bytes <= limit
        if not has_map or self.disk.free_bytes(self.path.parent) < 2 * self.size_bytes:
            return
        if self._allocate():
            engine.restore_reserve()

    def _is_held(self) -> bool:
        return self.size_bytes == 0 or self.disk.exists(self.path)

    def _allocate(self) -> bool:
        part = self.path.with_suffix(".part")
        remove_if_there(self.disk, part)
        file = self.disk.create(part)
        try:
            write_zeros(file, 0, self.size_bytes)
        except DiskFullError:
            self.disk.remove(part)
            return False
        finally:
            file.close()
        self.disk.rename(part, self.path)
        self.disk.sync_directory(self.path.parent)
        return True
