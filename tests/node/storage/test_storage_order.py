"""The order of disk writes: messages wait for their write (law 2), and flushes stay behind the own log (S3, S4)."""

from __future__ import annotations

from pathlib import Path

import pytest
from attrs import define, field

from coord.codec import encode
from coord.mvcc.machine import StateMachine
from coord.node.core.slow_requests import SlowRequests
from coord.node.storage.flusher import Flusher
from coord.node.storage.log_writer import LogWriter
from coord.observe.log import RecordingLog
from coord.protocol.entries import NOTHING, Frame, WritesHeader, encode_writes
from coord.protocol.ops import Op
from coord.protocol.peer.messages import AppendReply, RaftMessage
from coord.raft.log import RaftLog
from coord.raft.types import Entry, HardState
from coord.store.store import Store
from coord.testing.sim.backend import SimBackend
from coord.testing.sim.disk import SimDisk
from coord.wal.batch import SnapshotMark
from coord.wal.recovery import Recovery, recover
from tests.node.fake_context import fake_context
from tests.node.held_worker import HeldWorker

DIRECTORY = Path("/data")


@define(eq=False)
class WriterRig:
    """A log writer on a simulated disk. `sent` and `persisted` record its output."""

    disk: SimDisk = field(factory=lambda: SimDisk(1))
    worker: HeldWorker = field(factory=HeldWorker)
    sent: list[RaftMessage] = field(factory=list)
    persisted: list[tuple[int, int, HardState]] = field(factory=list)
    writer: LogWriter = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.disk.make_directory(DIRECTORY)
        wal, _ = recover(self.disk, DIRECTORY / "wal", 1, salt=lambda: 7, segment_bytes=64 * 1024)
        self.writer = LogWriter(
            fake_context(clock=lambda: 0.0, log=RecordingLog(), wake=lambda: None),
            wal=wal,
            worker=self.worker,
            preparer=HeldWorker(),
            persisted=lambda *completion: self.persisted.append(completion),
            send=self.sent.extend,
            observe_sync=lambda took_s: None,
            wake_for_requests=lambda: None,
            slow=SlowRequests(RecordingLog(), float, lambda: None),
        )

    def turn(self) -> None:
        self.writer.turn()

    def recovered(self) -> Recovery:
        image = self.disk.image()
        image.crash()
        return recover(image, DIRECTORY / "wal", 1, salt=lambda: 7, segment_bytes=64 * 1024)[1]


def entries(term: int, *indexes: int) -> list[Entry]:
    return [(index, term, b"%d/%d" % (term, index)) for index in indexes]


def reply(index: int) -> AppendReply:
    return AppendReply(1, 2, 1, index)


def test_a_message_is_sent_when_its_write_is_durable() -> None:
    """I7: if the acknowledgement left earlier, a crash could make the member forget what it acknowledged."""
    rig = WriterRig()
    rig.writer.append(entries(1, 1), HardState(1), [reply(1)])
    rig.turn()
    assert rig.sent == []
    rig.worker.work()
    assert rig.sent == [reply(1)]
    assert rig.recovered().last_index == 1


def test_message_without_a_write_waits_for_the_pending_one() -> None:
    rig = WriterRig()
    rig.writer.hold([reply(0)])
    assert rig.sent == [reply(0)]
    rig.writer.append(entries(1, 1), HardState(1))
    rig.turn()
    rig.writer.hold([reply(1)])
    rig.writer.append(entries(1, 2), HardState(1))
    rig.writer.hold([reply(2)])
    assert rig.sent == [reply(0)]
    rig.worker.work()
    assert rig.sent == [reply(0), reply(1)]
    rig.turn()
    rig.worker.work()
    assert rig.sent == [reply(0), reply(1), reply(2)]


@pytest.mark.parametrize(("size", "is_short"), [(4_000, True), (5_000, False)])
def test_a_short_write_is_starting_until_its_pass_or_its_job_ends(size: int, is_short: bool) -> None:
    rig = WriterRig()
    rig.writer.append([(1, 1, bytes(size))], HardState(1))
    rig.turn()
    assert rig.writer.is_starting == is_short
    rig.writer.loop.passes += 1
    assert not rig.writer.is_starting
    rig.writer.append(entries(1, 2), HardState(1))
    rig.worker.work()
    rig.turn()
    rig.worker.work()
    assert not rig.writer.is_starting


def test_a_write_that_begins_a_segment_is_not_short() -> None:
    rig = WriterRig()
    rig.writer.wal.prepare_job().run()
    assert rig.writer.wal.end_segment(1)
    rig.writer.append(entries(1, 1), HardState(1))
    rig.turn()
    assert rig.worker.jobs
    assert not rig.writer.is_starting


