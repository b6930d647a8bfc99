"""`Snapshot`, `Defragment` and `MoveLeader` of the Maintenance service. `unary` has its other calls."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from coord.errors import ResourceExhausted, Unavailable
from coord.etcd.services.multi_step import MultiStepCall, Request, Steps, Wait
from coord.etcd.status import ETCD_RELEASE, OK
from coord.limits import BACKUP_IDLE_S, KIB
from coord.node.membership.conf_change import NotLeader
from coord.protocol.ops import Method

_BLOB_BYTES: Final = 32 * KIB
_SHA_BYTES: Final = 32
"""The file ends with a SHA-256, which has a message of its own."""


class Defragment(MultiStepCall):
    """Waits for all compactions, and then repacks the store, which shrinks its file (S46).

    Operators compact, defragment, and disarm NOSPACE. Their next write must then find the space.
    """

    request_type = "DefragmentRequest"
    response_type = "DefragmentResponse"

    def steps(self) -> Steps[None]:
        node = self.connection.node
        node.logins.admit_root(self._login, "defragment")
        if node.has_leader:
            # After this read, the node knows of each compaction that was acknowledged before the call.
            with suppress(Unavailable):
                yield Request(Method.ALARM_LIST, [])
        is_free = trio.Event()
        node.after_compaction(is_free.set)
        yield Wait(is_free.wait)
        outcome = node.defragment()
        yield Wait(outcome.done.wait)
        if outcome.failure:
            raise ResourceExhausted(f"coord: {outcome.failure}")
        self.connection.answer(self.stream, self.connection.encoding.write(self.response_type, []))


class MoveLeader(MultiStepCall):
    """Transfers the leadership. As in etcd, only the leader takes this call."""

    request_type = "MoveLeaderRequest"
    response_type = "MoveLeaderResponse"

    def steps(self, target: int) -> Steps[None]:
        node = self.connection.node
        if node.context[2] != node.member_id:
            node.logins.admit_root(self._login, "move leader")
            raise NotLeader
        yield Request(Method.MOVE_LEADER, [target])
        self.connection.answer(self.stream, self.connection.encoding.write(self.response_type, []))


class Snapshot(MultiStepCall):
    """Sends the whole state in etcd's format. The node makes the file first, so a slow client holds up nobody."""

    request_type = "SnapshotRequest"
    response_type = "SnapshotResponse"
    is_server_streaming = True

    def steps(self) -> Steps[None]:
        backup = yield from _begin()
        size = 0
        while not size:
            # The node holds this request while it makes the file.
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
        offset = 0
        end = size - _SHA_BYTES
        while offset < size:
            _, (_, _, chunk) = yield Request(Method.SNAPSHOT, [backup, offset])
            write = self.connection.encoding.write
            messages = []
            for blob in _blobs(chunk, end - offset):
                offset += len(blob)
                messages.append(write(self.response_type, [None, max(0, end - offset), blob, ETCD_RELEASE]))
            self.connection.send(self.stream, *messages)
            while self.is_slow():
                yield Wait(partial(self.connection.wait_for_capacity, self.stream), BACKUP_IDLE_S / 4)
                if self.is_slow():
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
