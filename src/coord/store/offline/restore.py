"""Makes the data directory of a new cluster from a snapshot file, offline.

Everything is built in a subdirectory, and moved up once it is on the disk. The identity file is moved last, and no node
starts without it. So a crash leaves either a complete directory, or leftovers that the next restore removes. Using a
subdirectory also works if the data directory is a mount point, or its parent is not writable.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from attrs import define, evolve, field, frozen

from coord.disk import Disk, creating_for_owner
from coord.errors import DataDirError
from coord.mvcc.auth.rows import outlasts_restore, with_token_key
from coord.mvcc.backend import Table
from coord.mvcc.cluster import members_in, membership_rows, requires_keys_in
from coord.mvcc.revisions.restore import JUMP, read_meta, restored_lease, restored_meta
from coord.protocol.cluster_ids import restored_id
from coord.protocol.entries import Member, Membership
from coord.protocol.features import OLDEST_PEER
from coord.protocol.peer.cluster_status import Replacement
from coord.raft.types import HardState
from coord.store.data_directory import (
    IDENTITY_NAME,
    LINEAGE_NAME,
    LOCK_NAME,
    LOG_NAME,
    RESTORED_PART,
    STORE_NAME,
    DataDirectory,
    JoinMode,
    names_in,
    open_data_directory,
)
from coord.store.engine import Stage
from coord.store.layout import CHECKSUM_BYTES, seal_value
from coord.store.lineage import Lineage
from coord.store.lmdb.engine import open_engine
from coord.store.offline.policy import BY_HAND, Policy
from coord.store.offline.unfinished_imports import UnfinishedImports
from coord.store.snapshot.contents import Contents, ContentsCollector
from coord.store.snapshot.file import Read, scan_snapshot
from coord.wal.batch import SnapshotMark
from coord.wal.recovery import recover

_LEFT_OUT = frozenset((Table.CLIENTS, Table.ALARMS, Table.MEMBERS))
"""The tables that a restore does not copy. Clients must register again with the new cluster (S17), and the alarms and
members belong to the old cluster."""


_LEFTOVERS: Final = frozenset((RESTORED_PART, LINEAGE_NAME, LOCK_NAME, LOG_NAME, STORE_NAME))
"""The files and folders that an interrupted restore can leave in the data directory."""


@frozen
class NewCluster:
    """The cluster that a restore creates.

    `own` is the member whose data directory is being made. The `others` normally join later, with empty directories.
    """

    token: str
    own: Member
    others: Sequence[Member] = ()
    policy: Policy = BY_HAND
    is_restored_by_each: bool = False
    """True if every member restores the backup separately. They must all end up with identical stores, so the random
    cluster id is left for the first leader to choose. With several members, so is the key that signs auth tokens."""

    def membership(self, incarnation: int) -> Membership:
        """Return the members of the restored cluster.

        If every member restores the backup separately, all start as voters. Otherwise only `own`, the member whose
        directory is being made, votes at first, and `incarnation` is that directory's random id. The others are
        learners until they have caught up (S1).
        """
        if self.is_restored_by_each:
            return Membership((self.own, *self.others))
        others = [evolve(member, is_learner=True, becomes_voter=True) for member in self.others]
        return Membership((evolve(self.own, incarnation=incarnation), *others))


@define
class NewClusterWriter:
    """Copies an old cluster's stored pairs into a staged store, and adapts them for a new cluster.

    Tables that need no special handling are copied unchanged. The new cluster's id is derived from `random`, or is left
    0 if that is None. `token_key` signs the new cluster's auth tokens. `now_s` is the current Unix time.
    """

    stage: Stage
    random: int | None
    token_key: bytes
    policy: Policy
    now_s: float
    version_min: int = 0
    """A lower cluster version in the old data is raised to this one."""
    _imports: UnfinishedImports = field(factory=UnfinishedImports, init=False)
    _old_revision: int = field(default=0, init=False)
    _first_index: int = field(default=0, init=False)
    _old_id: int = field(default=0, init=False)
    _version: int = field(default=0, init=False)
    _required_keys: bool = field(default=False, init=False)
    _old_urls: list[str] = field(factory=list)
    _old_keys: list[bytes] = field(factory=list)

    @classmethod
    def begin(cls, stage: Stage, random64: Callable[[], int], policy: Policy, now_s: float) -> NewClusterWriter:
        """Return a writer with a new cluster id and token key."""
        return cls(stage, random64(), b"".join(random64().to_bytes(8, "big") for _ in range(4)), policy, now_s)

    def put(self, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Adapt a batch of pairs of the database `name` for the new cluster, and write them to the staged store."""
        if name == Table.MEMBERS:
            rows = [(key, value[CHECKSUM_BYTES:]) for key, value in zip(keys, values, strict=True)]
            self._old_urls += (url for member in members_in(rows) for url in member.peer_urls)
            self._old_keys += (member.key for member in members_in(rows) if member.key and not member.is_learner)
            self._required_keys |= requires_keys_in(rows)
        if name in _LEFT_OUT:
            return
        if name == Table.META:
            meta = read_meta(values[0][CHECKSUM_BYTES:])
            self._version = max(meta.cluster_version, self.version_min)
            self._old_id = meta.cluster_id
            self._old_revision = meta.revision
            values = [restored_meta(one[CHECKSUM_BYTES:], self._new_id, self.revision, self._version) for one in values]
        elif name == Table.LEASES:
            values = [restored_lease(value[CHECKSUM_BYTES:]) for value in values]
        elif name == Table.AUTH:
            rows = [(key, value) for key, value in zip(keys, values, strict=True) if outlasts_restore(key)]
            keys = [key for key, _ in rows]
            values = [with_token_key(key, value[CHECKSUM_BYTES:], self.token_key) for key, value in rows]
        else:
            if name == Table.IMPORTS:
                kept = dict(self._imports.kept(zip(keys, values, strict=True)))
                keys = list(kept)
                values = list(kept.values())
            self.stage.put(name, keys, values)
            return
        self._put_rows(name, list(zip(keys, values, strict=True)))

    def finish(self, membership: Membership, index: int, term: int) -> int:
        """Write the members, and finish the staged store.

        Return the new cluster's first log index, which is the old cluster's `index` plus a large fixed jump.
        """
        requires_keys = self._required_keys if self.policy.requires_keys is None else self.policy.requires_keys
        membership = evolve(membership, requires_keys=requires_keys).at_version(self._version)
        self._put_rows(Table.MEMBERS, membership_rows(membership))
        self._first_index = index + JUMP
        self.stage.finish(self._first_index, term)
        return self._first_index

    def lineage(self, old: Lineage, committed_revision: int = 0) -> Lineage:
        """Return the new cluster's lineage, which records the clusters that it replaces (S49).

        `old` is the lineage of the cluster that the data comes from. If the data's last entries may not have been
        committed, `committed_revision` is the last revision that certainly was.
        """
        if not self._old_id:
            return Lineage(first_index=self._first_index)
        source = committed_revision or self._old_revision, self._old_revision
        made_ms = round(self.now_s * 1000)
        made = Replacement(self._old_id, self._new_id, made_ms, old_urls=tuple(self._old_urls), source=source)
        if self.policy.reads_clock:
            made = evolve(made, first_revision=self.revision)
        return old.continued(evolve(made, old_keys=tuple(self._old_keys)), self._first_index)

    @property
    def revision(self) -> int:
        """The first revision of the new cluster."""
        return self.policy.revision_after(self._old_revision, self.now_s)

    @property
    def notes(self) -> list[str]:
        """The notes and warnings about this restore or recovery that should be shown to the operator."""
        return [*self._imports.notes, *self.policy.revision_warnings(self._old_revision, self.now_s)]

    @property
    def version(self) -> int:
        """The cluster version of the new cluster."""
        return self._version

    @property
    def _new_id(self) -> int:
        return 0 if self.random is None else restored_id(self._old_id, self.random, self.policy.skipped)

    def _put_rows(self, name: str, rows: Sequence[tuple[bytes, bytes]]) -> None:
        self.stage.put(name, [key for key, _ in rows], [seal_value(key, value) for key, value in rows])


