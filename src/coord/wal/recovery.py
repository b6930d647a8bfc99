"""Reads the write-ahead log back at startup.

The whole log is checked before anything is changed. What a crash can leave behind is repaired: temporary files and a
torn last batch. A node refuses to start on any other damage, because a repair could cut off acknowledged entries (S5).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from attrs import define, field, frozen

from coord.disk import Disk, File
from coord.errors import DamageError, DataDirError
from coord.limits import WAL_BLOCK_BYTES, WAL_SEGMENT_BYTES
from coord.raft.types import Entry, HardState
from coord.remedies import joined
from coord.wal.batch import Batch, SnapshotMark
from coord.wal.files import SegmentFiles, clear_tail
from coord.wal.log import SegmentInfo, Wal
from coord.wal.segment import (
    REMEDY,
    Contents,
    Header,
    damage,
    read_header,
    read_segment,
    segment_name,
    segment_number,
)
from coord.wal.shape import LogShape


@frozen
class Recovery:
    """The contents of the write-ahead log, as read at startup."""

    hard_state: HardState
    """The last saved term, vote and commit index. `commit` is capped at the last entry, because a write of several
    batches can save a commit index before all of its entries are durable."""
    snapshot: SnapshotMark | None
    """The last installed snapshot, if any. If the store is behind it, a crash interrupted the installation, which must
    be redone (S6)."""
    start_index: int
    start_term: int
    """The term of the entry at `start_index`, which is the entry just before the first of `entries`."""
    entries: list[Entry]
    """The log without gaps, and without entries that were replaced."""
    notes: list[tuple[str, dict[str, Any]]]
    """Events for the caller to log, such as a torn last batch, as `(name, fields)`."""

    @property
    def last_index(self) -> int:
        """The index of the last entry, or of the snapshot if no entry follows it.

        A key-value store that has applied a higher index does not belong to this log. Neither does one whose applied
        index is below `start_index`, unless there is a snapshot to install.
        """
        return self.start_index + len(self.entries)

    @property
    def marker(self) -> tuple[int, int] | None:
        """The index and term of the last installed snapshot."""
        return None if self.snapshot is None else (self.snapshot.index, self.snapshot.term)

    def check_store(self, applied: int) -> None:
        """Raise `DamageError` if a store whose applied index is `applied` cannot belong to this log.

        The log must reach back to what the store holds, and the store must not be ahead of its log (S3).
        """
        if not self.start_index <= applied <= self.last_index:
            found = (
                f"the write-ahead log contains entries {self.start_index + 1} to {self.last_index}, but the store has "
                f"applied entries up to {applied}: the log and the store do not belong together. "
            )
            raise DamageError(joined(found, REMEDY))


def read_log(disk: Disk, directory: Path, member: int) -> Recovery:
    """Return the contents of the log in `directory`, without changing any file. Raises the same errors as `recover`."""
    replay = _Replay()
    _read_all(disk, directory, member, _numbers(disk.list(directory)), replay)
    return replay.result()


def recover(
    disk: Disk,
    directory: Path,
    member: int,
    *,
    salt: Callable[[], int],
    segment_bytes: int = WAL_SEGMENT_BYTES,
) -> tuple[Wal, Recovery]:
    """Read the log in `directory`, or begin one if it is empty. Return the log and what it held. This blocks.

    `salt` returns 32 random bits. Raises `DamageError`; `DataDirError` for the log of another member or a newer format;
    `DiskFullError` if a new log does not fit; and `DiskError`.
    """
    if segment_bytes % WAL_BLOCK_BYTES or segment_bytes < 2 * WAL_BLOCK_BYTES:
        raise ValueError(
            f"internal error: the log segment size must be a multiple of {WAL_BLOCK_BYTES} bytes and at least two "
            f"such blocks, but is {segment_bytes} bytes; please report this bug"
        )
    disk.make_directory(directory)
    disk.sync_directory(directory.parent)
    names = disk.list(directory)
    replay = _Replay()
    last = _read_all(disk, directory, member, _numbers(names), replay)
    files = SegmentFiles(disk, directory, segment_bytes)
    files.keep_spares(names)
    # If the previous process was killed, its last renames and removals in this directory may not be durable yet.
    disk.sync_directory(directory)
    if last is None:
        wal = Wal(files, member, salt)
        wal.plan_first_segment().run()
        return wal, replay.result()
    recovery = replay.result()
    number, crc = last.last_batch
    files.adopt(last.header.number, number, _repair_tail(disk, last))
    wal = Wal(
        files,
        member,
        salt,
        shape=replay.shape,
        hard_state=recovery.hard_state,
        segments=replay.segments,
        salt=last.header.salt,
        offset=last.end,
        batch=number,
        batch_crc=crc,
    )
    return wal, recovery


def is_unused(disk: Disk, directory: Path) -> bool:
    """Return True if no vote, term or entry was ever synced to the log in `directory`, which may be missing.

    Such a member has made no promises to its peers, so its member id can still be changed.
    """
    if not disk.exists(directory):
        return True
    segments = [name for name in disk.list(directory) if segment_number(name) is not None]
    if len(segments) != 1 or segment_number(segments[0]) != 1:
        return not segments
    file = disk.open(directory / segments[0])
    try:
        # The log is unused if the block after the header is all zeros. No later block needs checking, because a second
        # batch is written only after the first is synced.
        return not any(file.read(WAL_BLOCK_BYTES, WAL_BLOCK_BYTES))
    finally:
        file.close()


def clear(disk: Disk, directory: Path) -> None:
    """Delete the files of an unused log. Its header holds the member id, so it cannot be kept when that id changes."""
    if not disk.exists(directory):
        return
    for name in disk.list(directory):
        disk.remove(directory / name)
    disk.sync_directory(directory)


def _numbers(names: Sequence[str]) -> list[int]:
    return sorted(number for name in names if (number := segment_number(name)) is not None)


def _read_all(disk: Disk, directory: Path, member: int, numbers: list[int], replay: _Replay) -> Contents | None:
    """Read and check the segments in order. Return the last one."""
    last: Contents | None = None
    for number in numbers:
        path = directory / segment_name(number)
        file = disk.open(path)
        try:
            if file.size() > WAL_SEGMENT_BYTES:
                # Check the size against the header before reading the whole file, because a damaged file can be larger
                # than memory.
                read_header(path, file.read(0, WAL_BLOCK_BYTES), file.size())
            contents = read_segment(path, file.read(0, file.size()))
        finally:
            file.close()
        _check_header(contents, path, number, member)
        if last is not None:
            _check_successor(directory, last, contents.header)
        replay.add(contents)
        last = contents
    if last is not None:
        if last.later is not None:
            raise damage(
                last.path,
                last.end,
                f"the batch at this offset is invalid, although a valid batch follows at offset {last.later}",
            )
        replay.note_tail(last)
    return last


def _check_header(contents: Contents, path: Path, number: int, member: int) -> None:
    header = contents.header
    if header.number != number:
        raise damage(path, 0, f"the header says that this is segment {header.number}, but the file name says {number}")
    if header.member != member:
        raise DataDirError(
            f"{path} is the log of member {header.member:x}, but this is member {member:x}: "
            f"give each member a data directory of its own"
        )


def _check_successor(directory: Path, last: Contents, header: Header) -> None:
    """Check that `header` belongs to the segment after `last`, and that no batch of `last` is missing."""
    expected = last.header.number + 1
    if header.number != expected:
        missing = directory / segment_name(expected)
        raise damage(missing, 0, f"the file is missing, but the later segment {header.number} exists")
    number, crc = last.last_batch
    if (number, crc) != (header.previous_batch, header.previous_crc):
        raise damage(
            last.path,
            last.end,
            f"the last valid batch is number {number} (checksum {crc:08x}), but the next segment says that it must be "
            f"number {header.previous_batch} (checksum {header.previous_crc:08x})",
        )


def _repair_tail(disk: Disk, last: Contents) -> File:
    """Open the last segment and repair its end. S5: a torn batch and old bytes are replaced by zeros, and synced."""
    assert isinstance(last.path, Path)
    blocks_bytes = last.batches[-1].blocks_bytes if last.batches else WAL_BLOCK_BYTES
    offset = last.end - blocks_bytes
    file = disk.open(last.path)
    clear_tail(file, last.data[offset : last.end], offset, last.dirty_end)
    return file


@define
class _Replay:
    """Accumulates the log's entries and hard state while recovery reads the segments in order."""

    shape: LogShape = field(factory=LogShape)
    segments: deque[SegmentInfo] = field(factory=deque)
    _hard_state: HardState = field(factory=HardState)
    _snapshot: SnapshotMark | None = None
    _entries: list[Entry] = field(factory=list)
    """The entries from `shape.start_index + 1` on."""
    _notes: list[tuple[str, dict[str, Any]]] = field(factory=list)

    def add(self, contents: Contents) -> None:
        """Replay the batches of the next segment. Raises `DamageError` if they do not continue the log."""
        header = contents.header
        log_end = (header.last_index, header.last_term)
        if not self.segments:
            self.shape = LogShape.starting_at(*log_end)
        elif log_end != (self.shape.last_index, self.shape.last_term):
            raise damage(
                contents.path,
                0,
                f"the header says that the log ended at entry {log_end[0]} of term {log_end[1]}, but the earlier "
                f"segments end at entry {self.shape.last_index} of term {self.shape.last_term}",
            )
        self._hard_state = header.hard_state
        self.segments.append(SegmentInfo(header.number, header.segment_bytes, header.last_index))
        offset = WAL_BLOCK_BYTES
        for batch in contents.batches:
            try:
                self._add_batch(batch)
            except ValueError as error:
                raise damage(contents.path, offset, str(error)) from error
            offset += batch.blocks_bytes

    def _add_batch(self, batch: Batch) -> None:
        self._hard_state = batch.hard_state
        if batch.snapshot is not None:
            self._snapshot = batch.snapshot
            if not batch.snapshot.keeps_log:
                self._start_at(batch.snapshot.index, batch.snapshot.term)
        entries = batch.entries
        if entries and entries[0][0] <= self.shape.start_index:
            # These entries overwrite entries of a segment that has been released, so the term of the entry before them
            # is unknown. Use the first of them as the log's starting point instead. Dropping its data is safe, because
            # the store had synced it before the segment was released.
            self._start_at(*entries[0][:2])
            entries = entries[1:]
        if entries:
            self.shape.extend(entries)
            del self._entries[entries[0][0] - self.shape.start_index - 1 :]
            self._entries += entries

    def _start_at(self, index: int, term: int) -> None:
        self.shape = LogShape.starting_at(index, term)
        self._entries.clear()

    def note_tail(self, last: Contents) -> None:
        """Add a `wal.tail.torn` log event if the last segment ends in a partly written batch."""
        if last.is_torn:
            fields = {"file": str(last.path), "offset": last.end, "bytes": last.dirty_end - last.end}
            self._notes.append(("wal.tail.torn", fields))

    def result(self) -> Recovery:
        """Return the contents of the log."""
        state = self._hard_state
        last_index = self.shape.last_index
        return Recovery(
            hard_state=HardState(state.term, state.vote, min(state.commit, last_index)),
            snapshot=self._snapshot,
            start_index=self.shape.start_index,
            start_term=self.shape.start_term,
            entries=self._entries,
            notes=self._notes,
        )
