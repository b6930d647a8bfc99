"""Sends a snapshot to members that need entries which the leader's log no longer has (S6).

The snapshot is sent as a file, on a separate connection.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import trio
from attrs import define, field

from coord.disk import Disk, File, remove_if_there
from coord.errors import CoordError, DamageError, DiskFullError, ProtocolViolation
from coord.limits import SNAPSHOT_BYTES_PER_S, SNAPSHOT_CHUNK_BYTES
from coord.node.core.context import Part
from coord.node.core.ports import SnapshotNode, Worker
from coord.node.peers.links import Peers
from coord.node.snapshots.receiver import SnapshotOutdatedError, SnapshotReceiver, SnapshotRejectedError, rejection_of
from coord.node.storage.worker import ignore, run_on_worker
from coord.protocol.peer.snapshot import (
    SnapshotChunk,
    SnapshotHead,
    SnapshotResult,
    decode_snapshot_frame,
    encode_snapshot_frame,
)
from coord.store.snapshot.jobs import clean_snapshots
from coord.transport.link import Link, LinkClosed, LinkFailed

RETRY_S: Final = 1.0
"""How long to wait before reporting a failed transfer to Raft, which requests a new one when it next hears from the
member. The wait doubles with each failure."""
_RETRY_S_MAX: Final = 30.0
FILE_LIFE_S: Final = 60.0
"""How long a snapshot file is kept for retries, for example while the receiving member restarts.

If transfers still fail after this time, a new file is made, because the file itself may be the cause: it may be
damaged, or larger than the store is by now. Each replacement is kept twice as long."""
_FILE_LIFE_S_MAX: Final = 900.0
_FAILURES: Final = (LinkFailed, LinkClosed, ProtocolViolation, SnapshotRejectedError, DiskFullError, DamageError)


@define(eq=False)
class _SnapshotFile:
    """A snapshot file of this member's store. Concurrent transfers to different members share the same file."""

    min_index: int
    """The store's applied index when the file was requested. The finished snapshot's `index` will be at least this."""
    is_made: trio.Event = field(factory=trio.Event)
    failure: CoordError | None = None
    path: Path = Path()
    index: int = 0
    log_term: int = 0
    size_bytes: int = 0
    users: int = 0
    expires_at: float = 0.0


@define(eq=False)
class _Transfer:
    """The state of sending a snapshot to one member, across all attempts."""

    is_wanted: trio.Event = field(factory=trio.Event)
    """Set while Raft wants this member to get a snapshot, and is waiting for the outcome of an attempt."""
    file: _SnapshotFile | None = None


@define(eq=False)
class _FileReader:
    """Reads a snapshot file in chunks. All methods run on one worker thread, in the order of submission."""

    disk: Disk
    path: Path
    _file: File | None = None

    def read(self, offset: int) -> bytes:
        if self._file is None:
            self._file = self.disk.open(self.path)
        return self._file.read(offset, SNAPSHOT_CHUNK_BYTES)

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None