def restore(
    disk: Disk,
    read: Read,
    name: str,
    path: Path,
    cluster: NewCluster,
    random64: Callable[[], int],
    *,
    ignores_others: bool = False,
    wall_clock: Callable[[], float] = time.time,
) -> Contents:
    """Make the data directory `path` from a snapshot. This blocks.

    `random64` returns random numbers from 1 to 2⁶⁴−1. Raises `DataDirError` if `path` is not empty, and the errors of
    `scan_snapshot`. In both cases nothing has changed. With `ignores_others`, the directory may contain files that are
    not coord's.
    """
    path = path.resolve()
    check_free(disk, path, ignores_others=ignores_others)
    is_new = not disk.exists(path)
    if is_new:
        # The owner of the parent does not get the new directory, because that user may have no right to the data.
        disk.make_directory(path)
        disk.sync_directory(path.parent)
    part = path / RESTORED_PART
    _clear(disk, path)
    try:
        member = 0 if cluster.is_restored_by_each else cluster.own.id
        with creating_for_owner(path):
            directory = open_data_directory(disk, part, member=member, token=cluster.token, random64=random64)
            try:
                contents, writer = _fill(disk, read, name, directory, cluster, random64, wall_clock())
                directory.remember_lineage(writer.lineage(Lineage()))
                _move_up(disk, part, path)
            finally:
                directory.close()
    except BaseException:
        if not disk.exists(path / IDENTITY_NAME):
            _clear(disk, path)
            if is_new:
                path.rmdir()
        raise
    return contents


