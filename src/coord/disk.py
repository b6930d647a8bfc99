"""The interface to the disk, used for the Raft log, the member's identity file and snapshots.

All calls block, so make them on a worker thread, or before the event loop starts. The simulator's `SimDisk` implements
the same protocols, to simulate torn, lost and reordered writes.

Every failure is a `DiskError` that names the operation and the file. After a failure, the state of the file is unknown,
and the file must not be used again. The kernel can mark a page as clean although writing it failed, so a second sync
would succeed without storing the data (law 7).

A full disk is the exception: after a `DiskFullError`, the caller may retry the whole operation. Running out of file
descriptors also raises `DiskFullError`, because that condition is temporary too.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import signal
import stat
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Protocol

from coord.errors import DataDirBusyError, DataDirError, DiskError, DiskFullError
from coord.files.ownership import give_to_owner, giving_to, new_owner, node_owner
from coord.limits import MIB
from coord.reasons import Reason, ReasonCode
from coord.remedies import Remedy, advice, joined

DIRECTORY_MODE: Final = 0o700
FILE_MODE: Final = 0o600

_ZEROS: Final = bytes(MIB)
_FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_TOO_MANY_OPEN: Final = frozenset({errno.EMFILE, errno.ENFILE})
_OPEN_WAIT_S: Final = 10.0
_NOT_SUPPORTED: Final = frozenset({errno.EOPNOTSUPP, errno.ENOSYS})
_OPEN_FLAGS: Final = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW
_READ_FLAGS: Final = os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW
_WRITE_AND_SYNC: Final[int] = getattr(os, "RWF_DSYNC", 0)
_FULL_SYNC: Final[int] = getattr(fcntl, "F_FULLFSYNC", 0)
_BUFFERS_MAX: Final = 1024
"""The most buffers that one `pwritev` call accepts (IOV_MAX on Linux and macOS)."""


class File(Protocol):
    """An open file, which is read and written by offset."""

    path: Path

    def read(self, offset: int, length: int) -> bytes:
        """Return `length` bytes from `offset`, or fewer at the end of the file."""

    def write(self, offset: int, buffers: Sequence[bytes]) -> None:
        """Write the buffers one after the other from `offset`. They are durable only after `sync`."""

    def write_synced(self, offset: int, buffers: Sequence[bytes]) -> None:
        """Write the buffers, and make them and any change of the file size durable before returning.

        This call is not guaranteed to make earlier, unsynced writes durable. After a `DiskFullError`, any part of the
        buffers may have been written, so the caller must write all of them again.
        """

    def sync(self) -> None:
        """Make all written bytes and the size durable.

        A failed sync must never be retried, even if the disk was full.
        """

    def size(self) -> int:
        """Return the size in bytes."""

    def truncate(self, size: int) -> None:
        """Shorten the file, or extend it with a hole that reads as zeros."""

    def links(self) -> int:
        """Return the number of hard links to the file."""

    def is_open_elsewhere(self) -> bool | None:
        """Return whether any process has the file open through another descriptor, or None if that is unknown."""

    def close(self) -> None:
        """Close the file. Closing it again does nothing."""


class Lock(Protocol):
    """An exclusive file lock, which is held until it is released or the process exits."""

    def release(self) -> None:
        """Release the lock."""


class Disk(Protocol):
    """The file system operations that a node needs.

    Files and directories are created so that only their owner can read them, and a file that is a symbolic link is not
    opened. Creating, renaming or removing a file is durable only after `sync_directory` was called on its directory.
    """

    def create(self, path: Path) -> File:
        """Create a file and open it. Raises `DiskError` if the name exists."""

    def open(self, path: Path) -> File:
        """Open an existing file for reading and writing."""

    def exists(self, path: Path) -> bool:
        """Return True if this name exists."""

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file atomically. An existing `target` is replaced."""

    def remove(self, path: Path) -> None:
        """Remove a file."""

    def make_directory(self, path: Path) -> None:
        """Create a directory if it does not exist. Its parent must exist."""

    def sync_directory(self, path: Path) -> None:
        """Sync a directory, so that the files created, renamed or removed in it stay that way after a power failure."""

    def list(self, path: Path) -> list[str]:
        """Return the names in a directory, sorted."""

    def free_bytes(self, path: Path) -> int:
        """Return how many more bytes the file system of `path` can take."""

    def lock(self, path: Path, command: str = "") -> Lock:
        """Lock a file against all other processes, and create the file if needed.

        Raises `DataDirError` with the holder's process id if another process has the lock. A short-lived tool passes
        its name as `command`. Other processes then get the subclass `DataDirBusyError`, which tells them to wait for
        that tool.
        """


