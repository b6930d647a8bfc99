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
"""Files that are kept ready for future segments. One hides the cost of a roll. The other can be recycled from a release
while the first still waits."""


@define
class SegmentFiles:
    """The segment in use, and the spare files that will become segments.

    The writing thread calls `write` and `roll`. The preparing thread calls `prepare` and `retire`. They share the queue
    of spares, whose operations are atomic, and `number`, which only the writing thread sets.
    """

    disk: Disk
    directory: Path
    segment_bytes: int
    number: int = 0
    """The segment in use. Lower ones are closed and never written again."""
    batch: int = 0
    """The last durable batch."""
    _file: File | None = None
    _spares: deque[Path] = field(factory=deque)
    _serials: Iterator[int] = field(factory=itertools.count)
    _has_failed: bool = False

    @property
    def spares(self) -> int:
        """How many spare files are ready."""
        return len(self._spares)

    def adopt(self, number: int, batch: int, file: File) -> None:
        """Continue in a segment that recovery has read."""
        self.number = number
        self.batch = batch
        self._file = file

    def keep_spares(self, names: Sequence[str]) -> None:
        """Keep the spare files of the last process, and remove other temporary files. Nothing is synced.

        A spare file may hold anything (S5). To remove or fill one means 64 MiB of work for the disk, and all its users
        would wait.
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
        """Write a batch. It is durable on return.

        After a full disk, the same call can be repeated. It writes the whole batch again, at the same place.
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
        """Start the next segment. The last batch of the one before must be durable.

        After a full disk, the same call can be repeated.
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
        # S5: a file gets a segment's name only when its header is durable. So an invalid header in a segment is damage,
        # not the trace of a crash. The name is durable before the first batch is.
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
        """Make a file of zeros. They are really written, so that later writes change no metadata."""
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
        # Law 7: after a failed sync, nobody knows what is on the disk. A second sync can succeed without the data.
        if self._has_failed:
            raise DiskError(f"the log in {self.directory} has failed before: restart the node")

    def prepare(self) -> None:
        """Make one spare file."""
        self._spares.append(self._make_spare())

    def retire(self, number: int, size: int) -> None:
        """Take a segment out of the log. Recycle its file, or remove it if there are enough spares or it is shared."""
        path = self.directory / segment_name(number)
        spare: Path | None = None
        if size == self.segment_bytes and len(self._spares) < SPARES_MAX:
            spare = self._new_temporary()
            self.disk.rename(path, spare)
            # Only now, because a reader could still have opened it by its old name.
            if self._is_shared(spare):
                self.disk.remove(spare)
                spare = None
        else:
            self.disk.remove(path)
        # Sync each change of a name before the next. Otherwise a crash could leave a gap between segments. It also
        # comes before the file is used again, or the new header could appear under the old name.
        self.disk.sync_directory(self.directory)
        if spare is not None:
            self._spares.append(spare)

    def _is_shared(self, path: Path) -> bool:
        """Return True if a new segment in this file would overwrite what `cp` reads, or what a hard link keeps."""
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
    """Repair the end of the last segment: write `last` again, and zeros up to `dirty_end`, and sync.

    `last` is the last valid batch, or the header. It could be read, but that does not prove that it is on the disk. If
    its sync failed in the last process, the kernel shows bytes that it will never write. Writing them again makes them
    durable. The zeros remove whatever another batch may have left there.
    """
    end = last_offset + len(last)
    stop = min(max(dirty_end, end + WAL_BLOCK_BYTES), file.size())
    file.write(last_offset, (last,))
    write_zeros(file, end, stop)
