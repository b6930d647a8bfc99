"""Fetches a backup from a node, and writes it to a file or a pipe."""

from __future__ import annotations

import fcntl
import os
import stat
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from attrs import evolve

from coord.cli.commands.backups.snapshot.replacing import check_file_is_replaceable
from coord.cli.global_flags import Settings
from coord.cli.stdio import show_message
from coord.client.core.retry import is_outage
from coord.command_base.errors import CommandError, NotYetError
from coord.command_base.progress import BYTES, Phase
from coord.command_base.wait import Wait
from coord.errors import CoordError, DeadlineExceeded, FailedPrecondition, ResourceExhausted, Unavailable
from coord.files.atomic_file import Replacement
from coord.limits import KIB, MIB
from coord.store.snapshot.contents import Contents, inspect
from coord.store.snapshot.file import Read

if TYPE_CHECKING:
    from coord.client.sync.client import BlockingClient

CHUNK_TIMEOUT_S: Final = 30.0
"""The timeout for fetching one chunk, unless --command-timeout is longer. It is enough for a link of 64 kbit/s. The
backup as a whole has no time limit."""
_BUSY_PAUSE_S: Final = 10.0
_SYNC_BYTES: Final = 512 * KIB


type OnBegin = Callable[["BlockingClient"], None]


def fetch(
    settings: Settings, *, serializable: bool, on_begin: OnBegin | None = None, busy_wait_s: float = 0
) -> Generator[bytes]:
    """Yield the chunks of a new backup, all from the first endpoint that is able to start one.

    `on_begin` is called with the client of that endpoint once the backup has started. A node sends at most two backups
    at a time. If a node is busy and no other can start one, this retries for up to `busy_wait_s`.
    """
    # Allocate and free one large block. This raises glibc's mmap threshold, so that it reuses the memory of the chunks
    # instead of getting each from the kernel, which took a third of the download time.
    bytes(8 * MIB)
    wait = Wait(busy_wait_s, pause_s_max=_BUSY_PAUSE_S)
    for attempt in count():
        failures: list[CommandError] = []
        for endpoint in settings.endpoints:
            chunks = _fetch(evolve(settings, endpoints=(endpoint,)), serializable, on_begin)
            try:
                first = next(chunks)
            except CommandError as failure:
                failures.append(failure)
                continue
            # After the first chunk, there is no failover to another node, because its snapshot would not be byte for
            # byte the same.
            yield first
            yield from chunks
            return
        busy = next((one for one in failures if isinstance(one.__cause__, ResourceExhausted)), None)
        if busy is None or wait.is_over:
            break
        if not attempt:
            show_message(f"Waiting for a node that is busy: {busy.text}")
        Phase("Waiting for a node").begin()
        wait.pause()
    hint = next((one.hint for one in failures), "")
    if not serializable and any(isinstance(one.__cause__, Unavailable | DeadlineExceeded) for one in failures):
        hint = "if the cluster has no leader, add --consistency=s to save one node's local data"
    kind = NotYetError if any(map(is_transient, failures)) else CommandError
    raise kind("; ".join(dict.fromkeys(one.text for one in failures)), hint=hint)


def is_transient(error: CommandError) -> bool:
    """Return True if a new backup may succeed after this one has failed with `error`."""
    cause = error.__cause__
    # A node answers `FailedPrecondition` if it has dropped the backup, as after its restart.
    is_of_node = isinstance(cause, FailedPrecondition | ResourceExhausted)
    return isinstance(error, NotYetError) or is_of_node or (cause is not None and is_outage(cause))