class _WriteWatcher(threading.local):
    on_end: Callable[[], None] | None = None


_WATCHER: Final = _WriteWatcher()


def watch_writes(on_end: Callable[[], None]) -> None:
    """Call `on_end` whenever the current thread has finished a write, a sync or another change on the disk."""
    _WATCHER.on_end = on_end


def note_write_ended() -> None:
    """Report that the disk has answered the current thread, so that a job of many writes does not count as hung."""
    if (on_end := _WATCHER.on_end) is not None:
        on_end()


def write_zeros(file: File, start: int, stop: int) -> None:
    """Write zeros from `start` to `stop`, and sync the whole file.

    The zeros are written and synced one MiB at a time, because a concurrent sync of another file has to wait for all
    data that is on its way to the disk. During a single sync of 64 MiB, that other sync would take 25 ms on a fast
    disk, instead of 1 ms. May raise `DiskFullError` at any point.
    """
    for offset in range(start, stop, len(_ZEROS)):
        file.write_synced(offset, (_ZEROS[: stop - offset],))
    file.sync()


def sequential_reader(file: File) -> Callable[[int], bytes]:
    """Return a function that reads the next bytes of a file, from its start on."""
    offset = 0

    def read(length: int) -> bytes:
        nonlocal offset
        data = file.read(offset, length)
        offset += len(data)
        return data

    return read


def remove_if_there(disk: Disk, path: Path) -> None:
    """Remove a file if it exists, for example one from an earlier attempt."""
    if disk.exists(path):
        disk.remove(path)


@contextmanager
def creating_for_owner(data: Path, home: Path | None = None, *, is_required: bool = False) -> Iterator[None]:
    """If this runs as root, give each file and directory that the block creates to the node's user.

    `data` is the node's data directory, and `home` is its `--dir`, if any. If the system refuses to change an owner,
    that is an error only with `is_required`.

    Root often runs a restore or a recovery for a node that runs as another user. Changing the owners at the end is not
    enough: the command can be cut off before that, and the node then starts with files that it cannot read.
    """
    if os.geteuid() != 0:
        yield
        return
    directory = home or data
    try:
        owner = node_owner(directory, data / "store")
    except OSError as error:
        raise disk_error("look for", directory, error) from error
    with giving_to(owner._replace(is_required=is_required)):
        yield


def create_for_owner(path: Path) -> None:
    """Within `creating_for_owner`, create an empty file if it is missing. Raises `DiskError`.

    Call this before a library opens the file, because the library would create it and write to it in one step.
    """
    if new_owner() is not None and not os.path.lexists(path):
        RealDisk().create(path).close()


def disk_error(operation: str, path: Path, error: OSError) -> DiskError:
    """Return the `DiskError` for an `OSError`."""
    if error.errno in _FULL:
        return DiskFullError(f"{operation} {path}: {error.strerror}; free space on this file system or raise its quota")
    if error.errno in _TOO_MANY_OPEN:
        return DiskFullError(
            f"{operation} {path}: {error.strerror}; raise the limit on open files (LimitNOFILE=, fs.file-max)"
        )
    return DiskError(f"{operation} {path}: {error.strerror or error}")


def remedy_for(cause: BaseException | None) -> str:
    """Return advice to append to the error about an unwritable directory, or "" if there is none for `cause`."""
    match cause.errno if isinstance(cause, OSError) else None:
        case errno.EACCES | errno.EPERM:
            # Advise changing the owner rather than deleting files: a file that belongs to another user may be the
            # node's identity file, and the data cannot be opened without it.
            return (
                f"; this node runs as user {os.geteuid()}: give that user write access. If the node's files belong to "
                "another user, for example after a start with sudo, change their owner with chown"
            )
        case errno.EROFS:
            return joined(
                "; ",
                advice(
                    Remedy.MOUNT_FOR_WRITING, "mount it for writing, and name it in ReadWritePaths= of the systemd unit"
                ),
            )
        case errno.ENOENT | errno.ENOTDIR | errno.ELOOP:
            return "; mount or create the directory, or choose another one"
        case _:
            return ""