def check_free(disk: Disk, path: Path, *, ignores_others: bool = False) -> None:
    """Raise `DataDirError` if a restore cannot make the directory `path`."""
    if not disk.exists(path):
        return
    names = set(names_in(disk, path, ignores_others=ignores_others)) if path.is_dir() else {path.name}
    if names - {LOCK_NAME} and not (RESTORED_PART in names and names <= _LEFTOVERS):
        raise DataDirError(
            f"{path} is not empty, but a restore must create a new data directory: choose another --data-dir. To "
            "replace one member of a running cluster, use 'coord member remove' and 'coord member add' instead"
        )


def _clear(disk: Disk, path: Path) -> None:
    """Remove the leftovers of an interrupted restore. Raises `DataDirError` if it still runs."""
    for place in (path / RESTORED_PART, path):
        if disk.exists(place / LOCK_NAME):
            disk.lock(place / LOCK_NAME).release()
    # Remove `restore.part` last. Its presence marks the other files as leftovers, so that this cleanup can be repeated
    # after a crash.
    for name in sorted(_LEFTOVERS, key=RESTORED_PART.__eq__):
        if (path / name).is_dir():
            shutil.rmtree(path / name)
        elif disk.exists(path / name):
            disk.remove(path / name)


def _move_up(disk: Disk, part: Path, path: Path) -> None:
    for name in disk.list(part):
        if name != IDENTITY_NAME:
            disk.rename(part / name, path / name)
    disk.sync_directory(path)
    disk.rename(part / IDENTITY_NAME, path / IDENTITY_NAME)
    disk.sync_directory(path)
    part.rmdir()


def _fill(
    disk: Disk,
    read: Read,
    name: str,
    directory: DataDirectory,
    cluster: NewCluster,
    random64: Callable[[], int],
    now_s: float,
) -> tuple[Contents, NewClusterWriter]:
    engine = open_engine(disk, directory.store)
    try:
        stage = engine.stage()
        try:
            writer = NewClusterWriter.begin(stage, random64, cluster.policy, now_s)
            # An old backup must not bring back the weaker rules of its version, for locks or for certificates. Every
            # release that may be a member knows `OLDEST_PEER`, so a downgrade stays possible.
            writer.version_min = OLDEST_PEER
            if cluster.is_restored_by_each:
                writer = evolve(writer, random=None, token_key=b"" if cluster.others else writer.token_key)
            collector = ContentsCollector(name, writer)
            head = scan_snapshot(read, name, collector)
            contents = evolve(collector.result(head), notes=writer.notes, restored_revision=writer.revision)
            index = writer.finish(cluster.membership(directory.identity.incarnation), head.index, head.term)
        finally:
            stage.close()
        engine.switch()
    finally:
        engine.close()
    # S6: start the log with a snapshot record, as if the member had received the snapshot from a leader.
    wal, _ = recover(disk, directory.wal, cluster.own.id, salt=lambda: random64() & 0xFFFFFFFF)
    try:
        wal.plan((), HardState(head.term, 0, index), SnapshotMark(index, head.term, b"")).run()
    finally:
        wal.close()
    directory.adopt(cluster.own.id)
    directory.decide(JoinMode.BOOTSTRAPPED)
    directory.need(writer.version)
    return contents, writer
