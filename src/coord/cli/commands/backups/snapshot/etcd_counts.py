"""Checks that a restore has kept everything that a snapshot of etcd has."""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path

from coord.disk import RealDisk, creating_for_owner
from coord.errors import DamageError
from coord.etcd.files.from_etcd import Counts, EtcdSnapshot
from coord.mvcc.auth.rows import StoredAuth
from coord.mvcc.backend import Table
from coord.store.data_directory import LOCK_NAME
from coord.store.lmdb.engine import open_engine
from coord.store.snapshot.file import Read


def compare(read: Read, path: Path) -> list[str]:
    """Check that a restored data directory has as many changes, leases, users and roles as its etcd snapshot.

    Returns notes for the operator, or raises `DamageError`. Nothing is checked if the snapshot is coord's own.
    """
    if not isinstance(read, EtcdSnapshot):
        return []
    disk = RealDisk()
    with creating_for_owner(path), ExitStack() as cleanup:
        # The restored directory is already complete, so a supervisor may start a node on it at any time. Hold the
        # directory's lock, so that the node waits until this comparison is done.
        cleanup.callback(disk.lock(path / LOCK_NAME, "coord snapshot restore").release)
        engine = cleanup.enter_context(closing(open_engine(disk, path / "store")))
        auth = StoredAuth()
        auth.load((key, row) for key, row in engine.rows(Table.AUTH).items())
        changes = sum(1 for _ in engine.scan(0, 1 << 95))
        found = Counts(changes, len(engine.rows(Table.LEASES)), len(auth.users), len(auth.roles))
    if found != read.view.counts:
        raise DamageError(
            f"the restored data in {path} has {found}, but the etcd snapshot has {read.view.counts}: remove the "
            "restored data, and restore again"
        )
    return [f"The restored data has everything that the etcd snapshot has: {found}."]
