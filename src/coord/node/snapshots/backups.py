"""Serves `snapshot save`: the whole state at one moment, as a snapshot file that a client fetches in fragments.

The client requests each fragment, so a slow client blocks nobody. Fragments are produced on demand. Only a backup in
etcd's format is written to a file first, because its first pages depend on its last. That file is unlinked once it is
written, so it disappears when the client stops fetching or the process ends.

A backup belongs to the connection that last requested a fragment. When that connection closes, the backup's slot is
immediately available to other clients. The backup itself is kept briefly, in case its client reconnects.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from attrs import Factory, define, field

from coord.codec import encode
from coord.disk import Disk, File
from coord.errors import FailedPrecondition, InvalidArgument, NodeError, ResourceExhausted
from coord.limits import BACKUP_DISCONNECTED_S, BACKUP_FRAGMENT_BYTES, BACKUP_IDLE_S, BACKUPS_MAX
from coord.node.core.context import Part
from coord.node.core.ports import Sink, Worker
from coord.node.core.replies import reply_error, reply_value
from coord.node.storage.worker import ignore
from coord.store.engine import View
from coord.store.large_files import free_gradually
from coord.store.snapshot.backup_stream import BackupStream
from coord.store.snapshot.file import Pause
from coord.store.snapshot.jobs import Translate, clean_snapshots

WAIT_S: Final = 1.0
"""A client that has waited this long for a fragment gets an empty one, and asks again. The worker thread may be busy
for minutes, and the request must not time out."""

WaitingRequest = tuple[Sink, int]
"""A connection and the id of its request."""


@define(eq=False)
class _Backup:
    """A backup that a client is fetching.

    The data comes from `stream`, or from `file` if the backup is in etcd's format. Both are None until it is ready.
    """

    id: int
    begun_at: float
    is_for_etcd: bool
    sink: Sink | None
    requested_at: float = field(default=Factory(lambda self: self.begun_at, takes_self=True))
    disconnected_at: float | None = None
    """The time at which the client's connection closed, or None while the client is connected."""
    is_flushed: bool = False
    """True once everything that was applied when the backup was requested has been flushed to the store."""
    stream: BackupStream | None = None
    is_advancing: bool = False
    """True while the worker thread is producing the stream's next fragment. The event loop must not touch the stream
    then."""
    waiting: WaitingRequest | None = None
    file: File | None = None
    size_bytes: int = 0
    failure: str = ""


class BackupReport(NamedTuple):
    """A client's report that it has saved a backup. The node cannot know that by itself."""

    received_at_s: int
    """The Unix time at which the node received the client's report that it has saved a backup."""
    interval_s: int
    """How soon the client will save the next backup, or 0 if this one was the last."""


