"""File operations of the log, for the thread that writes it and the thread that prepares files. All calls block."""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from attrs import define, field

from coord.disk import Disk, File, write_zeros
from coord.errors import DiskError, DiskFullError
from coord.limits import WAL_BLOCK_BYTES
from coord.wal.segment import TEMPORARY_SUFFIX, segment_name, spare_name, spare_number

SPARES_MAX: Final = 2
"""At most this many spare files are kept ready to become segments. One makes the switch to a new segment cheap. The
second lets a released segment be recycled while the first spare is still unused."""


@define
class SegmentFiles:
    """The segment in use, and the spare files that will become segments.

    The writing thread calls `write` and `roll`. The preparing thread calls `prepare` and `retire`. They share the queue
    of spares and the counter for their names, whose operations are atomic. The event loop also reads `number`, which
    only the writing thread sets after recovery.
    """

    disk: Disk
    directory: Path
    segment_bytes: int
    number: int = 0
    """The number of the segment being written. Segments with lower numbers are closed, and never written again."""
    batch: int = 0
    """The number of the last batch that was written and synced."""
    _file: File | None = None
    _spares: deque[Path] = field(factory=deque)
    _serials: Iterator[int] = field(factory=itertools.count)
    _has_failed: bool = False

    @property
    def spares(self) -> int:
        """How many spare files are ready."""
        return len(self._spares)

    def adopt(self, number: int, batch: int, file: File) -> None:
        """Continue writing in the existing segment `number` after recovery. `batch` is its last valid batch."""
        self.number = number
        self.batch = batch
        self._file = file

    def keep_spares(self, names: Sequence[str]) -> None:
        """Reuse the spare files left by the previous process, and remove other temporary files. Nothing is synced.

        Reuse is safe because the contents of a spare file do not matter (S5). Removing or zero-filling one costs 64 MiB
        of disk work, which would stall everything else that uses the disk.
        """
        for name in names:
            path = self.directory / name
            number = spare_number(name)
            if number is not None and self.spares < SPARES_MAX and self._size(path) == self.segment_bytes:
                self._spares.append(path)
                self._serials = itertools.count(max(number + 1, next(self._serials)))
            elif name.endswith(TEMPORARY_SUFFIX):
                self.disk.remove(path)

    def _size(self, path: Path) -> int:
        file = self.disk.open(path)
        size = file.size()
        file.close()
        return size

    def write(self, batch: int, offset: int, buffers: Sequence[bytes]) -> None:
        """Write a batch and sync it.

        After a `DiskFullError`, the same call can be retried. It writes the whole batch again, at the same offset.
        """
        self._check_usable()
        # S5: batch n+1 is written only after batch n is synced, so only the last one can be torn.
        assert batch == self.batch + 1, f"batch {batch} cannot follow batch {self.batch}"
        assert self._file is not None
        try:
            self._file.write_synced(offset, buffers)
        except DiskError as error:
            self._has_failed = not isinstance(error, DiskFullError)
            raise
        self.batch = batch

    def roll(self, number: int, header: bytes) -> None:
        """Start the next segment. The last batch of the previous segment must be durable.

        After a `DiskFullError`, the same call can be retried.
        """
        self._check_usable()
        assert number == self.number + 1, f"segment {number} cannot follow segment {self.number}"
        try:
            file = self._activate(number, header)
        except DiskError as error:
            self._has_failed = not isinstance(error, DiskFullError)
            raise
        if self._file is not None:
            self._file.close()
        self._file = file
        self.number = number

    def _activate(self, number: int, header: bytes) -> File:
        # S5: sync the header first, and only then rename the spare file to a segment name. An invalid header in a
        # segment therefore always means corruption, and never an interrupted write. The rename is synced before any
        # batch is written.
        spare = self._take_spare()
        try:
            file = self.disk.open(spare)
        except DiskFullError:
            self._spares.appendleft(spare)
            raise
        target = self.directory / segment_name(number)
        try:
            file.write_synced(0, (header,))
            self.disk.rename(spare, target)
        except DiskFullError:
            file.close()
            self._spares.appendleft(spare)
            raise
        self.disk.sync_directory(self.directory)
        file.path = target
        return file

    def _take_spare(self) -> Path:
        try:
            return self._spares.popleft()
        except IndexError:
            return self._make_spare()

    def _make_spare(self) -> Path:
        """Create a zero-filled spare file.

        The zeros are really written, so that later writes change no file metadata.
        """
        path = self._new_temporary()
        file = self.disk.create(path)
        try:
            write_zeros(file, 0, self.segment_bytes)
        except DiskFullError:
            file.close()
            self.disk.remove(path)
            raise
        file.close()
        return path

    def _new_temporary(self) -> Path:
        return self.directory / spare_name(next(self._serials))

    def _check_usable(self) -> None:
        # Law 7: after a failed sync, the contents of the disk are unknown, and a second sync may report success
        # although the data is lost. So the log refuses all further writes.
        if self._has_failed:
            raise DiskError(
                f"the write-ahead log in {self.directory} accepts no more writes after an earlier disk error: restart "
                "the node"
            )

    def prepare(self) -> None:
        """Create one zero-filled spare file, ready to become a future segment."""
        self._spares.append(self._make_spare())

    def retire(self, number: int, size: int) -> None:
        """Take a segment out of the log, and recycle its file as a spare.

        The file is deleted instead if there are enough spares, if its size differs, or if it has a hard link or is open
        elsewhere.
        """
        path = self.directory / segment_name(number)
        spare: Path | None = None
        if size == self.segment_bytes and len(self._spares) < SPARES_MAX:
            spare = self._new_temporary()
            self.disk.rename(path, spare)
            # Check for other users of the file only after the rename. Until then, a reader could still open it by its
            # old name.
            if self._is_shared(spare):
                self.disk.remove(spare)
                spare = None
        else:
            self.disk.remove(path)
        # Sync each rename or removal before the next one, or a crash could leave a gap between segments. The sync must
        # also precede reuse of the file, or its new header could appear under the old name.
        self.disk.sync_directory(self.directory)
        if spare is not None:
            self._spares.append(spare)

    def _is_shared(self, path: Path) -> bool:
        """Return True if the file has another hard link or is open elsewhere, as in `cp`.

        It must not be reused then.
        """
        try:
            with closing(self.disk.open(path)) as file:
                return file.links() > 1 or bool(file.is_open_elsewhere())
        except DiskFullError:
            return True

    def close(self) -> None:
        """Close the segment in use."""
        if self._file is not None:
            self._file.close()
            self._file = None


def clear_tail(file: File, last: bytes, last_offset: int, dirty_end: int) -> None:
    """Repair the end of the last segment: write `last` again, write zeros up to `dirty_end`, and sync.

    `last` is the last valid batch, or the header. That it could be read does not prove that it is on disk: if its sync
    failed in the previous process, the page cache holds bytes that the kernel will never write. Rewriting them makes
    them durable. The zeros erase whatever a torn or old batch left after it.
    """
    end = last_offset + len(last)
    stop = min(max(dirty_end, end + WAL_BLOCK_BYTES), file.size())
    file.write(last_offset, (last,))
    write_zeros(file, end, stop)
