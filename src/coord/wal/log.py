"""The write-ahead log: planning on the event loop, and blocking work on threads.

`Wal.plan` turns entries and the hard state into a `WriteJob`. It builds the batches, and decides where each one goes
and when the next segment begins. This needs no disk, so it runs on the loop, and shares only the files with the thread
that runs the job. Jobs run one at a time, in the order of their plans. The next one may be planned while one runs.

    loop                 plan ──► WriteJob ─┐            prepare_job, release ─┐
    writing thread                          └► run: roll, write and sync       │
    preparing thread                                                           └► run: zero-fill, recycle
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence

from attrs import define, evolve, field, frozen

from coord.limits import WAL_BATCH_BYTES_MAX, WAL_BLOCK_BYTES
from coord.raft.types import Entry, HardState
from coord.wal.batch import SnapshotMark, batch_bytes, frame_batch
from coord.wal.files import SegmentFiles
from coord.wal.segment import Header
from coord.wal.shape import LogShape


@frozen
class _Roll:
    number: int
    header: bytes

    def run(self, files: SegmentFiles) -> None:
        files.roll(self.number, self.header)


@define
class _Write:
    batch: int
    offset: int
    buffers: tuple[bytes, bytes]

    def run(self, files: SegmentFiles) -> None:
        files.write(self.batch, self.offset, self.buffers)


@define
class WriteJob:
    """The disk writes prepared by one call of `Wal.plan`. All of them are durable when `run` returns."""

    _files: SegmentFiles
    bytes: int = 0
    """The number of bytes that the job writes, including headers and padding."""
    segments: list[int] = field(factory=list)
    """The numbers of the new segments that this job starts."""
    _steps: deque[_Roll | _Write] = field(factory=deque)

    def run(self) -> None:
        """Write and sync. This blocks.

        After a `DiskFullError`, nothing of the job may be acknowledged. `run` can be called again, and goes on where it
        stopped. After any other `DiskError`, the log is unusable and the process must end.
        """
        while self._steps:
            self._steps[0].run(self._files)
            self._steps.popleft()


@define
class PrepareJob:
    """Makes the file for the next segment."""

    _files: SegmentFiles
    is_running: bool = True

    def run(self) -> None:
        """Create and fill the file. This blocks. After a `DiskFullError`, `Wal.prepare_job` returns a new job."""
        try:
            self._files.prepare()
        finally:
            self.is_running = False


@frozen
class ReleaseJob:
    """Removes the oldest segments from the log."""

    _files: SegmentFiles
    segments: tuple[tuple[int, int], ...]
    """`(number, size in bytes)` of each segment to release, oldest first."""

    def run(self) -> None:
        """Recycle or remove the files. This blocks."""
        for number, size in self.segments:
            self._files.retire(number, size)


@frozen
class SegmentInfo:
    """The event loop's record of one segment. `start_index` was the log's last index when the segment was started."""

    number: int
    bytes: int
    start_index: int


@frozen
class WalStatistics:
    """The size of the log. `bytes` includes spare files, and `batches` counts all that were ever planned."""

    segments: int
    bytes: int
    last_index: int
    batches: int


@define
class Wal:
    """One member's write-ahead log, as used on the event loop. It prepares disk work as jobs, which threads then run.

    Use `recover` to create it. Entries passed to `plan` are durable only when the job that it returns has run. A
    `ValueError` from `plan` is a bug in the caller, and the log must not be used afterwards.
    """

    _files: SegmentFiles
    _member: int
    _new_salt: Callable[[], int]
    _shape: LogShape = field(factory=LogShape)
    _hard_state: HardState = field(factory=HardState)
    _segments: deque[SegmentInfo] = field(factory=deque)
    _salt: int = 0
    _offset: int = 0
    """Where the next batch goes, in the last of `_segments`."""
    _batch: int = 0
    _batch_crc: int = 0
    _preparing: PrepareJob | None = None

    @property
    def last_index(self) -> int:
        """The index of the last planned entry or, if it is later, of an installed snapshot."""
        return self._shape.last_index

    @property
    def start_index(self) -> int:
        """The log's last index when the oldest remaining segment was started. Entries up to it have been released."""
        return self._segments[0].start_index

    @property
    def hard_state(self) -> HardState:
        """The hard state of the most recently planned write, which may not be on disk yet."""
        return self._hard_state

    def end_segment(self, index: int) -> bool:
        """Make the next write start a new segment, if the current one may hold entries up to `index`.

        Return True if so.

        S16: this is done only if a spare file is ready. On a full disk, the next write would otherwise have to wait for
        a new file, and would block all later writes.
        """
        if self._segments[-1].start_index >= index or not self._files.spares:
            return False
        self._offset = self._segments[-1].bytes
        return True

    def plan(self, entries: Sequence[Entry], hard_state: HardState, snapshot: SnapshotMark | None = None) -> WriteJob:
        """Plan to write the hard state, a marker for an installed snapshot, and the entries after it.

        The entries continue the log, or replace it from their first index on. The hard state becomes durable no later
        than the entries that come with it (S5, S12). Raises `ValueError` if the entries do not fit the log, the term
        goes back, or an entry is larger than a batch can be.
        """
        if hard_state.term < self._hard_state.term:
            raise ValueError(
                f"internal error: cannot write term {hard_state.term} to the log, because it already has the higher "
                f"term {self._hard_state.term}; please report this bug"
            )
        job = WriteJob(self._files)
        for group, mark, size in self._groups(entries, snapshot):
            if self._offset + size > self._segments[-1].bytes:
                self._plan_roll(job)
            if mark is not None:
                mark = evolve(mark, keeps_log=self._shape.install(mark))
            self._shape.extend(group)
            self._plan_batch(job, group, hard_state, mark, size)
        return job

    def _groups(
        self, entries: Sequence[Entry], snapshot: SnapshotMark | None
    ) -> Iterator[tuple[Sequence[Entry], SnapshotMark | None, int]]:
        """Split the input into batches, each with its size on disk."""
        bytes_max = min(WAL_BATCH_BYTES_MAX, self._files.segment_bytes - WAL_BLOCK_BYTES)
        size = batch_bytes(entries, snapshot)
        if size <= bytes_max:
            yield entries, snapshot, size
            return
        first = 0
        while first < len(entries) or snapshot is not None:
            last = first
            size = batch_bytes((), snapshot)
            while last < len(entries):
                grown = batch_bytes(entries[first : last + 1], snapshot)
                if grown > bytes_max:
                    break
                last = last + 1
                size = grown
            if size > bytes_max or (last == first and snapshot is None):
                raise ValueError(
                    f"internal error: a log record is larger than the maximum batch size of {bytes_max} bytes; "
                    "please report this bug"
                )
            yield entries[first:last], snapshot, size
            first = last
            snapshot = None

    def _plan_batch(
        self,
        job: WriteJob,
        entries: Sequence[Entry],
        hard_state: HardState,
        snapshot: SnapshotMark | None,
        size: int,
    ) -> None:
        segment = self._segments[-1]
        self._batch += 1
        self._batch_crc, buffers = frame_batch(self._salt, segment.number, self._batch, hard_state, entries, snapshot)
        self._hard_state = hard_state
        job._steps.append(_Write(self._batch, self._offset, buffers))
        job.bytes += size
        self._offset += size

    def _plan_roll(self, job: WriteJob) -> None:
        number = self._segments[-1].number + 1 if self._segments else 1
        self._salt = self._new_salt() & 0xFFFFFFFF
        header = Header(
            number=number,
            segment_bytes=self._files.segment_bytes,
            member=self._member,
            salt=self._salt,
            previous_crc=self._batch_crc,
            previous_batch=self._batch,
            hard_state=self._hard_state,
            last_index=self._shape.last_index,
            last_term=self._shape.last_term,
        )
        job._steps.append(_Roll(number, header.encode()))
        job.bytes += WAL_BLOCK_BYTES
        job.segments.append(number)
        self._segments.append(SegmentInfo(number, self._files.segment_bytes, header.last_index))
        self._offset = WAL_BLOCK_BYTES

    def plan_first_segment(self) -> WriteJob:
        """Return the job that begins an empty log."""
        assert not self._segments
        job = WriteJob(self._files)
        self._plan_roll(job)
        return job

    def prepare_job(self) -> PrepareJob | None:
        """Return a job that creates the next segment's file, or None if one exists or is being created."""
        if self._files.spares or (self._preparing is not None and self._preparing.is_running):
            return None
        self._preparing = PrepareJob(self._files)
        return self._preparing

    def release(self, index: int) -> ReleaseJob | None:
        """Return a job that releases the segments with no entries above `index`, or None if there are no such segments.

        S4: the caller must have synced its store at or above `index`.
        """
        freed: list[tuple[int, int]] = []
        # Never release the segment that is currently being written, because it holds the term, vote and commit index
        # (S5). Later items of `_segments` are only planned, and may not exist on disk yet.
        while self._segments[0].number < self._files.number and self._segments[1].start_index <= index:
            segment = self._segments.popleft()
            freed.append((segment.number, segment.bytes))
        if not freed:
            return None
        self._shape.release(index)
        return ReleaseJob(self._files, tuple(freed))

    def statistics(self) -> WalStatistics:
        """Return the size of the log."""
        spare_bytes = self._files.spares * self._files.segment_bytes
        return WalStatistics(
            segments=len(self._segments),
            bytes=spare_bytes + sum(segment.bytes for segment in self._segments),
            last_index=self._shape.last_index,
            batches=self._batch,
        )

    def close(self) -> None:
        """Close the files. No job may be running."""
        self._files.close()
