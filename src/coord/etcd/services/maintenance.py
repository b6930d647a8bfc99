"""`Maintenance.Snapshot` and `Maintenance.Defragment`. `unary` has the other calls of this service."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from coord.errors import Unavailable
from coord.etcd.services.handler import StreamHandler
from coord.etcd.services.multi_step import CallerGone, MultiStepCall, Pause, Request, Steps
from coord.etcd.status import ETCD_RELEASE, OK
from coord.limits import KIB
from coord.protocol.ops import Method

_BLOB_BYTES: Final = 32 * KIB
_SHA_BYTES: Final = 32
"""The file ends with a SHA-256, which has a message of its own."""
_POLL_S: Final = 0.1
_BACKOFF_S: Final = 0.005
_BACKOFF_S_MAX: Final = 1.0
"""Nothing wakes this call when the client has read more. So it polls, with exponential backoff."""


class Defragment(StreamHandler):
    """Succeeds at once. There is nothing to defragment, because free pages are reused."""

    request_type, response_type = "DefragmentRequest", "DefragmentResponse"

    def on_request(self, request: list[Any]) -> None:
        self.connection.answer(self.stream, self.connection.encoding.write(self.response_type, []))


class Snapshot(MultiStepCall):
    """Sends the whole state in etcd's format. The node makes the file first, so a slow client holds up nobody."""

    request_type, response_type = "SnapshotRequest", "SnapshotResponse"
    is_server_streaming = True

    def steps(self) -> Steps[None]:
        backup = yield from _begin()
        size = 0
        while not size:
            yield Pause(_POLL_S)
            self._raise_if_gone()
            _, (_, size, _) = yield Request(Method.SNAPSHOT, [backup])
        yield from self._send(backup, size)
        self.connection.finish(self.stream, OK, "")
        # A request for the end makes the node drop the backup.
        yield Request(Method.SNAPSHOT, [backup, size])

    def end(self) -> None:
        """See `StreamHandler`. The backup is open between requests too."""
        super().end()
        self._requester.end()

    def _send(self, backup: int, size: int) -> Steps[None]:
        offset, end = 0, size - _SHA_BYTES
        while offset < size:
            _, (_, _, chunk) = yield Request(Method.SNAPSHOT, [backup, offset])
            write = self.connection.encoding.write
            messages = []
            for blob in _blobs(chunk, end - offset):
                offset += len(blob)
                messages.append(write(self.response_type, [None, max(0, end - offset), blob, ETCD_RELEASE]))
            self.connection.send(self.stream, *messages)
            yield from self._wait_for_capacity(backup)

    def _wait_for_capacity(self, backup: int) -> Steps[None]:
        pause_s = _BACKOFF_S
        while self.is_slow():
            yield Pause(pause_s)
            self._raise_if_gone()
            pause_s = min(2 * pause_s, _BACKOFF_S_MAX)
            if pause_s == _BACKOFF_S_MAX:
                # The node drops a backup that nobody asks for.
                yield Request(Method.SNAPSHOT, [backup])

    def _raise_if_gone(self) -> None:
        if self.is_gone:
            raise CallerGone


def _begin() -> Steps[int]:
    """Begin a backup with all acknowledged writes. Without a leader, it has what this member has, as in etcd."""
    try:
        _, (backup, *_) = yield Request(Method.SNAPSHOT, [0, 0, False, True])
    except Unavailable:
        _, (backup, *_) = yield Request(Method.SNAPSHOT, [0, 0, True, True])
    return int(backup)


def _blobs(chunk: bytes, until_sha: int) -> Iterator[bytes]:
    """Split a chunk of the file, also where its SHA-256 begins."""
    start = 0
    while start < len(chunk):
        stop = min(start + _BLOB_BYTES, until_sha) if start < until_sha else len(chunk)
        yield chunk[start:stop]
        start = stop
