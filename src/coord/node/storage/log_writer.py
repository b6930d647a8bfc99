"""Writes Raft entries to the WAL in batches, on a dedicated thread.

Entries that arrive during a write go into the next write, so they share one sync without any batching timer. A vote or
an acknowledgement that depends on a write is sent only once that write is durable (law 2).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from attrs import Factory, define, field

from coord.errors import DiskFullError
from coord.node.core.context import Part
from coord.node.core.ports import Worker
from coord.node.core.slow_requests import NOTED_S, SlowRequests
from coord.node.storage.recent_max import RecentMax
from coord.protocol.peer.messages import RaftMessage
from coord.raft.types import Entry, HardState
from coord.wal.batch import SnapshotMark
from coord.wal.log import ReleaseJob, Wal, WriteJob

_SLOW_S = 0.1
"""A sync that takes longer than this counts as slow: it is logged, and can extend timeouts. The value is ten times what
a spinning disk needs."""
_SLOW_FOR_S = 5.0
"""After a slow sync, the disk counts as slow for at least this long, and at most twice as long."""
_RETRY_FULL_S = 0.5
"""How long to wait before retrying a write that hit a full disk. Nothing announces freed space, so we have to poll, and
polling more often would keep the disk busy."""
_SHORT_BYTES = 4096
"""A write of at most this size counts as short: it takes hardly longer than the sync that follows it."""


@define
class _Write:
    """One batch for the WAL, with the messages to send once it is durable.

    If the batch has a snapshot marker, that is written before the entries.
    """

    state: HardState
    entries: list[Entry] = field(factory=list)
    mark: SnapshotMark | None = None
    marked: Callable[[], None] | None = None
    messages: list[RaftMessage] = field(factory=list)

    def add(self, entries: Sequence[Entry]) -> None:
        """Add entries. Queued entries that they overwrite need not be written any more."""
        queued = self.entries
        if entries and queued and entries[0][0] <= queued[-1][0]:
            del queued[max(0, entries[0][0] - queued[0][0]) :]
        queued.extend(entries)


@define(eq=False, repr=False)
class LogWriter(Part):
    """Queues writes to the WAL and runs them on the WAL's thread.

    `persisted(term, index, state)` is called when `state` and the entries up to `index` are durable. Then `send` is
    called with the messages that were waiting for that write, and finally `wake_for_requests`.
    """

    wal: Wal
    worker: Worker
    preparer: Worker
    persisted: Callable[[int, int, HardState], None]
    send: Callable[[Sequence[RaftMessage]], None]
    observe_sync: Callable[[float], None]
    wake_for_requests: Callable[[], None]
    slow: SlowRequests
    syncs: int = 0
    synced_s: float = 0.0
    written_bytes: int = 0
    written_entries: int = 0
    slow_syncs: RecentMax = field(factory=lambda: RecentMax(_SLOW_FOR_S))
    is_write_full: bool = False
    """True while a write to the WAL has failed on a full disk and is waiting to be retried."""
    start_index: int = field(default=Factory(lambda writer: writer.wal.start_index, takes_self=True))
    """The WAL on disk starts after this index, so a restart would find no entries up to it."""
    _is_prepare_full: bool = False
    _last: tuple[int, int] = (0, 0)
    """(term, index) of the last entry handed to the disk."""
    queue: deque[_Write] = field(factory=deque)
    _writing: _Write | None = None
    _started: float = 0.0
    _short_pass: int = -1
    """The number of the node loop's pass in which the most recent short write was started."""
    _may_prepare: bool = True
    """True if the WAL may have background work to do: preparing its next segment file, or recycling segment files that
    are no longer needed."""
    _is_preparing: bool = False
    _failure: BaseException | None = None
    _release_index: int = 0
    _retry: Callable[[], None] | None = None
    _retry_at: float = 0.0
    _prepare_at: float = 0.0

    def append(self, entries: Sequence[Entry], state: HardState, messages: Sequence[RaftMessage] = ()) -> None:
        """Queue entries and the Raft hard state for writing, with `messages` to send once both are durable."""
        if not self.queue:
            self.queue.append(_Write(state))
        write = self.queue[-1]
        write.state = state
        write.add(entries)
        write.messages.extend(messages)

    def hold(self, messages: Sequence[RaftMessage]) -> None:
        """Send `messages` once everything queued so far is durable, or immediately if nothing is pending."""
        # I7: a message may depend on a write from an earlier `Ready`. If it were sent before that write is durable, a
        # crash could undo something that others rely on: this member could vote twice, or an entry could count as
        # committed although only one disk has it.
        last = self.queue[-1] if self.queue else self._writing
        if last is None:
            self.send(messages)
        else:
            last.messages.extend(messages)

    def mark(self, mark: SnapshotMark, state: HardState, marked: Callable[[], None]) -> None:
        """Queue a marker which records that a snapshot replaces the log so far, and call `marked` when durable (S6)."""
        self.queue.append(_Write(state, mark=mark, marked=marked))
        self.wake()

    def release(self, index: int) -> None:
        """Drop segments that hold nothing above `index`. The store has synced everything up to it (S4)."""
        self._release_index = max(self._release_index, index)
        self._may_prepare = True

    def roll(self, index: int) -> None:
        """Begin a new segment, so that the entries up to `index` can be released. They must be durable."""
        if self.wal.end_segment(index) and not self.queue:
            self.append((), self.wal.hard_state)
            self.wake()

    @property
    def writing_for_s(self) -> float:
        """How long the WAL's thread has been running the current write, or 0.

        S48: this measures only the disk. Time that the completion spends waiting for a busy event loop is not included.
        """
        return self.worker.busy_for_s

    def syncing(self) -> tuple[float, int] | None:
        """Return the start time of the current write and the index just before its entries, or None if idle."""
        return None if self._writing is None else (self._started, self._last[1] - len(self._writing.entries))

    @property
    def is_starting(self) -> bool:
        """True if the current pass of the loop has just handed a short write to the WAL's thread.

        That thread needs the GIL in order to start the write.
        """
        return self._writing is not None and self._short_pass == self.loop.passes

    @property
    def is_disk_full(self) -> bool:
        """True while a write to the WAL, or the preparation of its next segment, is waiting for disk space."""
        return self.is_write_full or self._is_prepare_full

    @property
    def is_idle(self) -> bool:
        """True if everything that was queued is durable."""
        return self._writing is None and not self.queue

    def turn(self) -> bool:
        """Start the next write, if the disk is free."""
        if self._failure is not None:
            raise self._failure
        if self._retry is not None and self.clock() >= self._retry_at:
            retry, self._retry = self._retry, None
            retry()
        if self.queue and self._writing is None:
            self._plan(self.queue.popleft())
        if self._may_prepare and not self._is_preparing and self.clock() >= self._prepare_at:
            self._prepare()
        return False

    def _plan(self, write: _Write) -> None:
        job = self.wal.plan(write.entries, write.state, write.mark)
        if write.mark is not None:
            self._last = (write.mark.term, write.mark.index)
        if write.entries:
            self._last = (write.entries[-1][1], write.entries[-1][0])
        self._writing = write
        self._write(job, write, *self._last)

    def _write(self, job: WriteJob, write: _Write, term: int, index: int) -> None:
        started = self._started = self.clock()

        def done(error: BaseException | None) -> None:
            if isinstance(error, DiskFullError):
                # S16: no part of this write is acknowledged. It is retried, and continues where it stopped once there
                # is space again.
                self.is_write_full = True
                self._retry = lambda: self._write(job, write, term, index)
                self._retry_at = self.clock() + _RETRY_FULL_S
                self.log("wal.disk.full", error=error)
                return
            if error is not None:
                self._failure = error
                self.log("wal.sync.failed", error=error)
                self.wake()
                return
            self.is_write_full = False
            self._writing = None
            took_s = self.worker.took_s
            count = len(write.entries)
            if took_s >= NOTED_S:
                self.slow.synced(started, took_s, index - count)
            self._written(job, count, index, took_s)
            self.persisted(term, index, write.state)
            if write.messages:
                self.send(write.messages)
            if write.marked is not None:
                write.marked()
            self.wake_for_requests()

        if job.bytes <= _SHORT_BYTES and not job.segments:
            self._short_pass = self.loop.passes
        self.worker.submit(job.run, done)

    def _written(self, job: WriteJob, count: int, index: int, took_s: float) -> None:
        self.syncs += 1
        self.synced_s += took_s
        self.written_bytes += job.bytes
        self.written_entries += count
        self.observe_sync(took_s)
        if took_s > _SLOW_S:
            self.slow_syncs.add(took_s, self.clock())
            self.log("wal.sync.slow", ms=round(took_s * 1000, 1), bytes=job.bytes, entries=count)
        if job.segments:
            self._may_prepare = True
        for segment in job.segments:
            self.log("wal.segment.rolled", segment=segment, index=index)

    def _prepare(self) -> None:
        """Prepare the next segment, or recycle released ones, while writes go on."""
        # S16: recycle released segments before preparing a new one, because on a full disk they are the only space that
        # the log can get.
        job = self._release_job() or self.wal.prepare_job()
        self._may_prepare = self._is_preparing = job is not None
        if job is None:
            return

        def done(error: BaseException | None) -> None:
            self._is_preparing = False
            self._is_prepare_full = isinstance(error, DiskFullError)
            if self._is_prepare_full:
                self._prepare_at = self.clock() + _RETRY_FULL_S
                self.log("wal.disk.full", error=error)
            elif error is not None:
                self._failure = error
                self.log("wal.sync.failed", error=error)
            elif isinstance(job, ReleaseJob):
                self.start_index = self.wal.start_index
            self.wake()

        self.preparer.submit(job.run, done)

    def _release_job(self) -> ReleaseJob | None:
        if not self._release_index:
            return None
        index, self._release_index = self._release_index, 0
        job = self.wal.release(index)
        if job is not None:
            self.log("wal.segment.released", segments=len(job.segments), index=index)
        return job