def _fetch(settings: Settings, serializable: bool, on_begin: OnBegin | None) -> Iterator[bytes]:
    Phase("Connecting").begin()
    with settings.client() as client:
        phase = Phase("Saving the snapshot", unit=BYTES).begin()
        backup = client.snapshot(serializable=serializable).id
        if on_begin is not None:
            on_begin(client)
        size = offset = 0
        wait = Wait()
        while not size or offset < size:
            answer = client.snapshot(backup, offset, timeout=max(CHUNK_TIMEOUT_S, settings.command_timeout_s))
            size = answer.size
            if not answer.piece:
                wait.pause()
                continue
            wait = Wait()
            offset += len(answer.piece)
            phase.done = offset
            # Until the node has an estimate of the total size, it names one byte more than it has sent.
            if size != offset + 1:
                phase.total = size
            yield answer.piece
        with suppress(CoordError):
            client.snapshot(backup, size)  # a read at the end lets the node release the backup


def reader_of(chunks: Iterator[bytes]) -> Read:
    """Return a function that reads the chunks like a file."""
    left = bytearray()

    def read(length: int) -> bytes:
        while len(left) < length and (chunk := next(chunks, b"")):
            left.extend(chunk)
        data = bytes(left[:length])
        del left[:length]
        return data

    return read


def write_checked(chunks: Iterator[bytes], write: Callable[[bytes], object]) -> Contents:
    """Pass each chunk to `write`, verify the backup as it streams through, and return a summary of its contents."""

    def written() -> Iterator[bytes]:
        for chunk in chunks:
            write(chunk)
            yield chunk

    return inspect(reader_of(written()), "the backup")


def to_pipe(chunks: Iterator[bytes], out: BinaryIO) -> Contents:
    """Write the chunks to a pipe, and verify the backup as it streams through."""
    contents = write_checked(chunks, out.write)
    out.flush()
    return contents


def to_file(chunks: Iterator[bytes], path: Path) -> Contents:
    """Write the chunks to a file, read them back, and verify the backup.

    The data is synced and verified piece by piece. One large fsync at the end would stall a node that shares the disk.
    """
    with new_file(path) as file:
        checked = 0

        def read(length: int) -> bytes:
            nonlocal checked
            if file.tell() < checked + length:
                while file.tell() < checked + length + _SYNC_BYTES and (chunk := next(chunks, b"")):
                    file.write(chunk)
                file.flush()
                os.fsync(file.fileno())
            data = os.pread(file.fileno(), length, checked)
            checked += len(data)
            return data

        return inspect(read, str(path))


@contextmanager
def new_file(path: Path) -> Iterator[BinaryIO]:
    """Yield a temporary file beside `path`. If the block succeeds, the file is synced and renamed to `path`.

    Raises `CommandError` if that would replace a file that is neither empty nor a snapshot.
    """
    check_file_is_replaceable(path)
    path = path.resolve()
    with Replacement(path, path.with_name(f".{path.name}.part"), _open_part) as new:
        yield new.file
        new.sync()
        check_file_is_replaceable(path)  # another file may have appeared during a long download
        # Rename before closing, while the file lock is still held, so that no other save can write to this file.
        new.rename()


def _open_part(part: Path) -> int:
    """Open and lock the temporary file of a save, readable only by its owner.

    A file that a killed save left behind is truncated and reused. Raises `CommandError` if another process has it
    locked.
    """
    while True:
        descriptor = os.open(part, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if _is_at(descriptor, part):
                os.fchmod(descriptor, 0o600)
                os.ftruncate(descriptor, 0)
                return descriptor
        except BlockingIOError:
            os.close(descriptor)
            raise CommandError(
                f"another save is still writing to {part}: wait for it to finish, or choose another file name"
            ) from None
        except BaseException:
            os.close(descriptor)
            raise
        # The file that we locked is no longer at the temporary path: between our open and our lock, another `snapshot
        # save` finished and renamed it. The descriptor refers to that finished backup, so close it and start again.
        os.close(descriptor)


def _is_at(descriptor: int, path: Path) -> bool:
    try:
        found = path.lstat()
    except FileNotFoundError:
        return False
    own = os.fstat(descriptor)
    return stat.S_ISREG(own.st_mode) and os.path.samestat(own, found)
