"""Takes over both jobs of LMDB's lock file: its table of readers, and the guard against other processes.

S54: LMDB maps that file, and writes to it whenever a transaction begins or ends, while Python's interpreter lock is
held. On a frozen file system such a write waits, and the whole process with it. So the table lies in memory here. No
other process can see it there, and so no other process may open the store.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from coord.disk import FILE_MODE, RealLock, disk_error
from coord.errors import DataDirError
from coord.reasons import Reason, ReasonCode

TEMPORARY: Final = "data.copy"
"""A start removes all files whose names begin like this. Release 0.2 does so too."""

_LOCK_FILE: Final = "lock.mdb"
_DESCRIPTORS: Final = Path("/proc/self/fd")
_NOT_OFFERED: Final = frozenset({errno.EPERM, errno.EACCES, errno.EOPNOTSUPP, errno.ENOSYS, errno.ELOOP})


def lock_store(directory: Path) -> RealLock:
    """Keep all other processes out of a store. Raises `DataDirError` if one has it open.

    This is the lock that LMDB itself takes, so it also holds against earlier releases and LMDB's tools.
    """
    path = directory / _LOCK_FILE
    with ExitStack() as undo:
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT, FILE_MODE)
            undo.callback(os.close, descriptor)
            if not _try_lock(descriptor):
                remedy = "stop it, or choose another data directory if this is to be another node"
                text = f"{directory} is open in another process: {remedy}"
                raise DataDirError(Reason(text, ReasonCode.SECOND_PROCESS))
            # LMDB waits for this lock, and then trusts the table that it finds. An empty one makes it fail instead.
            os.ftruncate(descriptor, 0)
        except OSError as error:
            raise disk_error("lock", path, error) from error
        undo.pop_all()
    return RealLock(descriptor)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError):
        return False
    return True


@contextmanager
def with_private_table(path: Path) -> Iterator[Path]:
    """Yield a name under which LMDB opens the file `path` with a table of readers of its own.

    LMDB finds the table by adding `-lock` to the name, so that is a link to a file in memory. This needs no other
    writable directory, which a sandbox may lack. After a crash, the link would lead another process to one of its own
    descriptors. So it has a name that every release removes before it opens anything.
    """
    alias = path.with_name(f"{TEMPORARY}.open.{path.name}")
    try:
        with ExitStack() as cleanup:
            for name in (alias, _table_of(alias), _table_of(path)):
                name.unlink(missing_ok=True)
                cleanup.callback(name.unlink, missing_ok=True)
            yield alias if _link_to_memory(alias, path, cleanup) else path
    except OSError as error:
        raise disk_error("open", path, error) from error


def _link_to_memory(alias: Path, path: Path, cleanup: ExitStack) -> bool:
    """Return False where there are no files in memory, or no symbolic links. The table then lies on the disk."""
    if not hasattr(os, "memfd_create") or not _DESCRIPTORS.is_dir():
        return False
    try:
        descriptor = os.memfd_create("lmdb-readers")
        cleanup.callback(os.close, descriptor)
        _table_of(alias).symlink_to(_DESCRIPTORS / str(descriptor))
        alias.symlink_to(path.name)
        _table_of(alias).stat()  # a mount with `nosymfollow` makes links, but follows none
    except OSError as error:
        if error.errno not in _NOT_OFFERED:
            raise
        return False
    return True


def _table_of(path: Path) -> Path:
    return path.with_name(f"{path.name}-lock")
