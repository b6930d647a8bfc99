"""Copies and frees large files in small steps, so that syncs of the write-ahead log never wait long for the disk."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from coord.disk import File, note_write_ended
from coord.errors import DiskError, DiskFullError
from coord.limits import MIB

_CHUNK_BYTES: Final = MIB
_FREED_BYTES: Final = 8 * MIB
_FREED_PARTS: Final = 64
"""A file is freed in at most about this many steps, so very large files use larger chunks. That bounds the time, for
which a node that is shutting down has to wait."""
_READERS_POLL_S: Final = 0.5
_READERS_WAIT_S: Final = 600.0
"""How long to wait for other processes to close a removed file. There must be a limit, because on NFS a file can appear
to be open elsewhere forever."""


def copy_gradually(copy: Callable[[int], None], file: File, is_wanted: Callable[[], bool]) -> None:
    """Run `copy` and write its output to `file` in synced chunks, with a pause after each chunk.

    `copy` runs on its own thread, and gets the descriptor of a pipe to write to. Raises whatever `copy` raises, or
    `DiskFullError` if `is_wanted` returns False.
    """
    failures: list[BaseException] = []
    source, target = os.pipe()

    def run() -> None:
        try:
            copy(target)
        except BaseException as error:
            failures.append(error)
        finally:
            os.close(target)

    thread = threading.Thread(target=run, name="coord-copy", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        os.close(source)
        os.close(target)
        raise DiskFullError(f"store snapshot: {error}; raise the limit on threads (TasksMax=, ulimit -u)") from error
    try:
        offset = 0
        while chunks := _read(source):
            if not is_wanted():
                raise DiskFullError(
                    "store snapshot: the store was closed or replaced during the copy; take the snapshot again"
                )
            began = time.monotonic()
            file.write_synced(offset, chunks)
            offset += sum(map(len, chunks))
            # Sleep for as long as the write took, so that the log and the store get half of the disk's time.
            _pause(time.monotonic() - began)
    finally:
        # Close the pipe's read end first. If the copying was aborted, the thread that runs `copy` then fails at its
        # next write to the pipe, and ends instead of blocking forever.
        os.close(source)
        thread.join()
    if failures:
        raise failures[0]


def free_gradually(file: File) -> None:
    """Close an unlinked file, and free its space in steps by truncating it, unless somebody else may still read it.

    When a file is freed at once, many file systems report all its blocks to the disk, and every sync waits for that:
    about a second for 4 GB. The same happens if another program, such as `cp`, is the last to close the file. So a
    background thread keeps the file open until such readers have closed it.
    """
    if file.is_open_elsewhere():
        # If no thread can be started, just close the file. Its space is then freed when the last reader closes it.
        with suppress(RuntimeError):
            threading.Thread(target=_free_after_readers, args=(file,), name="coord-free", daemon=True).start()
            return
    _free(file)


def _free_after_readers(file: File) -> None:
    deadline = time.monotonic() + _READERS_WAIT_S
    while file.is_open_elsewhere() and time.monotonic() < deadline:
        time.sleep(_READERS_POLL_S)
    _free(file)


def _free(file: File) -> None:
    with closing(file), suppress(DiskError):
        # Check the links before the readers. Once the file has no name, nobody can open it, so no new reader can appear
        # after the second check.
        if file.links() or file.is_open_elsewhere() is not False:
            return
        size = file.size()
        chunk = max(_FREED_BYTES, size // _FREED_PARTS)
        while size > chunk:
            size -= chunk
            began = time.monotonic()
            file.truncate(size)
            file.sync()
            _pause(time.monotonic() - began)


def _pause(duration_s: float) -> None:
    """Leave the disk to others for a while. The pause does not count towards the time of the next write."""
    time.sleep(duration_s)
    note_write_ended()


def _read(source: int) -> list[bytes]:
    """Read up to one chunk from the pipe, as a list of the pieces in which it arrived. The list is empty at EOF."""
    parts = []
    left = _CHUNK_BYTES
    while left and (part := os.read(source, left)):
        parts.append(part)
        left -= len(part)
    return parts
