"""Point-in-time restore: rolls a backup forward by applying log entries from an archive.

The backup is loaded into a temporary store, and a state machine applies the entries to it, as a node would. The result
is a snapshot file. Leases expire only through log entries, so it does not matter how long the replay takes.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from attrs import define, frozen

from coord import __version__
from coord.codec import decode_trusted, encode
from coord.disk import Disk
from coord.errors import ApiError, DamageError, NodeError
from coord.limits import FLUSH_BYTES, IMPORT_PART_WRITES_MAX
from coord.mvcc.machine import Decoded, StateMachine, read_entry
from coord.protocol.entries import NOTHING, Frame, proposed_at_ms
from coord.protocol.features import NEWEST
from coord.protocol.ops import NOOP_VERSION, EntryKind
from coord.protocol.write_batches import check_body, writes_of
from coord.store.lmdb.engine import open_engine
from coord.store.snapshot.contents import ContentsCollector
from coord.store.snapshot.file import Read, scan_snapshot
from coord.store.store import FlushJob, Store, open_store
from coord.wal.archive.file import EntryChunk
from coord.wal.archive.reader import ArchiveReader

type ReportProgress = Callable[[int], object]
"""A progress callback, which gets the Unix time in milliseconds up to which the archive has been applied."""


@frozen
class RestorePoint:
    """Where a replay stops: after the last entry up to `time_ms`, or at `revision`, or else at the archive's end."""

    time_ms: int = 0
    revision: int = 0

    def __str__(self) -> str:
        return f"revision {self.revision}" if self.revision else time_text(self.time_ms)


@frozen
class ReplayResult:
    """The outcome of a replay: the snapshot file that it wrote, and the revision in that file.

    `time_ms` is the time of the last change that was replayed, or 0 if the backup needed none.
    """

    file: Path
    revision: int
    time_ms: int
    damage: str
    """A description of the damage to a file at the end of the archive, or empty. Later entries may then be missing."""
    is_within_import: bool = False
    """True if the restore point lies in the middle of an import. The restored state lacks the rest of that import."""