class RealFile:
    """A `File` of the operating system."""

    def __init__(self, path: Path, descriptor: int) -> None:
        self.path = path
        self._descriptor = descriptor

    def read(self, offset: int, length: int) -> bytes:
        parts: list[bytes] = []
        try:
            while length > 0 and (part := os.pread(self._descriptor, length, offset)):
                parts.append(part)
                offset += len(part)
                length -= len(part)
        except OSError as error:
            raise disk_error("read", self.path, error) from error
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def write(self, offset: int, buffers: Sequence[bytes]) -> None:
        try:
            while True:
                written = os.pwritev(self._descriptor, buffers[:_BUFFERS_MAX], offset)
                note_write_ended()
                buffers = _remaining(buffers, written)
                if not buffers:
                    return
                offset += written
        except OSError as error:
            raise disk_error("write", self.path, error) from error

    def write_synced(self, offset: int, buffers: Sequence[bytes]) -> None:
        """See `File`. The write and the sync are a single system call if the platform supports `RWF_DSYNC`."""
        written = 0
        if _WRITE_AND_SYNC:
            try:
                written = os.pwritev(self._descriptor, buffers[:_BUFFERS_MAX], offset, _WRITE_AND_SYNC)
            except OSError as error:
                if error.errno not in _NOT_SUPPORTED:
                    raise disk_error("write and sync", self.path, error) from error
            note_write_ended()
        rest = _remaining(buffers, written)
        if rest:
            self.write(offset + written, rest)
            self.sync()

    def sync(self) -> None:
        try:
            _sync(self._descriptor)
        except OSError as error:
            raise DiskError(f"sync {self.path}: {error.strerror or error}") from error
        note_write_ended()

    def size(self) -> int:
        return self._stat().st_size

    def links(self) -> int:
        return self._stat().st_nlink

    def _stat(self) -> os.stat_result:
        try:
            return os.fstat(self._descriptor)
        except OSError as error:
            raise disk_error("stat", self.path, error) from error

    def truncate(self, size: int) -> None:
        try:
            os.ftruncate(self._descriptor, size)
        except OSError as error:
            raise disk_error("truncate", self.path, error) from error
        note_write_ended()

    def is_open_elsewhere(self) -> bool | None:
        """Return whether the file is open through another descriptor, or None if that is unknown.

        The test briefly takes a write lease (`F_SETLEASE`), which Linux grants only if the file is not open elsewhere.
        """
        if sys.platform == "linux":
            try:
                # If another process opens the file while this one holds the Linux file lease (`F_SETLEASE`), the kernel
                # signals this process. The default signal, SIGIO, would kill it, so ask for SIGURG, which is ignored.
                fcntl.fcntl(self._descriptor, fcntl.F_SETSIG, signal.SIGURG)
                fcntl.fcntl(self._descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
                fcntl.fcntl(self._descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
            except OSError as error:
                return True if error.errno == errno.EAGAIN else None
            return False
        else:  # noqa: RET505 (mypy needs the branch)
            return None

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


class RealDisk:
    """The `Disk` of the operating system."""

    def create(self, path: Path) -> RealFile:
        return self._open("create", path, _OPEN_FLAGS | os.O_CREAT | os.O_EXCL)

    def open(self, path: Path) -> RealFile:
        return self._open("open", path, _OPEN_FLAGS)

    def _open(self, operation: str, path: Path, flags: int) -> RealFile:
        try:
            descriptor = open_descriptor(path, flags)
        except OSError as error:
            raise disk_error(operation, path, error) from error
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.close(descriptor)
            raise DiskError(f"{operation} {path}: not a regular file")
        note_write_ended()
        return RealFile(path, descriptor)

    def exists(self, path: Path) -> bool:
        """Return whether `path` exists. A dangling symbolic link counts as existing."""
        try:
            path.lstat()
        except FileNotFoundError:
            return False
        except OSError as error:
            raise disk_error("look for", path, error) from error
        return True

    def rename(self, source: Path, target: Path) -> None:
        try:
            source.rename(target)
        except OSError as error:
            raise disk_error(f"rename to {target.name}", source, error) from error
        note_write_ended()

    def remove(self, path: Path) -> None:
        try:
            path.unlink()
        except OSError as error:
            raise disk_error("remove", path, error) from error
        note_write_ended()

    def make_directory(self, path: Path) -> None:
        """Create the directory if it is missing, with permissions for its owner only."""
        try:
            is_new = not path.exists()
            path.mkdir(DIRECTORY_MODE, exist_ok=True)
            if is_new:
                give_to_owner(path)
        except OSError as error:
            raise disk_error("make directory", path, error) from error
        note_write_ended()

    def sync_directory(self, path: Path) -> None:
        try:
            descriptor = _open_directory(path)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)
        except OSError as error:
            raise DiskError(f"sync directory {path}: {error.strerror or error}") from error
        note_write_ended()

    def list(self, path: Path) -> list[str]:
        try:
            return sorted(child.name for child in path.iterdir())
        except OSError as error:
            raise disk_error("list", path, error) from error

    def free_bytes(self, path: Path) -> int:
        try:
            return shutil.disk_usage(path).free
        except OSError as error:
            raise disk_error("measure free space at", path, error) from error

    def lock(self, path: Path, command: str = "") -> RealLock:
        """See `Disk`.

        Write this process's id and `command` into the file, so that others can report who has the lock.
        """
        try:
            descriptor = open_descriptor(path, _OPEN_FLAGS | os.O_CREAT)
        except OSError as error:
            raise disk_error("open", path, error) from error
        _flock(descriptor, path)
        try:
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, f"{os.getpid()}\n{command}".encode(), 0)
        except OSError as error:
            os.close(descriptor)
            raise disk_error("lock", path, error) from error
        return RealLock(descriptor)


