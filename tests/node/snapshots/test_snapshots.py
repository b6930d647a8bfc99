"""Snapshots between members: whole or rejected, one at a time, on their own link, without leftovers (S6, S45)."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import define, field
from trio import sleep

from coord.errors import DiskError
from coord.limits import KIB, MIB, PEER_PING_TIMEOUT_S
from coord.mvcc.backend import Table
from coord.node.snapshots import sender as snapshots_module
from coord.node.snapshots.sender import FILE_LIFE_S, RETRY_S, Snapshotter
from coord.protocol.peer.hello import Purpose
from coord.protocol.peer.messages import SnapshotReceived
from coord.protocol.peer.snapshot import (
    SnapshotChunk,
    SnapshotHead,
    SnapshotResult,
    decode_snapshot_frame,
    encode_snapshot_frame,
)
from coord.store.store import Store
from coord.testing.sim.backend import SimBackend
from coord.testing.sim.disk import SimDisk, SimFile
from coord.testing.sim.worker import SimWorker
from coord.transport.link import Link, LinkClosed
from tests.node import cluster_rig
from tests.node.fake_context import fake_context
from tests.node.peer_rig import PeerCluster, Rig, dial_as, play
from tests.store.hashes import state_hash
from tests.transport.helpers import cancelled_at

DIRECTORY = Path("/data/snapshots")
CHUNK_BYTES = 4 * KIB
NO_REMOVALS = SimpleNamespace(removed=set(), members={})


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots_module, "SNAPSHOT_CHUNK_BYTES", CHUNK_BYTES)


def fill(store: Store, entries: int, size: int) -> None:
    for index in range(store.applied_index + 1, store.applied_index + entries + 1):
        store.append(index + 1, 0, random.Random(index).randbytes(size))
        store.put_row(Table.META, b"revision", b"%d" % (index + 1))
        store.seal(index, 1 + index // 50)
    job = store.flush_job(1_000_000)
    assert job is not None
    job.run()
    store.flushed(job)


@define(eq=False)
class SnapshotMember:
    """A member with a store. It implements `SnapshotNode`, and installs each snapshot at once."""

    rig: Rig
    disk: SimDisk
    store: Store
    snapshotter: Snapshotter = field(init=False)
    raft_term: int = 7
    first_index: int = 1
    is_useful: bool = True
    asks_again: bool = False
    install_s: float = 0.0
    sent: list[tuple[int, int]] = field(factory=list)
    failed: list[int] = field(factory=list)
    received: list[SnapshotReceived] = field(factory=list)
    worker: SimWorker = field(init=False)
    term: trio.Nursery = field(init=False)

    async def lead(self) -> None:
        await sleep(0.001)  # until the snapshotter runs
        while True:
            async with trio.open_nursery() as self.term:
                with self.snapshotter.sending_in(self.term):
                    await trio.sleep_forever()

    @classmethod
    async def start(cls, cluster: PeerCluster, number: int, *, entries: int = 0, size: int = 1_000) -> SnapshotMember:
        [rig] = await cluster.start(number)
        disk = SimDisk(number)
        disk.make_directory(Path("/data"))
        store = SimBackend(disk, Path("/data/store"), number).open()
        if entries:
            fill(store, entries, size)
        member = cls(rig, disk, store)
        member.worker = SimWorker(random.Random(number))
        store_worker = SimWorker(random.Random(number + 100))
        member.snapshotter = Snapshotter(
            fake_context(store=store, machine=NO_REMOVALS, clock=trio.current_time, log=rig.log),
            node=member,
            links=rig.peers,
            disk=disk,
            directory=DIRECTORY,
            worker=member.worker,
            store_worker=store_worker,
        )
        rig.peers.snapshots = member.snapshotter
        for run in (member.worker.run, store_worker.run, member.snapshotter.run, member.lead):
            cluster.nursery.start_soon(run)
        return member

    @property
    def member_id(self) -> int:
        return self.rig.number

    @property
    def applied_index(self) -> int:
        return self.store.applied_index

    @property
    def files(self) -> list[str]:
        return self.disk.list(DIRECTORY) if self.disk.exists(DIRECTORY) else []

    def snapshot_received(self, message: SnapshotReceived, done: Callable[[bool], None]) -> None:
        self.received.append(message)

        async def install() -> None:
            await sleep(self.install_s)
            if self.is_useful:
                self.store.switch()
            done(self.is_useful)

        self.rig.cluster.nursery.start_soon(install)

    def snapshot_sent(self, member: int, index: int) -> None:
        self.sent.append((member, index))

    def snapshot_failed(self, member: int) -> None:
        self.failed.append(member)
        if self.asks_again:
            self.snapshotter.send_to(member)

    def events(self) -> list[str]:
        return [name for name in self.rig.log.names if name.startswith("snapshot.")]


async def pair(cluster: PeerCluster, **settings: Any) -> tuple[SnapshotMember, SnapshotMember]:
    leader = await SnapshotMember.start(cluster, 1, **({"entries": 100} | settings))
    follower = await SnapshotMember.start(cluster, 2)
    await sleep(0.5)
    return leader, follower


until = partial(cluster_rig.until, within_s=60, each_s=0.01)


def test_member_that_lags_gets_the_whole_state() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        leader.snapshotter.send_to(2)
        leader.snapshotter.send_to(2)
        await until(lambda: leader.sent)
        assert leader.sent == [(2, 100)]
        assert follower.received == [SnapshotReceived(1, 2, 7, 100, 3)]
        assert state_hash(follower.store) == state_hash(leader.store)
        await sleep(0.1)
        assert leader.files == follower.files == []
        assert leader.events() == [
            "snapshot.file.started",
            "snapshot.file.finished",
            "snapshot.transfer.started",
            "snapshot.transfer.finished",
        ]
        assert follower.events() == ["snapshot.receipt.started", "snapshot.receipt.finished"]
        # The link for messages stood all the time.
        assert not leader.rig.names("broken") + follower.rig.names("broken")
        assert leader.snapshotter.held_index is None

    play(scenario)


def test_files_are_synced_chunk_by_chunk(monkeypatch: pytest.MonkeyPatch) -> None:
    """One sync of the whole file would delay the syncs of the log."""
    unsynced: list[Path] = []
    write = SimFile.write

    def watched(file: SimFile, offset: int, buffers: Sequence[bytes]) -> None:
        unsynced.append(file.path)
        write(file, offset, buffers)

    monkeypatch.setattr(SimFile, "write", watched)

    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        leader.snapshotter.send_to(2)
        await until(lambda: leader.sent)
        assert state_hash(follower.store) == state_hash(leader.store)
        assert not [path for path in unsynced if path.is_relative_to(DIRECTORY)]

    play(scenario)


def test_a_transfer_requested_before_the_start_is_not_forgotten() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader = await SnapshotMember.start(cluster, 1, entries=100)
        leader.snapshotter.send_to(2)
        await SnapshotMember.start(cluster, 2)
        await until(lambda: leader.sent or leader.failed)

    play(scenario)


def test_the_log_is_held_while_the_file_is_made() -> None:
    """Making the file takes seconds under load. It is useless if the log has lost the entries that follow it."""

    async def scenario(cluster: PeerCluster) -> None:
        leader, _ = await pair(cluster)
        leader.worker.delay_s_max = 100.0
        leader.snapshotter.send_to(2)
        await until(lambda: "snapshot.file.started" in leader.events())
        assert "snapshot.file.finished" not in leader.events()
        assert leader.snapshotter.held_index == 100

    play(scenario)


def test_index_and_term_are_those_of_the_data_in_the_file() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        # The applier is ahead of what the store has flushed.
        leader.store.append(102, 0, b"later")
        leader.store.seal(101, 9)
        leader.snapshotter.send_to(2)
        await until(lambda: leader.sent)
        assert [(one.index, one.log_term) for one in follower.received] == [(100, 3)]

    play(scenario)


def test_two_members_share_one_file() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        third = await SnapshotMember.start(cluster, 3)
        await sleep(0.5)
        leader.snapshotter.send_to(2)
        leader.snapshotter.send_to(3)
        await until(lambda: leader.events().count("snapshot.transfer.started") == 2)
        assert len(leader.files) == 1
        assert leader.snapshotter.held_index == 100
        await until(lambda: len(leader.sent) == 2)
        assert leader.events().count("snapshot.file.finished") == 1
        assert state_hash(follower.store) == state_hash(third.store) == state_hash(leader.store)
        await sleep(0.1)
        assert leader.files == []

    play(scenario, size=3)


def test_a_snapshot_file_older_than_the_log_is_not_shared() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        third = await SnapshotMember.start(cluster, 3)
        await sleep(0.5)
        follower.install_s = 5.0
        leader.snapshotter.send_to(2)
        await until(lambda: follower.received)
        fill(leader.store, 50, 100)
        leader.first_index = 120
        leader.snapshotter.send_to(3)
        await until(lambda: len(leader.sent) == 2)
        assert sorted(leader.sent) == [(2, 100), (3, 150)]
        assert third.store.applied_index == 150
        await sleep(0.1)
        assert leader.files == []

    play(scenario, size=3)


def test_a_broken_transfer_is_reported_and_leaves_no_file() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster, entries=400)
        leader.snapshotter.send_to(2)
        await until(lambda: follower.files)
        broke_at = trio.current_time()
        cluster.network.reset("n1", "n2")
        await until(lambda: leader.failed)
        # It waits before it tries again, because consensus would ask without a pause.
        assert trio.current_time() - broke_at >= RETRY_S
        assert leader.failed == [2]
        assert not follower.received
        await sleep(FILE_LIFE_S + 1)
        assert leader.files == follower.files == []
        assert "snapshot.receipt.failed" in follower.events()
        assert "snapshot.transfer.failed" in leader.events()
        leader.snapshotter.send_to(2)
        await until(lambda: leader.sent)
        assert state_hash(follower.store) == state_hash(leader.store)

    play(scenario)


@pytest.mark.parametrize("offset", [100, 30_000, -50])
def test_corruption_in_transit_is_detected(offset: int) -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        follower.disk.observer = lambda operation: damage(operation)
        size = 0

        def damage(operation: str) -> None:
            nonlocal size
            if operation.startswith("sync received"):
                file = follower.disk.open(DIRECTORY / "received-1.part")
                size = file.size()
                place_of = offset % size
                flipped = bytes((file.read(place_of, 1)[0] ^ 1,))
                follower.disk.corrupt(DIRECTORY / "received-1.part", place_of, flipped)

        before = state_hash(follower.store)
        leader.snapshotter.send_to(2)
        await until(lambda: leader.failed)
        assert size > 60_000
        assert not follower.received
        assert state_hash(follower.store) == before
        follower.disk.observer = None
        leader.snapshotter.send_to(2)
        await until(lambda: leader.sent)
        assert state_hash(follower.store) == state_hash(leader.store)

    play(scenario)


def test_a_slow_receiver_does_not_block_raft_messages() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        follower.worker._delay_s_max = 2.0
        follower.install_s = 20.0
        leader.snapshotter.send_to(2)
        await until(lambda: leader.sent, within_s=600.0)
        assert state_hash(follower.store) == state_hash(leader.store)
        assert not leader.rig.names("broken")

    play(scenario)


def test_all_transfers_share_one_rate(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, _ = await pair(cluster)
        await SnapshotMember.start(cluster, 3)
        await sleep(0.5)
        leader.snapshotter.send_to(2)
        leader.snapshotter.send_to(3)
        await until(lambda: "snapshot.transfer.started" in leader.events())
        began = trio.current_time()
        await until(lambda: len(leader.sent) == 2)
        took_s = trio.current_time() - began
        size = leader.rig.log.of("snapshot.file.finished")[0]["bytes"]
        least_s = (2 * size - 2 * CHUNK_BYTES) / (100 * KIB)
        assert least_s <= took_s <= least_s + 0.5
        assert size > 100_000

    monkeypatch.setattr(snapshots_module, "SNAPSHOT_BYTES_PER_S", 100 * KIB)
    play(scenario, size=3)


def test_full_disk_is_reported_before_anything_is_sent() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        follower.disk.capacity_bytes = 64 * MIB
        leader.snapshotter.send_to(2)
        await until(lambda: leader.failed)
        assert follower.events() == ["snapshot.receipt.refused"]
        assert "free space" in leader.rig.log.of("snapshot.transfer.failed")[0]["error"].args[0]
        follower.disk.capacity_bytes = None
        leader.snapshotter.send_to(2)
        await until(lambda: leader.sent)

    play(scenario)


def test_a_disk_that_fills_up_or_fails_during_a_transfer() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        follower.disk.write_budget_bytes = 20_000
        leader.snapshotter.send_to(2)
        await until(lambda: leader.failed)
        assert follower.files == []
        follower.disk.write_budget_bytes = None
        await sleep(FILE_LIFE_S + 1)
        leader.disk.write_budget_bytes = 20_000
        leader.snapshotter.send_to(2)
        await until(lambda: len(leader.failed) == 2)
        assert "snapshot.file.failed" in leader.events()
        leader.disk.write_budget_bytes = None
        # An error of the disk that is not about space ends the node (law 7).
        follower.disk.fail_sync_at = 1
        leader.snapshotter.send_to(2)
        await sleep(60)

    with pytest.RaisesGroup(DiskError, flatten_subgroups=True):
        play(scenario)


@pytest.mark.parametrize(
    ("term", "applied", "why"),
    [(6, 0, "was sent in term 6, but this member is already in term"), (7, 100, "entries up to 100 are applied")],
)
def test_outdated_snapshot_is_not_fetched(term: int, applied: int, why: str) -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        if applied:
            fill(follower.store, applied, 10)
        leader.raft_term = term
        leader.snapshotter.send_to(2)
        await until(lambda: leader.failed)
        assert why in follower.rig.log.of("snapshot.receipt.refused")[0]["reason"]
        assert not follower.received

    play(scenario)


def test_snapshot_that_becomes_outdated_is_reported() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        follower.is_useful = False
        leader.snapshotter.send_to(2)
        await until(lambda: leader.failed)
        assert follower.received
        assert not follower.snapshotter._receiver.is_installing

    play(scenario)


def test_a_new_leaders_transfer_replaces_the_old_leaders() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster, entries=400)
        other = await SnapshotMember.start(cluster, 3, entries=500)
        await sleep(0.5)
        leader.snapshotter.send_to(2)
        await until(lambda: follower.files)
        # The old leader falls silent in the middle.
        cluster.network.stop("n1")
        other.raft_term = follower.raft_term = 8
        other.snapshotter.send_to(2)
        await until(lambda: other.sent)
        assert other.sent == [(2, 500)]
        assert [one.sender for one in follower.received] == [3]
        cluster.network.resume("n1")
        await until(lambda: leader.failed)
        assert follower.store.applied_index == 500
        assert follower.files == []

    play(scenario, size=3)


def test_a_second_snapshot_is_refused_during_an_installation() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        other = await SnapshotMember.start(cluster, 3, entries=500)
        await sleep(0.5)
        follower.install_s = 10.0
        leader.snapshotter.send_to(2)
        await until(lambda: follower.received)
        other.snapshotter.send_to(2)
        await until(lambda: other.failed)
        assert "being installed" in other.rig.log.of("snapshot.transfer.failed")[0]["error"].args[0]
        await until(lambda: leader.sent)
        assert follower.store.applied_index == 100

    play(scenario, size=3)


def test_the_senders_death_does_not_affect_an_installation() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        follower.install_s = 5.0
        leader.snapshotter.send_to(2)
        await until(lambda: follower.received)
        hash_before = state_hash(leader.store)
        cluster.kill(1)
        await sleep(10)
        assert state_hash(follower.store) == hash_before

    play(scenario)


def test_leader_that_steps_down_cancels_its_transfers() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster, entries=400)
        leader.snapshotter.send_to(2)
        await until(lambda: follower.files)
        leader.term.cancel_scope.cancel()
        await sleep(0.1)
        assert leader.files == follower.files == []

    play(scenario)


def test_a_transfer_to_an_unreachable_member_fails() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader = await SnapshotMember.start(cluster, 1, entries=10)
        await sleep(0.5)
        leader.snapshotter.send_to(2)
        leader.snapshotter.send_to(9)
        await until(lambda: len(leader.failed) == 2)
        await sleep(FILE_LIFE_S + 1)
        assert leader.files == []

    play(scenario)


def test_transfer_to_a_silent_member_times_out() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster, entries=400)
        leader.snapshotter.send_to(2)
        await until(lambda: follower.files)
        cluster.network.stop("n2")
        await until(lambda: leader.failed, within_s=PEER_PING_TIMEOUT_S + RETRY_S + 3)

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["full", "fills up", "hung", "cut off"])
def test_a_member_that_cannot_take_a_snapshot_costs_few_files_and_recovers_soon(cause: str) -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster, entries=30)
        follower.disk.capacity_bytes = 64 * MIB if cause == "full" else None
        follower.disk.write_budget_bytes = 20_000 if cause == "fills up" else None
        if cause == "hung":
            follower.worker.hang()
        elif cause == "cut off":
            cluster.network.cut("n1", "n2")
        leader.asks_again = True
        leader.snapshotter.send_to(2)
        for _ in range(17):
            await sleep(10)
            fill(leader.store, 5, 10)
            leader.first_index = leader.applied_index
        assert not leader.sent
        assert leader.events().count("snapshot.file.started") == (1 if cause == "hung" else 2)
        follower.disk.capacity_bytes = follower.disk.write_budget_bytes = None
        follower.worker.resume()
        cluster.network.heal()
        await until(lambda: leader.sent, within_s=10)
        await sleep(0.1)
        assert leader.files == []

    play(scenario)


def test_a_file_that_the_member_has_outgrown_is_not_offered_again() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader, follower = await pair(cluster)
        fill(follower.store, 100, 10)
        leader.snapshotter.send_to(2)
        await until(lambda: leader.failed)
        fill(leader.store, 50, 10)
        leader.snapshotter.send_to(2)
        await until(lambda: leader.sent == [(2, 150)], within_s=5)

    play(scenario)


HEAD = SnapshotHead(1, 2, 7, 100, 3, 5_000)


@pytest.mark.parametrize(
    "frames",
    [
        [b"rubbish"],
        [encode_snapshot_frame(SnapshotChunk(0, b"x"))],
        [encode_snapshot_frame(SnapshotHead(3, 2, 7, 100, 3, 5_000))],
        [encode_snapshot_frame(SnapshotHead(1, 3, 7, 100, 3, 5_000))],
        [encode_snapshot_frame(HEAD), b"rubbish"],
        [encode_snapshot_frame(HEAD), encode_snapshot_frame(HEAD)],
        [encode_snapshot_frame(HEAD), encode_snapshot_frame(SnapshotChunk(1, b"gap"))],
        [encode_snapshot_frame(HEAD), encode_snapshot_frame(SnapshotChunk(0, b""))],
        [encode_snapshot_frame(HEAD), encode_snapshot_frame(SnapshotChunk(0, bytes(5_001)))],
        [encode_snapshot_frame(HEAD), encode_snapshot_frame(SnapshotChunk(0, bytes(5_000)))],
    ],
)
def test_hostile_frames_end_the_transfer_alone(frames: list[bytes]) -> None:
    async def scenario(cluster: PeerCluster) -> None:
        follower = await SnapshotMember.start(cluster, 2)
        await sleep(0.1)
        link = await dial_as(cluster, 1, Rig(cluster, 1, boot=1).hello(2, Purpose.SNAPSHOT), 2)
        await link.recv()
        for frame in frames:
            link.send(frame)
        with trio.fail_after(10):
            await refused_or_closed(link)
        await sleep(0.1)
        assert follower.files == []
        assert not follower.received
        assert not follower.rig.log.of("peer.task.failed")

    play(scenario, size=3)


async def refused_or_closed(link: Link) -> None:
    try:
        while True:
            frame = decode_snapshot_frame(await link.recv())
            assert isinstance(frame, SnapshotResult)
            assert frame.refusal
    except LinkClosed:
        return


def test_start_removes_what_an_earlier_process_left() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader = await SnapshotMember.start(cluster, 1)
        leader.disk.make_directory(DIRECTORY)
        for name in ("received-7.part", "snapshot.part", f"snapshot-{1:020d}-{1:020d}.snapshot"):
            leader.disk.create(DIRECTORY / name).close()
        assert len(leader.files) == 3
        await sleep(1)
        assert leader.files == []

    play(scenario)


@define(eq=False)
class CutShort:
    """Cancels each transfer one step later than the one before."""

    taker: Snapshotter
    step: int = 0
    outcomes: list[bool] = field(factory=list)

    async def receive(self, link: Link, sender: int) -> None:
        self.step += 1
        self.outcomes.append(await cancelled_at(self.step, lambda: self.taker.receive(link, sender)))


@pytest.mark.slow
def test_receiving_cancelled_at_any_step_leaves_nothing() -> None:
    async def scenario(cluster: PeerCluster) -> None:
        leader = await SnapshotMember.start(cluster, 1, entries=30, size=1_000)
        follower = await SnapshotMember.start(cluster, 2)
        await sleep(0.5)
        cut = CutShort(follower.snapshotter)
        follower.rig.peers.snapshots = cut
        while not cut.outcomes or cut.outcomes[-1]:
            finished = len(leader.failed) + len(leader.sent)
            leader.snapshotter.send_to(2)
            await until(lambda finished=finished: len(leader.failed) + len(leader.sent) > finished)  # type: ignore[misc]
            leader.term.cancel_scope.cancel()
            await sleep(0.1)
            assert not follower.files + leader.files, f"step {cut.step}"
        assert cut.step > 20
        # A transfer that was cancelled late had already reached the node, which installs it even if the link ends.
        assert follower.store.applied_index == 30

    play(scenario)
