"""The interface to the disk, for the log, the identity and snapshots.

All calls block, so they belong on a worker thread, or before the event loop starts. The simulator's `SimDisk`
implements the same protocols, to simulate torn, lost and reordered writes.

Every failure is a `DiskError` with the operation and the file. After it, the state of the file is unknown, and the file
is not used again. The kernel can mark a page as clean although writing it failed. A second sync would then succeed
without the data (law 7).

A full disk is the exception. After a `DiskFullError`, the caller may repeat the whole operation. The same error stands
for too many open files, because that is temporary too.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import signal
import stat
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Protocol

from coord.errors import DataDirBusyError, DataDirError, DiskError, DiskFullError
from coord.limits import MIB
from coord.reasons import Reason, ReasonCode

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
"""The IOV_MAX of Linux and macOS."""


class File(Protocol):
    """An open file, which is read and written by offset."""

    path: Path

    def read(self, offset: int, length: int) -> bytes:
        """Return `length` bytes from `offset`, or fewer at the end of the file."""

    def write(self, offset: int, buffers: Sequence[bytes]) -> None:
        """Write the buffers one after the other from `offset`. They are durable only after `sync`."""

    def write_synced(self, offset: int, buffers: Sequence[bytes]) -> None:
        """Write the buffers. On return they are durable, and so is a changed file size.

        This does not cover earlier writes without a sync. After a `DiskFullError`, any part may be written, so write
        all of it again.
        """

    def sync(self) -> None:
        """Make all written bytes and the size durable. A failure is final, even if the disk is full."""

    def size(self) -> int:
        """Return the size in bytes."""

    def truncate(self, size: int) -> None:
        """Shorten the file, or extend it with a hole that reads as zeros."""

    def links(self) -> int:
        """Return how many names the file has."""

    def is_open_elsewhere(self) -> bool | None:
        """Return whether any process has the file open through another descriptor, or None if that is unknown."""

    def close(self) -> None:
        """Close the file. It may be closed already."""


class Lock(Protocol):
    """A lock that ends with its release or with the process."""

    def release(self) -> None:
        """Release the lock."""


class Disk(Protocol):
    """Directories and files that only their owner can read. Symbolic links are not followed.

    A created, renamed or removed name is durable only after `sync_directory` of its directory.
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
        """Make the names in a directory durable."""

    def list(self, path: Path) -> list[str]:
        """Return the names in a directory, sorted."""

    def free_bytes(self, path: Path) -> int:
        """Return how many more bytes the file system of `path` can take."""

    def lock(self, path: Path, command: str = "") -> Lock:
        """Lock a file against all other processes, and create it if needed.

        Raises `DataDirError`, which names the holder. That is a `DataDirBusyError` if the holder has named a `command`.
        """


def write_zeros(file: File, start: int, stop: int) -> None:
    """Write zeros from `start` to `stop`, and sync the whole file.

    It writes and syncs one MiB at a time, because a sync of another file waits for all data on its way to the disk.
    Next to a single sync of 64 MiB, that would take 25 ms on a fast disk, instead of 1 ms. May raise `DiskFullError` at
    any point.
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


def disk_error(operation: str, path: Path, error: OSError) -> DiskError:
    """Return the `DiskError` for an `OSError`."""
    if error.errno in _FULL:
        return DiskFullError(f"{operation} {path}: {error.strerror}; free space on this file system or raise its quota")
    if error.errno in _TOO_MANY_OPEN:
        return DiskFullError(f"{operation} {path}: {error.strerror}; raise the limit (LimitNOFILE=, fs.file-max)")
    return DiskError(f"{operation} {path}: {error.strerror or error}")


def remedy_for(cause: BaseException | None) -> str:
    """Return what to do about a directory that cannot be written, to append to the error. It may be nothing."""
    match cause.errno if isinstance(cause, OSError) else None:
        case errno.EACCES | errno.EPERM:
            # The other user's file can be the node's identity, and without that file nothing opens the data.
            return (
                f"; this node runs as user {os.geteuid()}: let it write there. If files of the node belong to another "
                "user, as after a start with sudo, change their owner with chown"
            )
        case errno.EROFS:
            return "; mount it for writing, and name it in ReadWritePaths= of the systemd unit"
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
                buffers = _remaining(buffers, written)
                if not buffers:
                    return
                offset += written
        except OSError as error:
            raise disk_error("write", self.path, error) from error

    def write_synced(self, offset: int, buffers: Sequence[bytes]) -> None:
        """See `File`. This is one system call if the platform has it."""
        written = 0
        if _WRITE_AND_SYNC:
            try:
                written = os.pwritev(self._descriptor, buffers[:_BUFFERS_MAX], offset, _WRITE_AND_SYNC)
            except OSError as error:
                if error.errno not in _NOT_SUPPORTED:
                    raise disk_error("write and sync", self.path, error) from error
        rest = _remaining(buffers, written)
        if rest:
            self.write(offset + written, rest)
            self.sync()

    def sync(self) -> None:
        try:
            _sync(self._descriptor)
        except OSError as error:
            raise DiskError(f"sync {self.path}: {error.strerror or error}") from error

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

    def is_open_elsewhere(self) -> bool | None:
        """Linux grants a write lease only for a file that is not."""
        if sys.platform == "linux":
            try:
                # An `open` during the lease sends a signal. The usual one, SIGIO, would end the process.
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
            descriptor = os.open(path, flags, FILE_MODE)
        except OSError as error:
            raise disk_error(operation, path, error) from error
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.close(descriptor)
            raise DiskError(f"{operation} {path}: not a regular file")
        return RealFile(path, descriptor)

    def exists(self, path: Path) -> bool:
        """A broken link counts."""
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

    def remove(self, path: Path) -> None:
        try:
            path.unlink()
        except OSError as error:
            raise disk_error("remove", path, error) from error

    def make_directory(self, path: Path) -> None:
        """Only the owner can enter the directory."""
        try:
            path.mkdir(DIRECTORY_MODE, exist_ok=True)
        except OSError as error:
            raise disk_error("make directory", path, error) from error

    def sync_directory(self, path: Path) -> None:
        try:
            descriptor = _open_directory(path)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)
        except OSError as error:
            raise DiskError(f"sync directory {path}: {error.strerror or error}") from error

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
        """See `Disk`. The file holds the owner's process id and `command`, for the error of the next process."""
        try:
            descriptor = os.open(path, _OPEN_FLAGS | os.O_CREAT, FILE_MODE)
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
        """See `Disk`. The file can only be read."""
        return self._open("open", path, _READ_FLAGS)

    def lock(self, path: Path, command: str = "") -> RealLock:
        """See `Disk`. The file must exist, and does not get this process's id."""
        try:
            descriptor = os.open(path, _READ_FLAGS)
        except OSError as error:
            raise disk_error("open", path, error) from error
        _flock(descriptor, path)
        return RealLock(descriptor)


class RealLock:
    """A lock on a file. The file is never removed, because two processes could then get the lock."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def release(self) -> None:
        """See `Lock`. It may be released already."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


def _flock(descriptor: int, path: Path) -> None:
    """Lock an open file. If that fails, it is closed."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        holder, _, command = os.pread(descriptor, 64, 0).decode("ascii", "replace").partition("\n")
        os.close(descriptor)
        used = f"{path.parent} is in use by process {holder or 'unknown'}"
        if command:
            raise DataDirBusyError(f"{used}, which runs '{command}': wait until it has ended") from error
        text = f"{used}: stop it, or choose another data directory if this is to be another node"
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
    """Open a directory.

    Wait if too many files are open, because the caller has already changed a name and cannot repeat that.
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
