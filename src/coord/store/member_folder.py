"""Where a member's data is: in its data directory, or below it in `member/coord`.

etcd's runbooks wipe a member by removing `member`, and restore one by replacing it. So `coord etcd` keeps new data
there. Nothing outside `member` may record that: the folder moves between directories, and `etcdutl` restores only into
an empty one. Data that was served from the directory itself stays there, because release 0.5 told operators to remove
`member`.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.config.etcd.data_directory import GUARD_NAME, MEMBER_DATA
from coord.disk import Disk
from coord.errors import NodeError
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
    """Return where the data of a directory is. If it has none, `is_etcd` decides where it will be."""
    # This does not raise if the directory belongs to another user. Whoever opens it then says so.
    found = {name for name in OWN_NAMES - {LOCK_NAME} if os.path.lexists(data_dir / name)}
    if IDENTITY_NAME in found:
        return data_dir
    # Data that has lost its identity must be refused, and not be passed over for an empty folder.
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
    """Move what `coord snapshot restore` has just made below `member`. Raises `NodeError`.

    That command cannot know that `coord etcd` will run there. The identity leaves first and arrives last, so no node
    starts on a part of the data. After a crash, the next call goes on.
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
        if _is_just_restored(disk, data_dir):  # another node may have started before the lock was taken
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
        return False  # whoever opens the directory says what is wrong


def guard_log(disk: Disk, log: Path) -> None:
    """Put an empty segment into the directory of etcd's log. Raises `DiskError`.

    Earlier releases do not look into `member/coord`. They would start empty, or convert the backup beside it again.
    With this file, they take the directory for one that etcd has used, and refuse it.
    """
    if not disk.exists(log / GUARD_NAME):
        disk.create(log / GUARD_NAME).close()
        _inherit_owner(log / GUARD_NAME)
    disk.sync_directory(log)


def _inherit_owner(path: Path) -> None:
    """Root often restores for another user."""
    owner = path.parent.stat()
    with suppress(OSError):  # only root may give files away, and not in every container
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
