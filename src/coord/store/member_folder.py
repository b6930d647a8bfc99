"""Locates a member's data, which is either in the data directory itself, or in `member/coord` below it.

etcd's runbooks wipe a member by removing the folder `member`, and restore a member by replacing that folder. So `coord
etcd` keeps new data inside it. No file outside `member` may record this, because the folder is moved between
directories, and `etcdutl` restores only into an empty directory. Data that has already been served from the directory
itself stays there, because release 0.5 told operators to remove `member`.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.config.etcd.data_directory import GUARD_NAME, MEMBER_DATA
from coord.disk import Disk
from coord.errors import NodeError
from coord.files.ownership import ROOT
from coord.store.data_directory import (
    EVENTS_NAME,
    IDENTITY_NAME,
    LINEAGE_NAME,
    LOCK_NAME,
    LOG_NAME,
    OWN_NAMES,
    STORE_NAME,
    read_data_directory,
    read_lineage,
)

_RESTORED: Final = (LINEAGE_NAME, LOG_NAME, STORE_NAME)
_MOVING: Final = "identity.moving"


def data_path(data_dir: Path, *, is_etcd: bool = False) -> Path:
    """Return the folder that holds the member's data: `data_dir` itself, or `member/coord` below it.

    If there is no data yet, the result is `member/coord` only if `is_etcd` is set.
    """
    # `lexists` does not raise if the directory belongs to another user. That error is reported later, when the
    # directory is opened.
    found = {name for name in OWN_NAMES - {LOCK_NAME} if os.path.lexists(data_dir / name)}
    if IDENTITY_NAME in found:
        return data_dir
    # If `data_dir` has data but no identity file, return `data_dir` so that opening it fails. Choosing a new, empty
    # `member/coord` would silently ignore that data.
    if os.path.lexists(data_dir / MEMBER_DATA) or (is_etcd and not found):
        return data_dir / MEMBER_DATA
    return data_dir


def make_member_folder(disk: Disk, data_dir: Path) -> None:
    """Make `member/coord` in a data directory, if it is missing. All is durable on return. Raises `DiskError`."""
    path = data_dir / MEMBER_DATA
    log = path.with_name("wal")
    if not disk.exists(data_dir):
        disk.make_directory(data_dir)
        disk.sync_directory(data_dir.parent)
    for folder in (path.parent, log, path):
        if not disk.exists(folder):
            disk.make_directory(folder)
            _inherit_owner(folder)
        disk.sync_directory(folder.parent)
    guard_log(disk, log)


def move_restored(disk: Disk, data_dir: Path) -> None:
    """Move the data that `coord snapshot restore` has just created into `member/coord`. Raises `NodeError`.

    The restore cannot know that `coord etcd`, which expects the data there, will run on the directory. The identity
    file is moved away first and put in place last, so that no node can start on partial data. After a crash, the next
    call completes the move.
    """
    path = data_dir / MEMBER_DATA
    if not _is_just_restored(disk, data_dir) and not os.path.lexists(path / _MOVING):
        return
    lock = disk.lock(data_dir / LOCK_NAME)

    def move(source: Path, target: Path) -> None:
        disk.rename(source, target)
        disk.sync_directory(path)
        disk.sync_directory(data_dir)

    try:
        if _is_just_restored(disk, data_dir):  # check again: a node may have started before the lock was taken
            make_member_folder(disk, data_dir)
            move(data_dir / IDENTITY_NAME, path / _MOVING)
        if disk.exists(path / _MOVING):
            for name in _RESTORED:
                if disk.exists(data_dir / name):
                    move(data_dir / name, path / name)
            move(path / _MOVING, path / IDENTITY_NAME)
            disk.remove(data_dir / LOCK_NAME)
    finally:
        lock.release()


def _is_just_restored(disk: Disk, data_dir: Path) -> bool:
    """Return whether release 0.6 or later has restored into a directory, and no node has started there since."""
    found = {name for name in {*OWN_NAMES, EVENTS_NAME} - {LOCK_NAME} if os.path.lexists(data_dir / name)}
    if found != {IDENTITY_NAME, *_RESTORED}:
        return False
    if any(one.is_symlink() or one.is_mount() for one in map(data_dir.joinpath, (*_RESTORED, "member"))):
        return False
    try:
        identity, _ = read_data_directory(disk, data_dir)
        return identity.boot == 1 and read_lineage(disk, data_dir / LINEAGE_NAME).first_index > 0
    except NodeError:
        # Treat an unreadable directory as not freshly restored. The error is reported later, when the node opens it.
        return False


def guard_log(disk: Disk, log: Path) -> None:
    """Create an empty segment file in etcd's WAL folder, to keep out earlier releases of coord. Raises `DiskError`.

    Earlier releases do not look into `member/coord`. They would start empty, or convert the backup beside it a second
    time. With this file, they conclude that etcd has used the directory, and refuse it.
    """
    if not disk.exists(log / GUARD_NAME):
        disk.create(log / GUARD_NAME).close()
        _inherit_owner(log / GUARD_NAME)
    disk.sync_directory(log)


def _inherit_owner(path: Path) -> None:
    """Give `path` to the owner of its parent directory, because root often runs a restore for another user."""
    owner = path.parent.stat()
    if path.lstat().st_uid not in (ROOT, owner.st_uid):  # as on a mount that squashes root
        return
    with suppress(OSError):  # only root may change owners, and some containers forbid even that
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