@define(eq=False, repr=False)
class Backups(Part):
    """Manages the backups that clients are fetching from this node.

    The `copier` worker reads the store, which takes a long time, and the `reader` worker reads from finished files.
    """

    disk: Disk
    directory: Path
    copier: Worker
    reader: Worker
    new_id: Callable[[], int]
    revision: Callable[[], int]
    flush: Callable[[Callable[[], None]], None]
    """Calls back when everything that is applied by now is in the store."""
    on_end: Callable[[int, str], None]
    """Called when a backup ends, with its id and the reason why it failed. The reason is empty if the client fetched
    all of it."""
    write_for_etcd: Translate | None = None
    last_report: BackupReport | None = None
    _backups: dict[int, _Backup] = field(factory=dict)

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.forget)
        self.schedule.second.add(self.check)

    def begin(self, sink: Sink | None = None, *, is_for_etcd: bool = False) -> bytes:
        """Begin a backup of everything that is applied here by now. Return the encoded result, with its id.

        With `is_for_etcd`, it is a file that etcd can restore.
        """
        disconnected = [backup for backup in self._backups.values() if backup.disconnected_at is not None]
        if disconnected and len(self._backups) >= BACKUPS_MAX:
            self._drop(disconnected[0])
        if len(self._backups) >= BACKUPS_MAX:
            raise ResourceExhausted(
                f"coord: this node is already sending {BACKUPS_MAX} backups: use another node, or try again later"
            )
        backup = _Backup(self.new_id(), self.clock(), is_for_etcd, sink)
        self._backups[backup.id] = backup
        self.flush(partial(self._flushed, backup))
        return encode([backup.id, 0, b""])

    def fetch(self, sink: Sink, request_id: int, backup_id: int, offset: int) -> None:
        """Answer with the backup's fragment at `offset`, or with an empty fragment if that is not ready yet.

        A request at the end of the backup also gets an empty fragment, and discards the backup. So does an offset
        beyond the announced size, which means that the client no longer wants it.
        """
        backup = self._backups.get(backup_id)
        if backup is None:
            raise FailedPrecondition(
                "coord: this node does not have the requested backup, or has discarded it: start a new backup"
            )
        if offset < 0:
            raise InvalidArgument(f"coord: snapshot: offset {offset} is negative")
        backup.sink = sink
        backup.disconnected_at = None
        backup.requested_at = self.clock()
        if not backup.is_flushed and self.clock() - backup.begun_at > BACKUP_IDLE_S:
            backup.failure = "this node cannot write to its store: see 'coord alarm list', or use another node"
        if backup.failure:
            self._drop(backup)
            raise FailedPrecondition(f"coord: cannot create the backup: {backup.failure}")
        requester = sink, request_id
        if offset and offset >= backup.size_bytes:
            is_made = backup.file is not None or (backup.stream is not None and backup.stream.head is not None)
            self._drop(backup, is_whole=is_made and offset == backup.size_bytes)
            self._answer(requester, backup)
        elif backup.stream is not None:
            self._fetch_from_stream(requester, backup, backup.stream, offset)
        elif backup.file is not None:
            self._fetch_from_file(requester, backup, backup.file, offset)
        elif backup.is_for_etcd:
            self._answer_waiting(backup)
            backup.waiting = requester
        else:
            self._answer(requester, backup)

    def forget(self, sink: Sink) -> None:
        """Mark the backups of a closed connection as disconnected, so that they are discarded unless it returns."""
        for backup in self._backups.values():
            if backup.sink is sink:
                backup.sink = None
                backup.disconnected_at = self.clock()

    def check(self) -> None:
        """Send long-waiting clients an empty fragment, and discard abandoned backups. Call this every second."""
        now = self.clock()
        for backup in list(self._backups.values()):
            is_disconnected = (
                backup.disconnected_at is not None and now - backup.disconnected_at >= BACKUP_DISCONNECTED_S
            )
            if is_disconnected or now - backup.requested_at > BACKUP_IDLE_S:
                self._drop(backup)
            elif now - backup.requested_at >= WAIT_S:
                self._answer_waiting(backup)

    def _flushed(self, backup: _Backup) -> None:
        if backup.id not in self._backups:
            return  # the backup was abandoned while the store was being flushed
        backup.is_flushed = True
        self.log("snapshot.file.started")
        if backup.is_for_etcd:
            self._write_file(backup)
        else:
            backup.stream = self.store.backup_stream()
            self._advance(backup, backup.stream)

    def _answer(self, requester: WaitingRequest, backup: _Backup, fragment: bytes = b"") -> None:
        sink, request_id = requester
        self.outbox.reply(sink, reply_value(request_id, self.revision(), [backup.id, backup.size_bytes, fragment]))
        self.wake()

    def _answer_waiting(self, backup: _Backup, fragment: bytes = b"") -> None:
        requester, backup.waiting = backup.waiting, None
        if requester is not None:
            self._answer(requester, backup, fragment)

    def _drop(self, backup: _Backup, *, is_whole: bool = False) -> None:
        del self._backups[backup.id]
        self.on_end(backup.id, "" if is_whole else backup.failure or "the client did not download the whole backup")
        self._answer_waiting(backup)
        if backup.stream is not None:
            self.copier.submit(backup.stream.close, ignore)
        if backup.file is not None:
            free = partial(self._free, backup.file)
            # Free the file only after the fragment reads that are already queued on the reader thread have finished.
            self.reader.submit(lambda: None, lambda _: free())

    def _has_failed(self, backup: _Backup, error: BaseException | None) -> bool:
        if error is None:
            return False
        if not isinstance(error, NodeError):
            raise error
        # The error fails only this backup, not the node. If the store is damaged, the node's ordinary reads will detect
        # that too.
        self.log("snapshot.file.failed", error=error)
        backup.failure = str(error)
        return True

    def _log_end(self, backup: _Backup, index: int, term: int) -> None:
        took_ms = round((self.clock() - backup.begun_at) * 1000, 1)
        self.log("snapshot.file.finished", index=index, log_term=term, bytes=backup.size_bytes, ms=took_ms)

    # Backups in coord's format, which are streamed from the store.

    def _fetch_from_stream(self, requester: WaitingRequest, backup: _Backup, stream: BackupStream, offset: int) -> None:
        if backup.is_advancing:
            # Answer with an empty fragment, so that the client asks again. The offset can be checked against the stream
            # only once the worker has finished with it.
            self._answer(requester, backup)
        elif stream.offset <= offset < stream.end:
            # A client asks for the last fragment again if its answer was lost.
            self._answer(requester, backup, stream.fragment[offset - stream.offset :])
        elif offset == stream.end:
            backup.waiting = requester
            self._advance(backup, stream)
        else:
            raise InvalidArgument(
                f"coord: snapshot: the next fragment is at offset {stream.end}: fragments must be requested in order"
            )

    def _advance(self, backup: _Backup, stream: BackupStream) -> None:
        def done(error: BaseException | None) -> None:
            backup.is_advancing = False
            if self._has_failed(backup, error):
                self._answer_waiting(backup)
                return
            backup.size_bytes = stream.size_bytes
            self._answer_waiting(backup, stream.fragment)
            if stream.head is not None:
                self._log_end(backup, stream.head.index, stream.head.term)

        backup.is_advancing = True
        self.copier.submit(stream.advance, done)

    # Backups in etcd's format, which are written to a file first.

    def _fetch_from_file(self, requester: WaitingRequest, backup: _Backup, file: File, offset: int) -> None:
        fragments: list[bytes] = []

        def done(error: BaseException | None) -> None:
            if error is None:
                self._answer(requester, backup, fragments[0])
                return
            sink, request_id = requester
            refusal = FailedPrecondition(f"coord: cannot create the backup: {error}")
            self.outbox.reply(sink, reply_error(request_id, self.revision(), refusal))
            self.wake()

        self.reader.submit(lambda: fragments.append(file.read(offset, BACKUP_FRAGMENT_BYTES)), done)

    def _write_file(self, backup: _Backup) -> None:
        job = self.store.export_job(self.directory, partial(self._translate, backup))
        files: list[tuple[File, int]] = []

        def run() -> None:
            clean_snapshots(self.disk, self.directory, keep=0)
            job.run()
            file = self.disk.open(job.path)
            files.append((file, file.size()))
            self.disk.remove(job.path)

        def done(error: BaseException | None) -> None:
            if not self._has_failed(backup, error):
                backup.file, backup.size_bytes = files[0]
                self._log_end(backup, job.index, job.term)
                if backup.id not in self._backups:
                    self._free(backup.file)
            self._answer_waiting(backup)

        self.copier.submit(run, done)

    def _translate(self, backup: _Backup, view: View, file: File, pause: Pause) -> None:
        """Write the backup in etcd's format. This runs on the worker thread.

        It aborts if the client has gone, because other jobs may be waiting for the worker.
        """

        def pause_or_abort() -> None:
            if backup.id not in self._backups:
                raise NodeError("the backup was abandoned, because no client is waiting for it any more")
            pause()

        if self.write_for_etcd is None:
            raise NodeError("this node cannot write backups in etcd's format")
        self.write_for_etcd(view, file, pause_or_abort)

    def _free(self, file: File) -> None:
        self.copier.submit(partial(free_gradually, file), ignore)