def test_a_vote_without_entries_is_persisted_before_the_reply() -> None:
    rig = WriterRig()
    rig.writer.append([], HardState(3, 2), [reply(0)])
    rig.turn()
    assert rig.sent == []
    rig.worker.work()
    assert rig.sent == [reply(0)]
    assert rig.recovered().hard_state == HardState(3, 2)


def test_overwritten_entries_are_not_written() -> None:
    rig = WriterRig()
    rig.writer.append(entries(1, 1, 2, 3), HardState(1))
    rig.turn()
    rig.writer.append(entries(1, 4, 5, 6), HardState(1))
    rig.writer.append(entries(2, 5), HardState(2))
    rig.worker.work()
    rig.turn()
    rig.worker.work()
    assert rig.persisted == [(1, 3, HardState(1)), (2, 5, HardState(2))]
    assert rig.recovered().entries == [*entries(1, 1, 2, 3, 4), *entries(2, 5)]


def test_entries_that_overwrite_more_than_the_queue_do_so_on_disk() -> None:
    rig = WriterRig()
    rig.writer.append(entries(1, 1, 2, 3), HardState(1))
    rig.turn()
    rig.writer.append(entries(1, 4), HardState(1))
    rig.writer.append(entries(2, 2), HardState(2))
    rig.worker.work()
    rig.turn()
    rig.worker.work()
    assert rig.recovered().entries == [*entries(1, 1), *entries(2, 2)]


def test_snapshot_marker_comes_behind_what_was_queued() -> None:
    """S6: the marker is durable when its callback runs. The log keeps the order of the queue."""
    rig = WriterRig()
    marked: list[Recovery] = []
    rig.writer.append(entries(1, 1, 2), HardState(1))
    rig.turn()
    rig.writer.append(entries(1, 3), HardState(1))
    rig.writer.mark(SnapshotMark(10, 2, b""), HardState(2, 0, 10), lambda: marked.append(rig.recovered()))
    rig.writer.append(entries(2, 11), HardState(2, 0, 10))
    for _ in range(3):
        assert not marked
        rig.worker.work()
        rig.turn()
    found = marked[0]
    assert found.snapshot == SnapshotMark(10, 2, b"")
    assert (found.start_index, found.entries) == (10, entries(2, 11))
    assert rig.writer.is_idle


@define(eq=False)
class FlusherRig:
    """A flusher with a simulated store, and a log whose durable end the test sets."""

    worker: HeldWorker = field(factory=HeldWorker)
    raft_log: RaftLog = field(factory=RaftLog)
    catch_up_entries: int = 5_000
    needed: int = 10**9
    medium: SimBackend = field(init=False)
    store: Store = field(init=False)
    machine: StateMachine = field(init=False)
    flusher: Flusher = field(init=False)

    def __attrs_post_init__(self) -> None:
        disk = SimDisk(1)
        disk.make_directory(DIRECTORY)
        self.medium = SimBackend(disk, DIRECTORY / "store", 1)
        self.store = self.medium.open()
        self.machine = StateMachine(self.store)
        self.flusher = Flusher(
            fake_context(
                store=self.store, machine=self.machine, clock=lambda: 0.0, log=RecordingLog(), wake=lambda: None
            ),
            raft_log=self.raft_log,
            worker=self.worker,
            release_wal=lambda index: None,
            observe_commit=lambda took_s: None,
            is_log_full=lambda: False,
            log_bytes=lambda: 0,
            needed_index=lambda: self.needed,
            on_flushed=lambda: None,
            sync_every_entries=1_000_000,
            catch_up_entries=self.catch_up_entries,
            catch_up_entries_max=10 * self.catch_up_entries,
            is_member_away=lambda: True,
        )

    def apply(self, last: int, *, durable: int, value_bytes: int = 0) -> None:
        while (index := self.raft_log.last_index + 1) <= last:
            body = encode([[0, int(Op.PUT), None, [b"k", (b"%d" % index).ljust(value_bytes)]]])
            data = encode_writes(WritesHeader(1, index, 128), [Frame(0, 0, "", NOTHING, body)])
            self.raft_log.append((index, 1, data))
            self.machine.apply(index, 1, data)
        self.raft_log.committed = self.raft_log.applied = last
        self.raft_log.persisted_index = durable

    def flush(self) -> list[int]:
        """Ask for a flush; return a list that gets the store's applied index when it is done."""
        done: list[int] = []
        self.flusher.flush(lambda: done.append(self.store.applied_index))
        self.flusher.turn()
        return done

    def work(self) -> None:
        while self.worker.jobs:
            self.worker.work()
            self.flusher.turn()


