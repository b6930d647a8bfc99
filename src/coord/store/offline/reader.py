"""Reads the data directory of a member that is not running, without changing anything.

The log can hold entries that the store does not have yet, and these are applied in memory. The last of them may never
have been committed. Once a majority is lost, nobody can know that any more, so all entries are applied.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import lmdb
from attrs import define, frozen

from coord.disk import Disk
from coord.errors import DamageError, DataDirError
from coord.limits import MIB
from coord.mvcc.backend import Table
from coord.mvcc.machine import StateMachine
from coord.protocol.entries import Member, decode_entry, read_writes
from coord.protocol.ops import EntryKind
from coord.raft.types import Entry
from coord.remedies import Remedy, split_advice
from coord.store.data_directory import LOCK_NAME, LOG_NAME, STORE_NAME, Identity, read_data_directory
from coord.store.engine import Pair
from coord.store.layout import DATABASES, OWN, RECORDS, corrupt_store, seal_value, stored_records
from coord.store.lmdb.engine import DATA_FILE, STAGED_FILE, LmdbEngine, switch_files
from coord.store.lmdb.env import map_bytes_allowed, translated
from coord.store.member_folder import data_path
from coord.store.peer_history import PeerHistory
from coord.store.port import REVISION_MAX
from coord.store.reserve import Reserve
from coord.store.store import Store
from coord.wal.recovery import Recovery, read_log

_WITHOUT_QUORUM: Final[dict[Remedy | None, str]] = {
    Remedy.REPLACE_DAMAGED_DATA: "use the data directory of a different member, or restore a backup",
    Remedy.REPLACE_DAMAGED_LOG: "Use the data directory of a different member, or restore a backup",
}
"""Advice that suits a recovery, in place of the remedies that work only while the other members have a quorum."""


@define
class ReadOnlyEngine(LmdbEngine):
    """A read-only store in the file `name`.

    It may lack databases that were introduced after the release that last ran on it.
    """

    name: str = DATA_FILE

    def open(self) -> None:
        """Open the store's file read-only. Raises `DamageError` if the file is missing."""
        path = self.directory / self.name
        if not self.disk.exists(path) or not path.stat().st_size:
            raise corrupt_store(f"{path} is missing or empty")
        size = path.stat().st_size + MIB
        with translated("open"):
            self._env = lmdb.open(str(path), size, subdir=False, readonly=True, lock=False, max_dbs=len(DATABASES))
            try:
                self._check_size(path)
                self._check_databases()
                for name in DATABASES:
                    try:
                        self._databases[name] = self._env.open_db(name.encode(), create=False)
                    except lmdb.NotFoundError:
                        continue
                if not {OWN, RECORDS} <= self._databases.keys():
                    raise DataDirError(f"{self.directory} contains no data yet")
                self._records = self._databases[RECORDS]
                self._check_format()
            except BaseException:
                self._env.close()
                raise

    def rows(self, table: Table) -> dict[bytes, bytes]:
        """Return the rows of a table, or none if the store is too old to have that table."""
        return LmdbEngine.rows(self, table) if table.value in self._databases else {}

    def finish_install(self) -> None:
        """Complete the switch to an installed snapshot if a crash interrupted it, as a starting node would (S6)."""
        if self.name == STAGED_FILE:
            self.install()

    def install(self) -> None:
        """Rename the staged store over the data file. This engine can still read the file that it has open."""
        switch_files(self.disk, self.directory)
        self.name = DATA_FILE