@define(eq=False, repr=False)
class Snapshotter(Part):
    """Creates, sends and receives snapshots. `run` must be running as a task.

    `worker` is a thread used only for snapshots, because writing out a large store takes seconds. `store_worker` is the
    thread that flushes the store, so that staging a received snapshot never overlaps with a flush.
    """

    node: SnapshotNode
    links: Peers
    disk: Disk
    directory: Path
    worker: Worker
    store_worker: Worker
    _receiver: SnapshotReceiver = field(init=False)
    _transfers: dict[int, _Transfer] = field(factory=dict)
    _file: _SnapshotFile | None = None
    _free_at: float = 0.0
    """The earliest time at which the rate limit allows the next chunk to be sent."""
    _nursery: trio.Nursery | None = None
    """The nursery in which snapshot files are created. Creating one cannot be cancelled, so it may outlast this
    member's term as leader."""
    _leader: trio.Nursery | None = None

    def __attrs_post_init__(self) -> None:
        self._receiver = SnapshotReceiver(
            self.context, self.node, self.disk, self.directory, self.worker, self.store_worker
        )

    def send_to(self, member: int) -> None:
        """Start sending `member` a snapshot, unless a transfer to it is already under way.

        The outcome is reported through the node's `snapshot_sent` or `snapshot_failed`.
        """
        if member not in self._transfers:
            self._transfers[member] = _Transfer()
            if self._leader is not None:
                self._leader.start_soon(self._transfer, member, name="snapshot sender")
        self._transfers[member].is_wanted.set()

    @contextmanager
    def sending_in(self, nursery: trio.Nursery) -> Iterator[None]:
        """Run snapshot transfers in `nursery` during the block, which lasts for one term of leadership."""
        self._leader = nursery
        for member in self._transfers:
            nursery.start_soon(self._transfer, member, name="snapshot sender")
        try:
            yield
        finally:
            self._leader = None

    @property
    def held_index(self) -> int | None:
        """The index of the oldest snapshot that is being sent, if any. The entries after it will be needed next."""
        held = (one.file.index or one.file.min_index for one in self._transfers.values() if one.file is not None)
        return min(held, default=None)

    async def receive(self, link: Link, sender: int) -> None:
        """Receive a snapshot from the member `sender`, on a link whose hello is complete."""
        await self._receiver.receive(link, sender)

    def why_not_received(self) -> str:
        """Return why the last incoming snapshot was refused or failed, or an empty string if it is not needed."""
        return self._receiver.problem()

    async def run(self) -> None:
        """Serve until cancelled. Files that an earlier process left are removed first."""
        async with trio.open_nursery() as self._nursery:
            await run_on_worker(self.worker, partial(clean_snapshots, self.disk, self.directory, keep=0))
            await trio.sleep_forever()

    # The methods below send a snapshot to one member, and retry if that fails.

    async def _transfer(self, member: int) -> None:
        transfer = self._transfers[member]
        try:
            index = await self._try_while_wanted(member, transfer)
        finally:
            del self._transfers[member]
            self._release(transfer)
        if index is not None:
            self.node.snapshot_sent(member, index)

    async def _try_while_wanted(self, member: int, transfer: _Transfer) -> int | None:
        """Keep trying to send `member` a snapshot, and return its index once the member has installed it.

        Return None if Raft stops asking for a snapshot.

        S45: retries offer the same file, even if the log has since dropped the entries that follow it. A member that
        accepts such a file needs one more snapshot, but a member that keeps refusing does not cost a new copy of the
        store each time.
        """
        pause_s = RETRY_S
        life_s = FILE_LIFE_S
        while transfer.is_wanted.is_set():
            began = self.clock()
            file = transfer.file = transfer.file or self._use_file(life_s)
            try:
                return await self._deliver(member, file)
            except _FAILURES as error:
                self.log("snapshot.transfer.failed", member=member, error=error)
                if file.failure or self.clock() >= file.expires_at or isinstance(error, SnapshotOutdatedError):
                    self._release(transfer)
                    life_s = min(2 * life_s, _FILE_LIFE_S_MAX)
            # Back off exponentially, but wait at most four times as long as the attempt took (or four times `RETRY_S`).
            # A quick refusal is thus retried soon, and attempts that fail after much work take about a fifth of the
            # time.
            await trio.sleep(min(pause_s, 4 * max(RETRY_S, self.clock() - began)))
            pause_s = min(2 * pause_s, _RETRY_S_MAX)
            transfer.is_wanted = trio.Event()
            self.node.snapshot_failed(member)
            with trio.move_on_after(FILE_LIFE_S):
                await transfer.is_wanted.wait()
        return None

    async def _deliver(self, member: int, file: _SnapshotFile) -> int:
        """Send a snapshot. Return its index when `member` has installed it."""
        await file.is_made.wait()
        if file.failure is not None:
            raise SnapshotRejectedError(str(file.failure))
        if member in self.machine.removed - self.machine.members.keys():
            # S52: never send a snapshot to a removed member. The file may have been made after the removal, and contain
            # the new key for signing auth tokens.
            raise SnapshotRejectedError("the member was removed")
        link = await self.links.open_snapshot_link(member)
        source = _FileReader(self.disk, file.path)
        try:
            await self._send(link, member, file, source)
        finally:
            link.close()
            link.abort()
            self.worker.submit(source.close, ignore)
        return file.index

    async def _send(self, link: Link, member: int, file: _SnapshotFile, source: _FileReader) -> None:
        """Send the snapshot's header and chunks, and wait for the receiver's result, which may arrive early."""
        began = self.clock()
        term = self.node.raft_term
        self.log("snapshot.transfer.started", member=member, index=file.index, bytes=file.size_bytes)
        head = SnapshotHead(self.node.member_id, member, term, file.index, file.log_term, file.size_bytes)
        link.send(encode_snapshot_frame(head))
        outcome: SnapshotResult | CoordError = SnapshotRejectedError(
            "the snapshot transfer ended before the receiver reported a result"
        )

        async with trio.open_nursery() as nursery:

            async def listen() -> None:
                nonlocal outcome
                try:
                    frame = decode_snapshot_frame(await link.recv())
                    outcome = (
                        frame
                        if isinstance(frame, SnapshotResult)
                        else ProtocolViolation(
                            "the receiver of the snapshot sent an unexpected frame instead of its result"
                        )
                    )
                except (LinkClosed, ProtocolViolation) as error:
                    outcome = error
                nursery.cancel_scope.cancel()

            nursery.start_soon(listen)
            offset = 0
            while offset < file.size_bytes and link.closed is None:
                data = await run_on_worker(self.worker, partial(source.read, offset))
                await self._throttle(len(data))
                link.send(encode_snapshot_frame(SnapshotChunk(offset, data)))
                offset += len(data)
                await _wait_drained(link)
        if isinstance(outcome, CoordError):
            raise outcome
        if outcome.refusal:
            raise rejection_of(outcome.refusal)
        took_ms = round((self.clock() - began) * 1000, 1)
        self.log("snapshot.transfer.finished", member=member, index=file.index, bytes=file.size_bytes, ms=took_ms)

    async def _throttle(self, size_bytes: int) -> None:
        """Sleep until the rate limit allows sending a chunk of `size_bytes`.

        S6: all transfers share one rate limit, so that snapshots do not delay heartbeats on the network.
        """
        now = self.clock()
        starts = max(now, self._free_at)
        self._free_at = starts + size_bytes / SNAPSHOT_BYTES_PER_S
        await trio.sleep(starts - now)

    # The methods below manage the snapshot file, which concurrent transfers share.

    def _use_file(self, life_s: float) -> _SnapshotFile:
        """Return the current snapshot file, or start creating a new one if there is none or it is outdated.

        The caller counts as a user of the file until it calls `_release`.
        """
        file = self._file
        if file is None or (file.is_made.is_set() and self._is_outdated(file)):
            file = self._file = _SnapshotFile(self.store.applied_index)
            assert self._nursery is not None
            self._nursery.start_soon(self._make, file, life_s, name="snapshot file")
        file.users += 1
        return file

    def _is_outdated(self, file: _SnapshotFile) -> bool:
        # An expired file is replaced only if the store has advanced, because a new file for the same index would have
        # the same name.
        has_expired = self.clock() >= file.expires_at and self.store.applied_index > file.index
        return has_expired or file.index + 1 < self.node.first_index

    def _release(self, transfer: _Transfer) -> None:
        file, transfer.file = transfer.file, None
        if file is not None:
            file.users -= 1
            if not file.users and file.is_made.is_set():
                self._forget(file)

    async def _make(self, file: _SnapshotFile, life_s: float) -> None:
        began = self.clock()
        job = self.store.snapshot_job(self.directory)
        self.log("snapshot.file.started")
        try:
            await run_on_worker(self.worker, job.run)
            # S6: take the index and term from the job, which read them in the same transaction from which it copied the
            # store. The store may have moved on since.
            file.index = job.index
            file.log_term = job.term
            file.path = job.path
            file.size_bytes = await run_on_worker(self.worker, partial(_size, self.disk, job.path))
        except (DiskFullError, DamageError) as error:
            file.failure = error
            self.log("snapshot.file.failed", error=error)
        else:
            took_ms = round((self.clock() - began) * 1000, 1)
            self.log(
                "snapshot.file.finished", index=file.index, log_term=file.log_term, bytes=file.size_bytes, ms=took_ms
            )
        file.expires_at = self.clock() + life_s
        file.is_made.set()
        if not file.users or file.failure is not None:
            self._forget(file)

    def _forget(self, file: _SnapshotFile) -> None:
        if self._file is file:
            self._file = None
        if file.failure is None:
            self.worker.submit(partial(remove_if_there, self.disk, file.path), ignore)


async def _wait_drained(link: Link) -> None:
    """Wait until the link's send buffer has room. A closed link is ignored here, since the receiving task sees it."""
    try:
        await link.wait_drained(SNAPSHOT_CHUNK_BYTES)
    except LinkClosed:
        return


def _size(disk: Disk, path: Path) -> int:
    file = disk.open(path)
    try:
        return file.size()
    finally:
        file.close()
