"""Copies a store to another file, and frees large files, so that no sync of the log has to wait for much."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from coord.disk import File
from coord.errors import DiskError, DiskFullError
from coord.limits import MIB

_CHUNK_BYTES: Final = MIB
_FREED_BYTES: Final = 8 * MIB
_FREED_PARTS: Final = 64
"""Larger files are freed in larger chunks, since a node that ends waits for this."""
_READERS_POLL_S: Final = 0.5
_READERS_WAIT_S: Final = 600.0
"""On NFS, a file can seem to be open elsewhere for ever."""


def copy_gradually(copy: Callable[[int], None], file: File, is_wanted: Callable[[], bool]) -> None:
    """Let `copy` write to a pipe, and write what comes to `file`, synced, with pauses between the chunks.

    `copy` gets a descriptor, and runs on a thread of its own. Raises what it raises, or `DiskFullError` if the copy is
    no longer wanted.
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
        raise DiskFullError(f"store snapshot: {error}; raise the limit of threads") from error
    try:
        offset = 0
        while chunks := _read(source):
            if not is_wanted():
                raise DiskFullError("store snapshot: the store was closed or replaced meanwhile; take it again")
            began = time.monotonic()
            file.write_synced(offset, chunks)
            offset += sum(map(len, chunks))
            # The log and the store get as much time on the disk.
            time.sleep(time.monotonic() - began)
    finally:
        # If this ends early, `copy` fails at its next write.
        os.close(source)
        thread.join()
    if failures:
        raise failures[0]


def free_gradually(file: File) -> None:
    """Close a removed file, and free its space bit by bit, unless that could cut it short for somebody else.

    Many systems tell the disk about all space that a file had, and every sync waits for that: a second for 4 GB. It is
    the same if a program such as `cp` closes the file last. So a thread keeps the file until such readers have ended.
    """
    if file.is_open_elsewhere():
        # Without a thread, the last reader frees the file.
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
        # In this order, because nobody can open a file that has no name.
        if file.links() or file.is_open_elsewhere() is not False:
            return
        size = file.size()
        chunk = max(_FREED_BYTES, size // _FREED_PARTS)
        while size > chunk:
            size -= chunk
            began = time.monotonic()
            file.truncate(size)
            file.sync()
            time.sleep(time.monotonic() - began)


def _read(source: int) -> list[bytes]:
    """Return the next chunk in the parts in which it came, or nothing at the end."""
    parts = []
    left = _CHUNK_BYTES
    while left and (part := os.read(source, left)):
        parts.append(part)
        left -= len(part)
    return parts