@frozen(eq=False)
class OfflineMember:
    """The contents of a stopped member's data directory. It is a `View` of the store with the whole log applied."""

    path: Path
    identity: Identity
    history: PeerHistory
    log: Recovery
    engine: ReadOnlyEngine
    store: Store
    machine: StateMachine
    committed_revision: int
    """The revision after the last entry that is known to be committed."""

    @property
    def applied(self) -> tuple[int, int]:
        """The index and term of the last entry, in the log or in the store, whichever is further ahead."""
        entries = self.log.entries
        return entries[-1][:2] if entries and not self.is_ahead_of_log else self.engine.applied()

    @property
    def is_ahead_of_log(self) -> bool:
        """True if the store is ahead of the log, as in a copy of a running member's directory.

        A node refuses to start on such a directory (S3).
        """
        return self.engine.applied()[0] > self.log.last_index

    @property
    def place(self) -> tuple[int, int]:
        """The `(term, index)` of the last entry. The member with the higher value has the more up-to-date data."""
        index, term = self.applied
        return term, index

    @property
    def member(self) -> Member | None:
        """The member whose directory this is, or None if the cluster has removed it."""
        return self.machine.members.get(self.identity.member)

    @property
    def uncertain(self) -> int:
        """The number of entries at the end of the log that are not known to be committed."""
        return self.applied[0] - max(self.log.hard_state.commit, self.engine.applied()[0])

    @property
    def is_alone(self) -> bool:
        """True if this member is the only voter, and its log is not behind its store.

        It then has a quorum by itself.
        """
        machine = self.machine
        voters = {member.id for member in machine.members.values() if not member.is_learner} - machine.removed
        return voters | machine.outgoing == {self.identity.member} and not self.is_ahead_of_log

    @property
    def is_just_made(self) -> bool:
        """True if a recovery or a restore made this directory, and no node has become leader on it since."""
        return self.is_alone and self.log.marker == self.applied

    @property
    def last_write_ms(self) -> int:
        """The Unix time of the last write in the log, or 0 if it is not known."""
        return next(filter(None, map(_time_ms, reversed(self.log.entries))), 0)

    @property
    def keys(self) -> int:
        """How many keys exist."""
        return self.machine.index.keys.count(b"", None)

    def pairs(self, name: str) -> Iterator[Pair]:
        """Yield the stored pairs of the database `name` in key order, with the log's entries applied."""
        if name != RECORDS:
            for key, row in self.store.rows(Table(name)):
                yield key, seal_value(key, row)
            return
        for revision, sub, record in self.store.scan(0, REVISION_MAX):
            keys, values = stored_records([(revision << 32 | sub, record)])
            yield keys[0], values[0]


@contextmanager
def open_member(disk: Disk, path: Path) -> Iterator[OfflineMember]:
    """Lock and read a data directory. This blocks.

    Raises `DataDirError` if a node uses the directory, if it holds no cluster, or if it needs another release. Raises
    `DamageError` if it is damaged.
    """
    if os.path.isfile(path):  # noqa: PTH113 (`Path.is_file` raises if the directory belongs to another user)
        raise DataDirError(f"{path} is a file, but the whole data directory is needed")
    try:
        with _opened(disk, data_path(path)) as survivor:
            yield survivor
    except DamageError as error:
        problem, remedy = split_advice(str(error))
        text = problem + _WITHOUT_QUORUM[remedy] if remedy in _WITHOUT_QUORUM else str(error)
        raise DamageError(text if str(path) in text else f"{path}: {text}") from error


@contextmanager
def _opened(disk: Disk, path: Path) -> Iterator[OfflineMember]:
    lock = disk.lock(path / LOCK_NAME, "coord recover") if disk.exists(path / LOCK_NAME) else None
    try:
        identity, history = read_data_directory(disk, path)
        log = read_log(disk, path / LOG_NAME, identity.member)
        engine = _open_engine(disk, path / STORE_NAME, log.marker)
        try:
            store = Store(engine, disk, engine.directory, Reserve(disk, engine.directory, 0))
            machine = StateMachine(store)
            for _ in machine.load():
                pass
            if not 0 < log.last_index < store.applied_index:
                log.check_store(store.applied_index)
            committed_revision = machine.revision
            for entry in log.entries[store.applied_index - log.start_index :]:
                machine.apply(*entry, is_awaited=False)
                if entry[0] <= log.hard_state.commit:
                    committed_revision = machine.revision
            machine.flush_rows()
            if not machine.cluster_id and not machine.members:
                raise DataDirError(f"{path} contains no data yet: its member never joined a cluster")
            yield OfflineMember(path, identity, history, log, engine, store, machine, committed_revision)
        finally:
            engine.close()
    finally:
        if lock is not None:
            lock.release()


def _open_engine(disk: Disk, directory: Path, marker: tuple[int, int] | None) -> ReadOnlyEngine:
    engine = ReadOnlyEngine(directory, disk, map_bytes_allowed(), 0)
    engine.open()
    if marker is None or marker[0] <= engine.applied()[0]:
        return engine
    engine.close()
    staged = ReadOnlyEngine(directory, disk, map_bytes_allowed(), 0, name=STAGED_FILE)
    staged.open()
    if staged.applied() != marker:
        staged.close()
        raise corrupt_store(
            f"the log says that a snapshot at index {marker[0]} was installed, but {directory} does not contain it"
        )
    return staged


def _time_ms(entry: Entry) -> int:
    kind, header, body = decode_entry(entry[2])
    return read_writes(header, body)[0].time_ms if kind == EntryKind.WRITES else 0