def time_text(time_ms: int) -> str:
    """Format a time for people to read.

    Milliseconds are kept, because passing a rounded time to `--at` would stop before the entry with this time.
    """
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
    """Roll a backup forward to `moment`, and write the result as a snapshot file. This blocks.

    The file is in the new directory `work`, which the caller removes. `read` returns the backup's bytes, and `name`
    names the backup in errors. `report` is called now and then with the progress. If `moment` cannot be reached, this
    raises a `NodeError` that says what is missing, and which point can be restored instead. It also raises the errors
    of `scan_snapshot`.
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
    """The time of the last applied entry, among the entries that carry a time."""
    is_within_import: bool = False
    _archived_ms: int = 0
    """The time of the last archive chunk that was applied. The archive is known to be complete up to this time."""

    def run(self) -> None:
        """Apply the archived entries up to the restore point, and flush the store."""
        machine = self.machine
        moment = self.moment
        if moment.revision and moment.revision < machine.revision:
            raise NodeError(
                f"{self.name} is already at revision {machine.revision}: to restore revision {moment.revision}, use "
                "an older backup"
            )
        if not self._is_at_revision() and not self._apply_all():
            self._check_end()
        if moment != RestorePoint():
            # Abandon any import that is in progress. Otherwise the restored cluster would finish it, and so write data
            # from after the restore point.
            self.is_within_import |= machine.imports.abandon()
        self._flush()

    def _is_at_revision(self) -> bool:
        return self.moment.revision == self.machine.revision

    def _apply_all(self) -> bool:
        """Apply archived entries up to the restore point. Return True if it was reached before the archive ended."""
        machine = self.machine
        moment = self.moment
        start = machine.applied_index
        for chunk in self.archive.after(start, machine.applied_term):
            for index, term, data in chunk.entries:
                entry = read_entry(index, data)
                time_ms = _time_of(entry, chunk, self._archived_ms)
                if (version := _version_of(entry)) > NEWEST:
                    self._check_ends_before(version, chunk)
                if version > NEWEST or (moment.time_ms and time_ms > moment.time_ms):
                    if not self.time_ms:
                        self._check_backup(start)
                    return True
                self.time_ms = time_ms or self.time_ms
                before = machine.revision
                self._apply(index, term, data, entry)
                if before < moment.revision < machine.revision:
                    raise NodeError(
                        f"revision {moment.revision} does not exist, because the cluster skipped it when it took over "
                        f"from another cluster: use --at {before}, or revision {machine.revision} or later"
                    )
                if self._is_at_revision():
                    return True
            self._check(chunk)
            self._archived_ms = chunk.time_ms
            self.report(chunk.time_ms)
        return 0 < moment.time_ms <= self._archived_ms

    def _apply(self, index: int, term: int, data: bytes, entry: Decoded) -> None:
        machine = self.machine
        # Bound how many revisions this log entry can add, to see whether it may overshoot the target revision and must
        # be split. Each write adds at most one revision and takes more than a byte, so the entry's length is a bound.
        # An entry that applies one part of a bulk import does not contain its writes, so the limit on writes per part
        # is used for it.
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
                kind, _, body = part
                if kind == EntryKind.IMPORT_STEP:
                    self.is_within_import = decode_trusted(body)[0] in machine.imports.committed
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
                f"{self.name} and the archive in {self.archive.directory} do not match: log entry {chunk.last_index} "
                f"originally led to revision {chunk.revision}, but replaying it leads to {self.machine.revision}. Use "
                "a different backup"
            )

    def _check_ends_before(self, version: int, chunk: EntryChunk) -> None:
        """Raise `NodeError` unless the restore point lies before the next entry, which sets an unknown `version`.

        This release could apply the entries of that version differently than the cluster did. The entry itself has no
        time, so the requested time must precede both the archiving of its `chunk` and the next change.
        """
        if not 0 < self.moment.time_ms <= chunk.time_ms or self._may_have_more_changes():
            raise NodeError(
                f"the archive in {self.archive.directory} continues with cluster version {version} from log entry "
                f"{self.machine.applied_index + 1} on, but coord {__version__} supports only versions up to {NEWEST}. "
                f"{self._reachable()}; to get further, restore with the newer release that the cluster ran then"
            )

    def _may_have_more_changes(self) -> bool:
        """Return True unless the unapplied entries, which may have newer formats, all follow the requested time."""
        archived_ms = self._archived_ms
        for chunk in self.archive.after(self.machine.applied_index, self.machine.applied_term):
            for index, _, data in chunk.entries:
                try:
                    entry = read_entry(index, data)
                    EntryKind(entry[0])  # An unknown kind may be a change whose time this release cannot find.
                    time_ms = _time_of(entry, chunk, archived_ms)
                except NodeError, ValueError, TypeError, LookupError:
                    return self.moment.time_ms > archived_ms
                if time_ms:
                    return time_ms <= self.moment.time_ms
            archived_ms = chunk.time_ms
        return False

    def _reachable(self) -> str:
        until = f" (the state at {time_text(self.time_ms)})" if self.time_ms else ""
        return f"You can restore up to --at {self.machine.revision}{until}"

    def _check_backup(self, index: int) -> None:
        """Raise `NodeError` unless the backup, which ends at the entry `index`, is from before the requested time.

        This is called when the first change after the backup is already later than that time, so that the backup itself
        might be too.
        """
        last = None
        last_ms = 0
        for chunk in self.archive.before(index):
            for number, _, data in chunk.entries:
                if number <= index:
                    last = number, data, chunk
        # Decode only the last entry. If the cluster version was lowered, earlier entries may have newer formats.
        if last is not None:
            number, data, chunk = last
            last_ms = _time_of(read_entry(number, data), chunk, chunk.time_ms) or chunk.time_ms
        if not 0 < last_ms <= self.moment.time_ms:
            raise NodeError(f"{self.name} was taken after {self.moment}: use an older backup")

    def _check_end(self) -> None:
        """Raise `NodeError` if the archive is empty, has a gap, or ends before the restore point."""
        archive = self.archive
        machine = self.machine
        moment = self.moment
        missing = machine.applied_index + 1
        later = archive.first_after(missing)
        damage = f" ({archive.damage})" if archive.damage else ""
        if archive.is_empty:
            raise NodeError(
                f"the archive in {archive.directory} has no files from the cluster that {self.name} was taken "
                f"from{damage}: specify the --archive-dir of that cluster's nodes. A restored cluster counts as a new "
                "cluster, and needs a backup of its own"
            )
        possible = self._reachable()
        if later:
            raise NodeError(
                f"the archive in {archive.directory} is missing log entries {missing} to {later - 1}{damage}. "
                f"{possible}; to get further, add the archive files of other members, or use a later backup"
            )
        if moment != RestorePoint():
            raise NodeError(
                f"the archive in {archive.directory} ends before {moment}{damage}. {possible}; to get further, add "
                "later archive files"
            )


def _version_of(entry: Decoded) -> int:
    """Return the cluster version that an entry sets, or 0 if it sets none."""
    kind, header, _ = entry
    return int(header[1]) if kind == EntryKind.NOOP and type(header) is list and header[0] == NOOP_VERSION else 0


def _time_of(entry: Decoded, chunk: EntryChunk, unknown_ms: int) -> int:
    """Return the time at which an entry was proposed, or 0 for a kind of entry that carries no time.

    `unknown_ms` is used for entries from older releases, which did not record a time.
    """
    kind, header, _ = entry
    proposed_ms = proposed_at_ms(kind, header)
    if proposed_ms is None:
        return 0
    # An entry cannot have been proposed after it was archived. If the proposer's clock was ahead, the time of the
    # archive's chunk is more accurate.
    return min(proposed_ms or unknown_ms, chunk.time_ms)


def _parts(machine: StateMachine, kind: int, header: Any, body: Any) -> Iterator[Decoded]:
    """Split a log entry into smaller entries that each add at most one revision, and together have the same effect."""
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
        # Do not split an invalid batch of writes. It is rejected as a whole, so none of its writes is applied.
        return [frame]
    return [
        frame._replace(
            resolved={0: frame.resolved[position]} if position in frame.resolved else NOTHING, decoded=[write]
        )
        for position, write in enumerate(writes_of(frame.decoded))
    ]
