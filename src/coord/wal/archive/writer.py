"""Writes the archive: a directory with copies of the applied entries, which a restore replays after a backup.

A node begins a new file after an hour, after 64 MiB, after each start and after each failure. So a torn end is never
written over. Members can share the directory, because each writes to its own files.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from attrs import define, frozen

from coord.disk import Disk, File, sequential_reader
from coord.errors import DamageError, DataDirError, DiskError
from coord.limits import ARCHIVE_FILE_BYTES, ARCHIVE_FILE_S
from coord.wal.archive.file import ArchiveFile, EntryChunk, Origin, encode_chunk, encode_head

SUFFIX: Final = ".archive"
_NAME: Final = re.compile(rf"[\dTZ.]+-(\d{{20}})-([0-9a-f]{{16}}){re.escape(SUFFIX)}")


@frozen
class FileName:
    """A file of the archive. Its name begins with the time, so that people see which files are old."""

    name: str
    first_index: int
    member: int


def file_name(time_ms: int, first_index: int, member: int) -> str:
    """Return the name of a file that begins with this entry."""
    seconds, ms = divmod(time_ms, 1000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y%m%dT%H%M%S}.{ms:03}Z-{first_index:020}-{member:016x}{SUFFIX}"


def list_files(disk: Disk, directory: Path) -> list[FileName]:
    """Return the archive files in `directory`, sorted by their first index. Files with other names are ignored."""
    matches = map(_NAME.fullmatch, disk.list(directory))
    files = [FileName(match[0], int(match[1]), int(match[2], 16)) for match in matches if match]
    return sorted(files, key=lambda file: (file.first_index, file.name))


def open_file(disk: Disk, path: Path) -> tuple[File, ArchiveFile]:
    """Open an archive file, and return the raw file and a parser for it. The caller must close the raw file."""
    file = disk.open(path)
    return file, ArchiveFile(sequential_reader(file), str(path))


def find_end(disk: Disk, directory: Path, origin: Origin) -> tuple[int, int]:
    """Return index and term of the last entry that a member has archived, or `(0, 0)`. This reads a file."""
    if not disk.exists(directory):
        return 0, 0
    for name in reversed(list_files(disk, directory)):
        if name.member == origin.member and (end := _end_of(disk, directory / name.name, origin)):
            return end
    return 0, 0


def _end_of(disk: Disk, path: Path, origin: Origin) -> tuple[int, int] | None:
    file, archive = open_file(disk, path)
    end = None
    try:
        if archive.origin() == origin:
            for chunk in archive.chunks():
                end = chunk.entries[-1][:2]
    except DamageError, DataDirError:
        # The archive file ends in a partly written chunk, or is from a later release. Use the entries read so far: the
        # node will continue in a new file.
        pass
    finally:
        file.close()
    return end


@define
class ArchiveWriter:
    """Writes the files of one member. All calls block."""

    disk: Disk
    directory: Path
    _file: File | None = None
    _origin: Origin | None = None
    _offset: int = 0
    _began_ms: int = 0
    _directory_exists: bool = False
    """True if the directory exists, as far as this process knows."""

    def write(self, origin: Origin, chunk: EntryChunk) -> None:
        """Write a chunk and sync it. After a `DiskError`, it may be written again, and then begins a new file."""
        if self._file is not None and (self._is_full(origin, chunk.time_ms) or not self.disk.exists(self._file.path)):
            # Start a new file if this one is full, or if somebody has deleted it, since further writes to it would be
            # lost.
            self.close()
        data = encode_chunk(chunk)
        try:
            if self._file is None:
                self._begin(origin, chunk, data)
            else:
                self._file.write_synced(self._offset, (data,))
                self._offset += len(data)
        except DiskError:
            self.close()
            self._directory_exists = False
            raise

    def close(self) -> None:
        """Close the file. The next write begins a new one."""
        file, self._file = self._file, None
        if file is not None:
            file.close()

    def _is_full(self, origin: Origin, time_ms: int) -> bool:
        is_old = not 0 <= time_ms - self._began_ms < ARCHIVE_FILE_S * 1000
        return is_old or self._offset >= ARCHIVE_FILE_BYTES or origin != self._origin

    def _begin(self, origin: Origin, chunk: EntryChunk, data: bytes) -> None:
        if not self._directory_exists:
            self.disk.make_directory(self.directory)
            self.disk.sync_directory(self.directory.parent)
            self._directory_exists = True
        head = encode_head(origin)
        path = self.directory / file_name(chunk.time_ms, chunk.first_index, origin.member)
        file = self.disk.create(path)
        try:
            file.write_synced(0, (head, data))
            # S4: the WAL may drop these entries once this returns, so the new file's directory entry must be durable
            # too.
            self.disk.sync_directory(self.directory)
        except DiskError:
            file.close()
            self.disk.remove(path)
            raise
        self._file = file
        self._origin = origin
        self._offset = len(head) + len(data)
        self._began_ms = chunk.time_ms
