"""Replaces LMDB's lock file, which holds its table of readers and guards against other processes.

S54: LMDB maps that file, and writes to it whenever a transaction begins or ends, while Python's interpreter lock is
held. On a frozen file system such a write blocks, and the whole process with it. So coord keeps the table of readers in
memory instead. No other process can see the table there, and so no other process may open the store.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from coord.disk import RealLock, create_for_owner, disk_error, open_descriptor
from coord.errors import DataDirError
from coord.files.ownership import give_to_owner
from coord.reasons import Reason, ReasonCode
from coord.system.linux_calls import memory_file

TEMPORARY: Final = "data.copy"
"""The name prefix of the store's temporary files. A starting node removes all files with this prefix."""

_LOCK_FILE: Final = "lock.mdb"
_DESCRIPTORS: Final = Path("/proc/self/fd")
_NOT_OFFERED: Final = frozenset({errno.EPERM, errno.EACCES, errno.EOPNOTSUPP, errno.ENOSYS, errno.ELOOP})


def lock_store(directory: Path) -> RealLock:
    """Lock a store against all other processes. Raises `DataDirError` if another process has it open.

    This is the same file lock that LMDB itself takes, so it also keeps out earlier releases and LMDB's tools.
    """
    path = directory / _LOCK_FILE
    with ExitStack() as undo:
        try:
            descriptor = open_descriptor(path, os.O_RDWR | os.O_CREAT)
            undo.callback(os.close, descriptor)
            if not _try_lock(descriptor):
                remedy = "stop that process, or choose another data directory if you meant to start a separate node"
                text = f"{directory} is open in another process: {remedy}"
                raise DataDirError(Reason(text, ReasonCode.SECOND_PROCESS))
            # LMDB in another process would wait for this lock, and then trust the stale table of readers in the file.
            # Emptying the file makes that process fail instead.
            os.ftruncate(descriptor, 0)
        except OSError as error:
            raise disk_error("lock", path, error) from error
        undo.pop_all()
    return RealLock(descriptor)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError, PermissionError:
        return False
    return True


@contextmanager
def with_private_table(path: Path) -> Iterator[Path]:
    """Yield a path under which LMDB opens the file `path` with a private, in-memory table of readers.

    LMDB finds the table by adding `-lock` to the path. So this creates an alias of `path`, whose `-lock` name is a
    symbolic link to a memfd. That needs no other writable directory, which a sandbox may lack. A link that a crash
    leaves behind would point another process at one of its own descriptors. The alias therefore has a temporary name,
    which every release removes before it opens anything.
    """
    alias = path.with_name(f"{TEMPORARY}.open.{path.name}")
    try:
        with ExitStack() as cleanup:
            for name in (alias, _table_of(alias), _table_of(path)):
                name.unlink(missing_ok=True)
                cleanup.callback(name.unlink, missing_ok=True)
            create_for_owner(path)
            if _link_to_memory(alias, path, cleanup):
                yield alias
            else:
                create_for_owner(_table_of(path))
                yield path
    except OSError as error:
        raise disk_error("open", path, error) from error


def _link_to_memory(alias: Path, path: Path, cleanup: ExitStack) -> bool:
    """Create symbolic links so that LMDB, when it opens `alias`, keeps its table of readers in memory.

    `alias` points to the data file `path`, and `<alias>-lock` points to a memfd. Return False if the system has no
    memfds or no symbolic links. The table then stays on the disk.
    """
    try:
        if not _DESCRIPTORS.is_dir() or (descriptor := memory_file("lmdb-readers")) is None:
            return False
        cleanup.callback(os.close, descriptor)
        _table_of(alias).symlink_to(_DESCRIPTORS / str(descriptor))
        give_to_owner(_table_of(alias))
        alias.symlink_to(path.name)
        give_to_owner(alias)
        # Check that the new symbolic link can be followed. A `nosymfollow` mount lets links be created, but not
        # followed.
        _table_of(alias).stat()
    except OSError as error:
        if error.errno not in _NOT_OFFERED:
            raise
        return False
    return True


def _table_of(path: Path) -> Path:
    return path.with_name(f"{path.name}-lock")
