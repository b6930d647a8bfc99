"""The files of an archive: when a new one begins, and how they are named."""

from __future__ import annotations

from pathlib import Path

import pytest

from coord.disk import RealDisk
from coord.limits import ARCHIVE_FILE_S
from coord.wal.archive.file import EntryChunk, Origin
from coord.wal.archive.writer import ArchiveWriter, find_end, list_files

DISK = RealDisk()
NOW_MS = 1_800_000_000_123
ORIGIN = Origin(99, 7)
OTHER = Origin(99, 2**64 - 1)


def chunk(index: int, *, after_s: float = 0.0, size_bytes: int = 10) -> EntryChunk:
    """Return a chunk of one entry."""
    return EntryChunk(NOW_MS + int(after_s * 1000), 5, (1, 0), [(index, 1, bytes(size_bytes))])


def first_indexes(path: Path) -> list[int]:
    return [file.first_index for file in list_files(DISK, path)]


def test_a_new_file_starts_each_hour_or_at_the_size_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.wal.archive.writer.ARCHIVE_FILE_BYTES", 1_000)
    writer = ArchiveWriter(DISK, tmp_path / "archive")
    path = tmp_path / "archive"
    writer.write(ORIGIN, chunk(1))
    writer.write(ORIGIN, chunk(2, after_s=ARCHIVE_FILE_S - 1))
    assert first_indexes(path) == [1]
    writer.write(ORIGIN, chunk(3, after_s=ARCHIVE_FILE_S))
    writer.write(ORIGIN, chunk(4, after_s=ARCHIVE_FILE_S, size_bytes=1_000))
    assert first_indexes(path) == [1, 3]
    writer.write(ORIGIN, chunk(5, after_s=ARCHIVE_FILE_S))
    assert first_indexes(path) == [1, 3, 5]
    # The clock went back.
    writer.write(ORIGIN, chunk(6))
    assert first_indexes(path) == [1, 3, 5, 6]


def test_members_and_clusters_share_a_directory(tmp_path: Path) -> None:
    later = Origin(100, 7)
    for origin, index in ((ORIGIN, 5), (OTHER, 8), (later, 12)):
        writer = ArchiveWriter(DISK, tmp_path)
        writer.write(origin, chunk(index))
        writer.close()
    (tmp_path / "notes.txt").write_text("mine")
    assert [file.name for file in list_files(DISK, tmp_path)] == [
        "20270115T080000.123Z-00000000000000000005-0000000000000007.archive",
        "20270115T080000.123Z-00000000000000000008-ffffffffffffffff.archive",
        "20270115T080000.123Z-00000000000000000012-0000000000000007.archive",
    ]
    ends = [find_end(DISK, tmp_path, origin) for origin in (ORIGIN, OTHER, later, Origin(1, 7))]
    assert ends == [(5, 1), (8, 1), (12, 1), (0, 0)]