def test_the_store_never_flushes_beyond_the_durable_log() -> None:
    """S3: the others can commit entries that the own disk lacks. A power loss must not leave the store ahead of it."""
    rig = FlusherRig()
    rig.apply(3, durable=3)
    first = rig.flush()
    rig.work()
    assert first == [3]
    rig.apply(9, durable=5)
    second = rig.flush()
    rig.work()
    assert second == []
    assert rig.store.applied_index <= 5
    rig.raft_log.persisted_index = 9
    rig.flusher.turn()
    rig.work()
    assert second == [9]


def test_flush_is_done_though_more_is_applied_meanwhile() -> None:
    """A requested flush completes, even if the own disk is always behind what is applied."""
    rig = FlusherRig()
    rig.apply(9, durable=5)
    done = rig.flush()
    rig.apply(20, durable=12)
    rig.flusher.turn()
    rig.work()
    assert done == [9]


def test_flusher_pauses_while_the_store_is_switched() -> None:
    rig = FlusherRig()
    rig.apply(3, durable=3)
    rig.flusher.is_held = True
    done = rig.flush()
    assert not rig.worker.jobs
    assert not done
    rig.flusher.switched()
    assert done


def test_log_keeps_what_is_about_to_be_sent() -> None:
    """A member that gets a snapshot must not need another one right after it."""
    rig = FlusherRig(catch_up_entries=5)
    released: list[tuple[int, int]] = []
    for last, needed in ((20, 20), (40, 18), (60, 18), (100, 18), (120, 115)):
        rig.needed = needed
        rig.apply(last, durable=last)
        rig.flush()
        rig.work()
        released.append((last, rig.raft_log.base_index))
    assert released == [(20, 15), (40, 18), (60, 18), (100, 50), (120, 115)]


def test_log_of_large_entries_keeps_the_last_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.storage.flusher.LOG_BYTES_IN_MEMORY_MAX", 1_000)
    rig = FlusherRig(catch_up_entries=64)
    rig.apply(100, durable=100)
    rig.flush()
    rig.work()
    log = rig.raft_log
    assert 0 < log.size_bytes <= 1_000
    assert log.bytes_above(log.base_index) + len(log.slice(log.last_index, log.last_index)[0][2]) > 1_000, "no fewer"


@pytest.mark.parametrize(
    ("sizes", "kept"),
    [
        ([1_000_000] * 20, 16),
        ([50_000] * 200, 167),
        ([1_000_000] * 3 + [100] * 500 + [1_000_000] * 9, 512),
        ([1_000_000] + [50_000] * 160, 161),
        ([50_000] * 200 + [1_000_000], 168),
    ],
    ids=["large", "small", "small between large", "large first", "large last"],
)
def test_a_follower_keeps_more_bytes_of_large_entries(sizes: list[int], kept: int) -> None:
    """It may become the leader, and then a member that lacks a dozen large values must need no snapshot."""
    rig = FlusherRig()
    rig.flusher.is_member_away = lambda: False
    for index, size in enumerate(sizes, 1):
        rig.apply(index, durable=index, value_bytes=size)
    rig.flush()
    rig.work()
    assert rig.raft_log.last_index - rig.raft_log.base_index == kept


def test_log_may_grow_while_a_member_is_brought_up_to_date(monkeypatch: pytest.MonkeyPatch) -> None:
    """The member needs the entries written during its snapshot. Without them it would need another snapshot."""
    monkeypatch.setattr("coord.node.storage.flusher.LOG_BYTES_IN_MEMORY_MAX", 100)
    rig = FlusherRig(catch_up_entries=20)
    rig.needed = 30
    rig.apply(100, durable=100)
    rig.flush()
    rig.work()
    assert rig.raft_log.base_index == 30


@pytest.mark.parametrize(("needed", "kept"), [(90, 90), (30, 30), (2, 12)])
def test_log_of_large_entries_may_grow_while_a_member_is_brought_up_to_date(
    monkeypatch: pytest.MonkeyPatch, needed: int, kept: int
) -> None:
    """Even a few entries must stay if the member will ask for them. The log grows only while there is space."""
    rig = FlusherRig(catch_up_entries=200)
    rig.needed = needed
    rig.apply(100, durable=100)
    log = rig.raft_log
    monkeypatch.setattr("coord.node.storage.flusher.LOG_BYTES_IN_MEMORY_MAX", log.bytes_above(90))
    monkeypatch.setattr("coord.node.storage.flusher.LOG_BYTES_CATCHING_UP_MAX", log.bytes_above(12))
    rig.flush()
    rig.work()
    assert log.base_index == kept
