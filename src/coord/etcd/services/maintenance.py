"""Sends the whole state as a snapshot file of etcd, as fast as the client reads it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from coord.errors import ApiError, Unavailable
from coord.etcd.services.multi_step import Ask, Gone, Pause, Program, Steps
from coord.etcd.status import ETCD_RELEASE, OK, status_of
from coord.limits import KIB
from coord.protocol.ops import Method

_BLOB_BYTES: Final = 32 * KIB
_SHA_BYTES: Final = 32
"""The file ends with a SHA-256, which has a message of its own."""
_MAKING_S: Final = 0.1
_FULL_S: Final = 0.005
_FULL_S_MAX: Final = 1.0
"""Nothing wakes this program when the client has read more. So it looks again, the later the longer that takes."""


class Snapshot(Program):
    """`Maintenance.Snapshot`. The node makes a file first, so a slow client holds up nobody."""

    takes, gives = "SnapshotRequest", "SnapshotResponse"
    gives_many = True

    def refuse(self, error: Exception) -> None:
        """See `Program`. These errors have their codes."""
        if not self.is_gone and isinstance(error, ApiError):
            self.connection.finish(self.stream, *status_of(error))

    def steps(self) -> Steps[None]:
        """See `Program`."""
        backup = yield from _begin()
        size = 0
        while not size:
            yield Pause(_MAKING_S)
            self._check()
            _, (_, size, _) = yield Ask(Method.SNAPSHOT, [backup])
        yield from self._send(backup, size)
        self.connection.finish(self.stream, OK, "")
        # What is behind the end makes the node forget the backup.
        yield Ask(Method.SNAPSHOT, [backup, size])

    def end(self) -> None:
        """See `CallStream`. The backup is open between requests too."""
        super().end()
        self._asker.end()

    def _send(self, backup: int, size: int) -> Steps[None]:
        offset, end = 0, size - _SHA_BYTES
        while offset < size:
            _, (_, _, piece) = yield Ask(Method.SNAPSHOT, [backup, offset])
            write = self.connection.form.write
            messages = []
            for blob in _blobs(piece, end - offset):
                offset += len(blob)
                messages.append(write(self.gives, [None, max(0, end - offset), blob, ETCD_RELEASE]))
            self.connection.send(self.stream, *messages)
            yield from self._wait_for_room(backup)

    def _wait_for_room(self, backup: int) -> Steps[None]:
        pause_s = _FULL_S
        while self.is_slow():
            yield Pause(pause_s)
            self._check()
            pause_s = min(2 * pause_s, _FULL_S_MAX)
            if pause_s == _FULL_S_MAX:
                # The node drops a backup that nobody asks for.
                yield Ask(Method.SNAPSHOT, [backup])

    def _check(self) -> None:
        if self.is_gone:
            raise Gone


def _begin() -> Steps[int]:
    """Begin a backup with all acknowledged writes. Without a leader, it has what this member has, as in etcd."""
    try:
        _, (backup, *_) = yield Ask(Method.SNAPSHOT, [0, 0, False, True])
    except Unavailable:
        _, (backup, *_) = yield Ask(Method.SNAPSHOT, [0, 0, True, True])
    return int(backup)


def _blobs(piece: bytes, until_sha: int) -> Iterator[bytes]:
    """Cut a piece of the file, also where its SHA-256 begins."""
    start = 0
    while start < len(piece):
        stop = min(start + _BLOB_BYTES, until_sha) if start < until_sha else len(piece)
        yield piece[start:stop]
        start = stop
