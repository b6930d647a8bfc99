"""`Snapshot`, `Defragment` and `MoveLeader` of the Maintenance service. `unary` has its other calls."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

import trio

from coord.errors import ResourceExhausted, Unavailable
from coord.etcd.services.multi_step import CallerGone, MultiStepCall, Pause, Request, Steps
from coord.etcd.status import ETCD_RELEASE, OK
from coord.limits import KIB
from coord.node.members.conf_change import NotLeader
from coord.protocol.ops import Method

_BLOB_BYTES: Final = 32 * KIB
_SHA_BYTES: Final = 32
"""The file ends with a SHA-256, which has a message of its own."""
_POLL_S: Final = 0.1
"""This and the backoff are pauses in waits without a deadline."""
_BACKOFF_S: Final = 0.005
_BACKOFF_S_MAX: Final = 1.0
"""Nothing wakes this call when the client has read more. So it polls, with exponential backoff."""


class _MaintenanceCall(MultiStepCall):
    def _raise_if_gone(self) -> None:
        if self.is_gone:
            raise CallerGone


class Defragment(_MaintenanceCall):
    """Waits for all compactions, and then repacks the store, which shrinks its file (S46).

    Operators compact, defragment, and disarm NOSPACE. Their next write must then find the space.
    """

    request_type, response_type = "DefragmentRequest", "DefragmentResponse"

    def steps(self) -> Steps[None]:
        node = self.connection.node
        node.logins.admit_root(self._login, "defragment")
        if node.has_leader:
            # After this read, the node knows of each compaction that was acknowledged before the call.
            with suppress(Unavailable):
                yield Request(Method.ALARM_LIST, [])
        is_free = trio.Event()
        node.after_compaction(is_free.set)
        yield from self._wait_until(is_free.is_set)
        outcome = node.defragment()
        yield from self._wait_until(lambda: outcome.is_done)
        if outcome.failure:
            raise ResourceExhausted(f"coord: {outcome.failure}")
        self.connection.answer(self.stream, self.connection.encoding.write(self.response_type, []))

    def _wait_until(self, condition: Callable[[], bool]) -> Steps[None]:
        while not condition():
            yield Pause(_POLL_S)
            self._raise_if_gone()


class MoveLeader(_MaintenanceCall):
    """Transfers the leadership. As in etcd, only the leader takes this call."""

    request_type, response_type = "MoveLeaderRequest", "MoveLeaderResponse"

    def steps(self, target: int) -> Steps[None]:
        node = self.connection.node
        if node.context[2] != node.member_id:
            node.logins.admit_root(self._login, "move leader")
            raise NotLeader
        yield Request(Method.MOVE_LEADER, [target])
        self.connection.answer(self.stream, self.connection.encoding.write(self.response_type, []))


class Snapshot(_MaintenanceCall):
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