class ReadOnlyDisk(RealDisk):
    """Opens and locks existing files without write permission, for example on a read-only mount."""

    def open(self, path: Path) -> RealFile:
        """Open an existing file for reading only."""
        return self._open("open", path, _READ_FLAGS)

    def lock(self, path: Path, command: str = "") -> RealLock:
        """See `Disk`. The lock file must exist already, and this process's id is not written into it."""
        try:
            descriptor = os.open(path, _READ_FLAGS)
        except OSError as error:
            raise disk_error("open", path, error) from error
        _flock(descriptor, path)
        return RealLock(descriptor)


class RealLock:
    """A lock on a file, taken with `flock`.

    The file is never removed. Otherwise one process could lock the removed file while another one creates and locks a
    new file of the same name.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def release(self) -> None:
        """Release the file lock by closing its descriptor. Releasing it again does nothing."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


def open_descriptor(path: Path, flags: int) -> int:
    """Open a file with `os.open`. If that creates the file, also `give_to_owner`. Raises `OSError`."""
    is_given = flags & os.O_CREAT and new_owner() is not None and not os.path.lexists(path)
    descriptor = os.open(path, flags, FILE_MODE)
    try:
        if is_given:
            give_to_owner(path)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def _flock(descriptor: int, path: Path) -> None:
    """Lock an open file without waiting. On failure, close the descriptor and raise."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        holder, _, command = os.pread(descriptor, 64, 0).decode("ascii", "replace").partition("\n")
        os.close(descriptor)
        used = f"{path.parent} is in use by process {holder or 'unknown'}"
        if command:
            raise DataDirBusyError(f"{used}, which is running '{command}': wait until it has finished") from error
        text = f"{used}: stop that process, or choose another data directory if you meant to start a separate node"
        raise DataDirError(Reason(text, ReasonCode.SECOND_PROCESS)) from error
    except OSError as error:
        os.close(descriptor)
        raise disk_error("lock", path, error) from error


def _remaining(buffers: Sequence[bytes], written: int) -> Sequence[bytes]:
    """Return what remains of `buffers` after their first `written` bytes."""
    for position, buffer in enumerate(buffers):
        if written < len(buffer):
            return [buffer[written:], *buffers[position + 1 :]]
        written -= len(buffer)
    return ()


def _open_directory(path: Path) -> int:
    """Open a directory so that it can be synced, and return the descriptor.

    If too many files are open, retry for a while instead of failing. The caller has already created, renamed or removed
    a file, and cannot repeat that step.
    """
    deadline = time.monotonic() + _OPEN_WAIT_S
    while True:
        try:
            return os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        except OSError as error:
            if error.errno not in _TOO_MANY_OPEN or time.monotonic() >= deadline:
                raise
            time.sleep(_OPEN_WAIT_S / 1000)


def _sync(descriptor: int) -> None:
    """Make a file durable. On macOS, fsync does not empty the drive's cache, and only F_FULLFSYNC does."""
    if _FULL_SYNC:
        fcntl.fcntl(descriptor, _FULL_SYNC)
    elif hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)
