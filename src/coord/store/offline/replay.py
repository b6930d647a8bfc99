"""Point-in-time restore: brings a backup to a later moment, with the entries of an archive.

The backup becomes a store of its own, and a state machine applies the entries to it, as a node would. The result is a
snapshot file. Leases end only by entries, so the time that this takes changes nothing.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from attrs import define, frozen

from coord.codec import decode_trusted, encode
from coord.disk import Disk
from coord.errors import ApiError, DamageError, NodeError
from coord.limits import FLUSH_BYTES, IMPORT_PART_WRITES_MAX
from coord.mvcc.machine import Decoded, StateMachine, read_entry
from coord.protocol.entries import NOTHING, Frame, proposed_at_ms
from coord.protocol.ops import EntryKind
from coord.protocol.write_batches import check_body, writes_of
from coord.store.lmdb.engine import open_engine
from coord.store.snapshot.contents import ContentsCollector
from coord.store.snapshot.file import Read, scan_snapshot
from coord.store.store import FlushJob, Store, open_store
from coord.wal.archive.file import EntryChunk
from coord.wal.archive.reader import ArchiveReader

ReportProgress = Callable[[int], object]
"""Called with the time of what was applied last."""


@frozen
class RestorePoint:
    """When to stop: behind the last entry up to a time, or at a revision. Without both, at the end of the archive."""

    time_ms: int = 0
    revision: int = 0

    def __str__(self) -> str:
        return f"revision {self.revision}" if self.revision else time_text(self.time_ms)


@frozen
class ReplayResult:
    """The state that a replay has made. `time_ms` is that of its last change, or 0 if the backup had all."""

    file: Path
    revision: int
    time_ms: int
    damage: str
    """What is wrong with a file at the end of the archive, so that later entries may be missing."""
    is_within_import: bool = False
    """An import was written in part at the moment. The state lacks its rest."""


def time_text(time_ms: int) -> str:
    """Return a time for people. It is exact, because --at with a rounded one would stop before that entry."""
    unit = "milliseconds" if time_ms % 1000 else "seconds"
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(" ", unit).replace("+00:00", "Z")


def replay(
    disk: Disk,
    read: Read,
    name: str,
    archive: Path,
    moment: RestorePoint,
    work: Path,
    report: ReportProgress = lambda time_ms: None,
) -> ReplayResult:
    """Make a snapshot of a later moment in the new directory `work`, which the caller removes. This blocks.

    `read` returns the backup, and `name` is for errors. `report` is called now and then with the progress. Raises
    `NodeError` that says what is missing and what is possible, and errors as `scan_snapshot`.
    """
    engine = open_engine(disk, work / "store", reserve_bytes=0)
    try:
        stage = engine.stage()
        try:
            collector = ContentsCollector(name, stage)
            head = scan_snapshot(read, name, collector)
            meta = collector.result(head).meta
            stage.finish(head.index, head.term)
        finally:
            stage.close()
        engine.switch()
    finally:
        engine.close()
    store = open_store(disk, work / "store", reserve_bytes=0)
    try:
        machine = StateMachine(store)
        for _ in machine.load():
            pass
        run = _Replay(machine, store, ArchiveReader(archive, meta.cluster_id), name, moment, report)
        run.run()
        job = store.snapshot_job(work, is_backup=True)
        job.run()
    finally:
        store.close()
    shutil.rmtree(work / "store")
    return ReplayResult(job.path, machine.revision, run.time_ms, run.archive.damage, run.is_within_import)


@define
class _Replay:
    machine: StateMachine
    store: Store
    archive: ArchiveReader
    name: str
    moment: RestorePoint
    report: ReportProgress
    time_ms: int = 0
    """The time of the last entry that was applied and has one."""
    is_within_import: bool = False
    _archived_ms: int = 0
    """The archive has everything up to this time."""

    def run(self) -> None:
        """Apply entries up to the moment."""
        machine = self.machine
        moment = self.moment
        if moment.revision and moment.revision < machine.revision:
            raise NodeError(
                f"{self.name} has revision {machine.revision} already: for revision {moment.revision}, take an older "
                "backup"
            )
        if not self._is_at_revision() and not self._apply_all():
            self._check_end()
        if moment != RestorePoint():
            # The new cluster would write the rest of an import, which is from after the moment.
            self.is_within_import |= machine.imports.abandon()
        self._flush()

    def _is_at_revision(self) -> bool:
        return self.moment.revision == self.machine.revision

    def _apply_all(self) -> bool:
        """Apply what the archive has. Return True if it reaches the moment."""
        machine = self.machine
        moment = self.moment
        start = machine.applied_index
        for chunk in self.archive.after(start, machine.applied_term):
            for index, term, data in chunk.entries:
                entry = read_entry(index, data)
                time_ms = _time_of(entry, chunk, self._archived_ms)
                if moment.time_ms and time_ms > moment.time_ms:
                    if not self.time_ms:
                        self._check_backup(start)
                    return True
                self.time_ms = time_ms or self.time_ms
                before = machine.revision
                self._apply(index, term, data, entry)
                if before < moment.revision < machine.revision:
                    raise NodeError(
                        f"the cluster has skipped revision {moment.revision}, when it went on in place of another "
                        f"one: use --at {before}, or a later revision from {machine.revision} on"
                    )
                if self._is_at_revision():
                    return True
            self._check(chunk)
            self._archived_ms = chunk.time_ms
            self.report(chunk.time_ms)
        return 0 < moment.time_ms <= self._archived_ms

    def _apply(self, index: int, term: int, data: bytes, entry: Decoded) -> None:
        machine = self.machine
        # Each write of an entry has a revision of its own, and more than a byte. Those of an import are not in it.
        most = IMPORT_PART_WRITES_MAX + 2 if entry[0] == EntryKind.IMPORT_STEP else len(data)
        is_near = 0 < self.moment.revision < machine.revision + most
        for part in _parts(machine, *entry) if is_near else [entry]:
            applied, steps = machine.begin(index, term, part, is_awaited=False)
            for _ in steps:
                self._run(self.store.spill_job())
            machine.finish(index, term)
            if applied.compacted:
                for positions in machine.compaction_steps():
                    self.store.remove(positions)
                    self._flush_if_full()
            self._flush_if_full()
            if self._is_at_revision():
                if part[0] == EntryKind.IMPORT_STEP:
                    self.is_within_import = decode_trusted(part[2])[0] in machine.imports.committed
                return

    def _flush_if_full(self) -> None:
        if self.store.overlay_bytes >= FLUSH_BYTES:
            self._flush()

    def _flush(self) -> None:
        machine = self.machine
        store = self.store
        machine.flush_rows()
        store.seal(machine.applied_index, machine.applied_term)
        self._run(store.flush_job(machine.applied_index))

    def _run(self, job: FlushJob | None) -> None:
        if job is not None:
            job.run()
            self.store.flushed(job)

    def _check(self, chunk: EntryChunk) -> None:
        if chunk.revision and chunk.revision != self.machine.revision:
            raise DamageError(
                f"{self.name} and the archive in {self.archive.directory} do not fit: entry {chunk.last_index} made "
                f"revision {chunk.revision}, but now makes {self.machine.revision}. Take another backup"
            )

    def _check_backup(self, index: int) -> None:
        """Raise `NodeError` unless the backup is from before the moment, when all that follows is from after it."""
        last_ms = 0
        for chunk in self.archive.before(index):
            for number, _, data in chunk.entries:
                if number <= index:
                    last_ms = _time_of(read_entry(number, data), chunk, chunk.time_ms) or chunk.time_ms
        if not 0 < last_ms <= self.moment.time_ms:
            raise NodeError(f"{self.name} is from after {self.moment}: take an older backup")

    def _check_end(self) -> None:
        """Raise `NodeError` if the archive should go on."""
        archive = self.archive
        machine = self.machine
        moment = self.moment
        missing = machine.applied_index + 1
        later = archive.first_after(missing)
        damage = f" ({archive.damage})" if archive.damage else ""
        if archive.is_empty:
            raise NodeError(
                f"the archive in {archive.directory} has no files of the cluster that {self.name} is from{damage}: "
                "name the --archive-dir of its nodes. A restored cluster is another one, and needs a backup of its own"
            )
        until = f" of {time_text(self.time_ms)}" if self.time_ms else ""
        possible = f"Possible is --at {machine.revision}, the state{until}"
        if later:
            raise NodeError(
                f"the archive in {archive.directory} lacks the entries {missing} to {later - 1} of the log{damage}. "
                f"{possible}; or add the files of other members, or take a later backup"
            )
        if moment != RestorePoint():
            raise NodeError(
                f"the archive in {archive.directory} ends before {moment}{damage}. {possible}; or add later files"
            )


def _time_of(entry: Decoded, chunk: EntryChunk, unknown_ms: int) -> int:
    """Return when an entry was proposed, or 0 for one that changes no key.

    `unknown_ms` stands for the time that an older release did not write.
    """
    proposed_ms = proposed_at_ms(entry[0], entry[1])
    if proposed_ms is None:
        return 0
    # If the clock of the proposer was ahead, the time of the archive is closer.
    return min(proposed_ms or unknown_ms, chunk.time_ms)


def _parts(machine: StateMachine, kind: int, header: Any, body: Any) -> Iterator[Decoded]:
    """Split an entry into entries that change the revision by one at most, with the same effect together."""
    if kind == EntryKind.WRITES:
        for frame in body:
            for part in _parts_of(frame):
                yield kind, header, [part]
    elif kind == EntryKind.EXPIRY:
        term, seen_index, leases = decode_trusted(body)
        for lease in leases:
            yield kind, header, encode([term, seen_index, [lease]])
    elif kind == EntryKind.IMPORT_STEP and not machine.alarms:
        lease, number = decode_trusted(body)
        while (single := machine.imports.split_off(lease, number)) is not None:
            yield kind, header, encode([lease, single])
        yield kind, header, body
    else:
        yield kind, header, body


def _parts_of(frame: Frame) -> Sequence[Frame]:
    try:
        check_body(frame.decoded)
    except ApiError:
        return [frame]  # nothing of it is applied
    return [
        frame._replace(
            resolved={0: frame.resolved[position]} if position in frame.resolved else NOTHING, decoded=[write]
        )
        for position, write in enumerate(writes_of(frame.decoded))
    ]
