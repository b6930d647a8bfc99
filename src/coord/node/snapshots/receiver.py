"""Receives a snapshot from another member: fetches, verifies and stages it, and has it installed (S6).

Only one snapshot is received at a time. A new transfer replaces one that is still being fetched, because a sender that
dials again has given up on the earlier transfer. A snapshot that is already being installed is never interrupted.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

import trio
from attrs import define

from coord.disk import Disk, File, remove_if_there
from coord.errors import (
    CoordError,
    DamageError,
    DataDirError,
    DecodeError,
    DiskFullError,
    ProtocolViolation,
)
from coord.limits import PEER_PING_IDLE_S, SPACE_RESERVE_BYTES
from coord.node.core.context import Part
from coord.node.core.ports import ReceivingNode, Worker
from coord.node.storage.worker import ignore, run_on_worker
from coord.protocol.peer.messages import SnapshotReceived
from coord.protocol.peer.snapshot import (
    SnapshotChunk,
    SnapshotHead,
    SnapshotResult,
    decode_snapshot_frame,
    encode_snapshot_frame,
)
from coord.store.snapshot.file import PART_SUFFIX
from coord.transport.link import CLOSE_INVALID_DATA, Link, LinkClosed

APPLIED_ALREADY: Final = "are applied here already"
"""The ending of the text with which a member refuses an outdated snapshot. Senders match on it, so it must be the same
in all releases."""


class SnapshotRejectedError(CoordError):
    """This member rejects the snapshot, or did not get all of it. The text says why."""


class SnapshotOutdatedError(SnapshotRejectedError):
    """The snapshot is of no use, because the receiving member has already applied everything in it."""


def rejection_of(refusal: str) -> SnapshotRejectedError:
    """Return the exception that corresponds to the text with which another member refused a snapshot."""
    kind = SnapshotOutdatedError if refusal.endswith(APPLIED_ALREADY) else SnapshotRejectedError
    return kind(f"the member refused the snapshot: {refusal}")


@define(eq=False)
class _PartFile:
    """The partial file of a snapshot that is being received.

    All methods run on one worker thread, so they execute in the order of submission.
    """

    disk: Disk
    path: Path
    _file: File | None = None

    def create(self) -> None:
        self.disk.make_directory(self.path.parent)
        remove_if_there(self.disk, self.path)
        self._file = self.disk.create(self.path)

    def write(self, offset: int, data: bytes) -> None:
        assert self._file is not None
        # Sync each chunk as it is written. One large sync at the end would block the log's syncs for as long as it
        # takes.
        self._file.write_synced(offset, [data])

    def finish(self) -> None:
        assert self._file is not None
        self._file.sync()
        self._close()

    def discard(self) -> None:
        """Close and remove the file. This is safe even if the transfer was cancelled with a job still queued."""
        self._close()
        remove_if_there(self.disk, self.path)

    def _close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None


@define(eq=False, repr=False)
class SnapshotReceiver(Part):
    """Serves incoming links that carry a snapshot.

    `worker` writes the received file. `store_worker`, the thread that also flushes the store, stages it as a new store.
    """

    node: ReceivingNode
    disk: Disk
    directory: Path
    worker: Worker
    store_worker: Worker
    is_installing: bool = False
    """True from the moment the file is fully received until its installation succeeds, fails or proves needless."""
    _fetching: trio.CancelScope | None = None
    _count: int = 0
    _refused: tuple[int, str] = (0, "")

    async def receive(self, link: Link, sender: int) -> None:
        """Receive a snapshot from a link whose hello is done, and answer with the result."""
        try:
            # No timeout is needed here, because the link's pings detect a sender that has died.
            head = _read_head(decode_snapshot_frame(await link.recv()), sender, self.node.member_id)
        except (LinkClosed, ProtocolViolation) as error:
            self.log("snapshot.receipt.failed", member=sender, index=None, error=error)
            link.close(CLOSE_INVALID_DATA, str(error)[:100])
            return
        refusal = ""
        try:
            self._check_head(head)
            async with _kept_alive(link):
                await run_on_worker(self.worker, partial(self._check_space, head))
            # Check again that this snapshot is still acceptable, because another one may have arrived while the free
            # disk space was being checked.
            self._check_head(head)
        except SnapshotRejectedError as error:
            refusal = str(error)
            self.log("snapshot.receipt.refused", member=sender, index=head.index, term=head.term, reason=refusal)
        else:
            refusal = await self._fetch_and_install(link, head)
        self._refused = (
            (head.index, f"it could not install a snapshot from the leader: {refusal}") if refusal else (0, "")
        )
        link.send(encode_snapshot_frame(SnapshotResult(refusal)))

    def problem(self) -> str:
        """Return why the last snapshot was refused or failed, or an empty string if this member no longer needs it."""
        index, why = self._refused
        return why if index > self.node.applied_index else ""

    def _check_head(self, head: SnapshotHead) -> None:
        if head.term < self.node.raft_term:
            raise SnapshotRejectedError(
                f"the snapshot was sent in term {head.term}, but this member is already in term {self.node.raft_term}"
            )
        if head.index <= self.node.applied_index:
            raise SnapshotRejectedError(f"entries up to {self.node.applied_index} {APPLIED_ALREADY}")
        if self.is_installing:
            raise SnapshotRejectedError("another snapshot is being installed here")

    def _check_space(self, head: SnapshotHead) -> None:
        """Raise `SnapshotRejectedError` if the disk lacks the space for this snapshot. This call blocks.

        Space is needed for the file, for the store that is built from it, and as a reserve for deletes in the meantime
        (S16).
        """
        needed = 2 * head.size_bytes + SPACE_RESERVE_BYTES
        self.disk.make_directory(self.directory)
        free = self.disk.free_bytes(self.directory)
        if free < needed:
            raise SnapshotRejectedError(
                f"the snapshot needs {needed} bytes of disk space, but only {free} are free: free space, or enlarge "
                "the disk"
            )

    async def _fetch_and_install(self, link: Link, head: SnapshotHead) -> str:
        """Fetch and install the snapshot. Return why that failed, or an empty text."""
        if self._fetching is not None:
            self._fetching.cancel()
        scope = self._fetching = trio.CancelScope()
        self._count += 1
        self._refused = 0, ""
        # Give each transfer its own file name, because the cleanup of an earlier transfer may still delete that
        # transfer's file at any time.
        part = _PartFile(self.disk, self.directory / f"received-{self._count}{PART_SUFFIX}")
        began = self.clock()
        self.log(
            "snapshot.receipt.started", member=head.sender, index=head.index, term=head.term, bytes=head.size_bytes
        )
        refusal = "the snapshot was superseded by a newer one"
        try:
            with scope:
                await self._take(link, head, part, began)
                refusal = ""
        except (
            LinkClosed,
            ProtocolViolation,
            SnapshotRejectedError,
            DiskFullError,
            DamageError,
            DataDirError,
        ) as error:
            # These errors concern only the transfer or the received file, which may be damaged, too large or from a
            # newer release. This node's own data is untouched, so refuse the snapshot instead of stopping.
            refusal = str(error)
        finally:
            self.worker.submit(part.discard, ignore)
            if self._fetching is scope:
                self._fetching = None
        if refusal:
            self.log("snapshot.receipt.failed", member=head.sender, index=head.index, error=refusal)
        return refusal

    async def _fetch(self, link: Link, head: SnapshotHead, part: _PartFile) -> None:
        await run_on_worker(self.worker, part.create)
        offset = 0
        while offset < head.size_bytes:
            for data in await link.recv_many():
                frame = decode_snapshot_frame(data)
                if not isinstance(frame, SnapshotChunk) or frame.offset != offset or not frame.data:
                    raise ProtocolViolation(
                        f"the snapshot's next chunk must begin at byte {offset}, but a different frame arrived"
                    )
                if offset + len(frame.data) > head.size_bytes:
                    raise ProtocolViolation(
                        f"the snapshot is longer than the {head.size_bytes} bytes that were announced"
                    )
                await run_on_worker(self.worker, partial(part.write, offset, frame.data))
                offset += len(frame.data)

    async def _take(self, link: Link, head: SnapshotHead, part: _PartFile, began: float) -> None:
        async with _kept_alive(link) as nursery:
            await self._fetch(link, head, part)
            self._fetching = None
            self.is_installing = True
            nursery.start_soon(_listen, link)
            try:
                await self._install(head, part, began)
            finally:
                self.is_installing = False

    async def _install(self, head: SnapshotHead, part: _PartFile, began: float) -> None:
        await run_on_worker(self.worker, part.finish)
        job = self.store.install_job(part.path, head.index, head.log_term)
        if job is None:
            raise SnapshotRejectedError("this member has caught up in the meantime, and no longer needs the snapshot")
        await run_on_worker(self.store_worker, job.run)
        took_ms = round((self.clock() - began) * 1000, 1)
        self.log("snapshot.receipt.finished", member=head.sender, index=head.index, bytes=head.size_bytes, ms=took_ms)
        is_installed: list[bool] = []
        is_done = trio.Event()

        def done(outcome: bool) -> None:
            is_installed.append(outcome)
            is_done.set()

        message = SnapshotReceived(head.sender, head.to, head.term, head.index, head.log_term)
        self.node.snapshot_received(message, done)
        await is_done.wait()
        if not is_installed[0]:
            raise SnapshotRejectedError("this member no longer needs the snapshot")


def _read_head(frame: object, sender: int, own_id: int) -> SnapshotHead:
    if not isinstance(frame, SnapshotHead):
        raise DecodeError("a snapshot transfer must begin with the snapshot's header")
    # S2: a link may carry only messages from the member that dialed it, and only messages addressed to this member.
    if (frame.sender, frame.to) != (sender, own_id):
        raise ProtocolViolation(
            f"received a snapshot from member {frame.sender:x} for member {frame.to:x} on the connection of member "
            f"{sender:x}"
        )
    return frame


@asynccontextmanager
async def _kept_alive(link: Link) -> AsyncIterator[trio.Nursery]:
    """Send pongs on the link periodically for the duration of the block.

    Disk operations can take longer than the sender would wait on a silent link (S45).
    """
    failure: CoordError | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_keep_alive, link)
        try:
            yield nursery
        except CoordError as error:
            failure = error
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


async def _keep_alive(link: Link) -> None:
    while link.closed is None:
        await trio.sleep(PEER_PING_IDLE_S)
        link.pong()


async def _listen(link: Link) -> None:
    """Read and discard messages until the link closes.

    No more data is expected, and the installation continues even if the sender has gone.
    """
    try:
        while True:
            await link.recv_many()
    except LinkClosed:
        return
