"""`Snapshot`, `Defragment` and `MoveLeader` of etcd's Maintenance service. Its other calls are in `unary.py`."""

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
"""The size of the SHA-256 at the end of a snapshot file. The hash is sent in a separate message."""


class Defragment(MultiStepCall):
    """Waits for pending compactions to finish, and then repacks the store, which shrinks its file (S46).

    To recover from NOSPACE, operators compact, defragment, and disarm the alarm. The space must be free when this call
    returns, or their next write would fail again.
    """

    request_type = "DefragmentRequest"
    response_type = "DefragmentResponse"

    def steps(self) -> Steps[None]:
        node = self.connection.node
        node.logins.admit_root(self._login, "defragment")
        if node.has_leader:
            # Do a linearizable read first, so that this member knows of every compaction that was acknowledged before
            # this call.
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
    """Transfers the leadership. As in etcd, only the current leader accepts this call."""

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
    """Streams a snapshot of the whole store in etcd's file format.

    The node writes the snapshot to a file first, so a slow client does not block anything else.
    """

    request_type = "SnapshotRequest"
    response_type = "SnapshotResponse"
    is_server_streaming = True

    def steps(self) -> Steps[None]:
        backup = yield from _begin()
        size = 0
        while not size:
            # Poll until the snapshot has a size. This is no busy loop: the node delays each reply while it is writing
            # the file.
            _, (_, size, _) = yield Request(Method.SNAPSHOT, [backup])
        yield from self._send(backup, size)
        self.connection.finish(self.stream, OK, "")
        # Requesting the offset at the end of the file tells the node that it can discard the backup.
        yield Request(Method.SNAPSHOT, [backup, size])

    def end(self) -> None:
        """Also end the requester, which releases the node's backup file even if no request is pending."""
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
                    # While the client is slow, touch the backup regularly, because the node discards a backup that is
                    # idle for too long.
                    yield Request(Method.SNAPSHOT, [backup])


def _begin() -> Steps[int]:
    """Start a backup that includes all acknowledged writes, and return its id.

    If there is no leader, back up this member's local state instead, as etcd does.
    """
    try:
        _, (backup, *_) = yield Request(Method.SNAPSHOT, [0, 0, False, True])
    except Unavailable:
        _, (backup, *_) = yield Request(Method.SNAPSHOT, [0, 0, True, True])
    return int(backup)


def _blobs(chunk: bytes, until_sha: int) -> Iterator[bytes]:
    """Split a chunk of the file into blobs for single messages. The trailing SHA-256 starts a new blob."""
    start = 0
    while start < len(chunk):
        stop = min(start + _BLOB_BYTES, until_sha) if start < until_sha else len(chunk)
        yield chunk[start:stop]
        start = stop
