"""Where a member's data is: in its data directory, or below it in `member/coord`.

etcd's runbooks wipe a member by removing `member`, and restore one by replacing it. So `coord etcd` keeps new data
there. Nothing outside `member` may record that: the folder moves between directories, and `etcdutl` restores only into
an empty one. Data in the directory itself stays there, because release 0.5 told operators to remove `member`.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from coord.config.etcd.data_directory import GUARD_NAME, MEMBER_DATA
from coord.disk import Disk
from coord.store.data_directory import IDENTITY_NAME, LOCK_NAME, OWN_NAMES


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
