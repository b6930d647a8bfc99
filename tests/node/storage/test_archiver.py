"""The archive of a running node has each applied entry, whatever happens to the node and its disks."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import trio

from coord.errors import DiskError
from coord.limits import ARCHIVE_INTERVAL_S
from coord.mvcc.machine import StateMachine
from coord.node.core.ports import Done, Job
from coord.node.node import Node
from coord.raft.types import Entry
from coord.testing.sim.node import SimClient, SimHost, SimSettings
from coord.wal.archive.file import EntryChunk, fingerprint, fingerprints_match
from coord.wal.archive.reader import ArchiveReader
from coord.wal.archive.writer import list_files, open_file
from tests.node.cluster_rig import ClusterRig, play_on_cluster
from tests.node.conftest import play

ARCHIVE = Path("/data/archive")
OPTIONS = {"archive": ARCHIVE}
SEGMENT_BYTES = 8 * 1024


def chunks_of(host: SimHost) -> list[EntryChunk]:
    """Return what the archive of a machine holds."""
    found: list[EntryChunk] = []
    for name in list_files(host.disk, ARCHIVE):
        file, archive = open_file(host.disk, ARCHIVE / name.name)
        archive.origin()
        found += archive.chunks()
        file.close()
        assert name.first_index <= found[-1].first_index
    return found


def archived(host: SimHost) -> list[Entry]:
    """Return the entries in the archive of a machine. They follow each other, and are of one log."""
    found: list[Entry] = []
    for chunk in chunks_of(host):
        if found:
            assert chunk.first_index == found[-1][0] + 1
            assert fingerprints_match(chunk.before, fingerprint(found[-1]))
            assert chunk.before[1], "it is known, since the log has this entry"
        found += chunk.entries
    return found


async def write(node: Node, count: int, size_bytes: int = 300) -> None:
    """Put keys one after the other, so that each has an entry."""
    client = SimClient(node)
    for number in range(count):
        await client.put(b"key%d" % number, bytes(size_bytes))


class HeldWorker:
    """Does nothing, like a thread that hangs on a dead disk."""

    def submit(self, job: Job, done: Done) -> None: ...

    def close(self) -> bool:
        return False


class BrokenDisk:
    """Fails in every call."""

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def fail(*_: object) -> None:
            raise DiskError(f"{name} {ARCHIVE}: Input/output error")

        return fail


@pytest.mark.slow
def test_after_power_failures_the_archive_has_every_applied_entry_once() -> None:
    host = SimHost(3, SimSettings(options=OPTIONS, segment_bytes=SEGMENT_BYTES))
    seen: dict[int, Entry] = {}

    async def scenario(host: SimHost, node: Node) -> None:
        archiver = node.archiver
        assert archiver is not None
        take = node.applier.archive
        assert take is not None

        def note(entry: Entry) -> None:
            seen[entry[0]] = entry
            take(entry)

        node.applier.archive = note
        await write(node, 40)
        await trio.sleep(host.randomness.random() * 2 * ARCHIVE_INTERVAL_S)
        await write(node, 20)

    for _ in range(12):
        play(scenario, host)

    async def rest(host: SimHost, node: Node) -> None:
        await trio.sleep(3 * ARCHIVE_INTERVAL_S)

    play(rest, host)
    found = archived(host)
    assert len(found) > 12 * 60
    assert seen.items() <= {entry[0]: entry for entry in found}.items()
    assert host.log.of("archive.entries.missing") == []


@pytest.mark.slow
def test_the_log_keeps_its_segments_until_their_entries_are_archived() -> None:
    """S4: a node whose archive hangs loses nothing if it dies."""
    host = SimHost(1, SimSettings(options=OPTIONS, segment_bytes=SEGMENT_BYTES))

    async def scenario(host: SimHost, node: Node) -> None:
        assert node.archiver is not None
        node.archiver.worker = HeldWorker()
        await write(node, 300)
        await trio.sleep(3 * ARCHIVE_INTERVAL_S)
        assert node.store.synced_index > 200

    play(scenario, host)

    async def after(host: SimHost, node: Node) -> None:
        assert segments_of(node) > 10
        await write(node, 100)
        await trio.sleep(3 * ARCHIVE_INTERVAL_S)
        await write(node, 100)
        assert segments_of(node) < 10

    play(after, host)
    assert len(archived(host)) > 400
    assert host.log.of("archive.entries.missing") == []


def test_a_full_log_disk_does_not_wait_for_a_hanging_archive() -> None:
    """S16: a log without space takes no entries, so the archive would never give up."""

    async def scenario(host: SimHost, node: Node) -> None:
        assert node.archiver is not None
        node.archiver.worker = HeldWorker()
        await write(node, 200)
        assert segments_of(node) > 5
        node.archiver.is_log_full = lambda: True
        await write(node, 50)
        await trio.sleep(3 * ARCHIVE_INTERVAL_S)
        assert segments_of(node) <= 5

    play(scenario, SimHost(1, SimSettings(options=OPTIONS, segment_bytes=SEGMENT_BYTES)))


def test_a_broken_archive_disk_is_reported_and_does_not_stop_the_node() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        archiver = node.archiver
        assert archiver is not None
        await trio.sleep(2 * ARCHIVE_INTERVAL_S)
        disk, archiver.writer.disk = archiver.writer.disk, BrokenDisk()
        archiver.writer.close()
        await write(node, 100)
        await trio.sleep(2 * ARCHIVE_INTERVAL_S)
        assert errors_of(node) == [
            f"the archive of the Raft log is falling behind: create {ARCHIVE}: Input/output error"
        ]
        archiver.writer.disk = disk
        await trio.sleep(10)
        assert errors_of(node) == []
        assert archiver.pending_bytes == 0
        await write(node, 100)

    host = play(scenario, SimHost(1, SimSettings(options=OPTIONS)))
    assert len(host.log.of("archive.disk.failed")) == len(host.log.of("archive.disk.recovered")) == 1
    assert len(archived(host)) > 100


def test_an_archive_that_hangs_is_failing_long_before_it_has_a_gap() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        assert node.archiver is not None
        await trio.sleep(2 * ARCHIVE_INTERVAL_S)
        node.archiver.worker = HeldWorker()
        await write(node, 1)
        await trio.sleep(50)
        assert not node.archiver.is_failing
        await trio.sleep(20)
        assert node.archiver.is_failing
        assert "has been running for more than 60 s; check that disk" in errors_of(node)[0]

    play(scenario, SimHost(1, SimSettings(options=OPTIONS)))


def segments_of(node: Node) -> int:
    return node.log_writer.wal.statistics().segments


def errors_of(node: Node) -> list[str]:
    errors: list[str] = node.service.status()["errors"]
    return errors


def test_the_archiver_starts_a_new_file_when_its_files_are_removed() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        await write(node, 10)
        await trio.sleep(3 * ARCHIVE_INTERVAL_S)
        for name in host.disk.list(ARCHIVE):
            host.disk.remove(ARCHIVE / name)
        await write(node, 10)
        await trio.sleep(2 * ARCHIVE_INTERVAL_S)
        assert archived(host)[-1][0] == node.machine.applied_index

    play(scenario, SimHost(1, SimSettings(options=OPTIONS)))


@pytest.mark.slow
def test_an_archive_that_hangs_too_long_gets_a_gap_that_is_reported() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        archiver = node.archiver
        assert archiver is not None
        archiver._pending_bytes_max = 20_000
        await trio.sleep(2 * ARCHIVE_INTERVAL_S)
        archiver.worker = HeldWorker()
        for _ in range(5):
            await write(node, 100)
            await trio.sleep(ARCHIVE_INTERVAL_S)
            assert archiver.pending_bytes < 100_000
        (first, *_) = [event["first_index"] for event in host.log.of("archive.entries.missing")]
        last = [event["last_index"] for event in host.log.of("archive.entries.missing")][-1]
        assert archiver.missing == last - first + 1 > 300
        assert (
            f"to {last}, because the archive's disk accepted no writes for too long: make a new backup"
            in errors_of(node)[0]
        )
        # The log does not wait for it any more.
        assert segments_of(node) < 10
        assert archiver._gap_warning_until > 80_000
        archiver._gap_warning_until = 0  # a day later
        await trio.sleep(2 * ARCHIVE_INTERVAL_S)
        assert errors_of(node) == []

    play(scenario, SimHost(1, SimSettings(options=OPTIONS, segment_bytes=SEGMENT_BYTES)))


@pytest.mark.slow
def test_a_member_that_gets_a_snapshot_has_a_gap_that_is_reported() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        late = cluster.followers()[0]
        await trio.sleep(2 * ARCHIVE_INTERVAL_S)
        await cluster.kill(late)
        before = archived(cluster.hosts[late])[-1]
        await write(cluster.nodes[await cluster.leader()], 300)
        # A snapshot has only what is flushed. With the few entries that are kept here, it would need a second one.
        await trio.sleep(2)
        await cluster.start(late)
        await cluster.agree()
        await write(cluster.nodes[await cluster.leader()], 10)
        await cluster.agree()
        await trio.sleep(3 * ARCHIVE_INTERVAL_S)
        node = cluster.nodes[late]
        host = cluster.hosts[late]
        assert node.installation.installed == 1
        assert node.archiver is not None
        (gap,) = host.log.of("archive.entries.missing")
        assert gap["first_index"] == before[0] + 1
        assert node.archiver.missing == gap["last_index"] - before[0] > 200
        assert "the member received a snapshot instead of these entries" in errors_of(node)[0]
        # What it has after the gap fits the archives of the others.
        others = archived(cluster.hosts[await cluster.leader()])
        chunks = chunks_of(host)
        assert [entry for chunk in chunks for entry in chunk.entries] == [
            entry for entry in others if not gap["first_index"] <= entry[0] <= gap["last_index"]
        ]
        (after,) = [chunk for chunk in chunks if chunk.first_index == gap["last_index"] + 1]
        assert fingerprints_match(after.before, fingerprint(others[gap["last_index"] - 1]))

    options = {**OPTIONS, "catch_up_entries": 20, "catch_up_entries_max": 40}
    play_on_cluster(scenario, options=options, segment_bytes=SEGMENT_BYTES)


def test_a_chunk_names_the_revision_after_it_even_if_a_snapshot_follows_at_once() -> None:
    """A restore compares it with what it gets."""
    revisions = []

    async def scenario(host: SimHost, node: Node) -> None:
        archiver = node.archiver
        assert archiver is not None
        await trio.sleep(2 * ARCHIVE_INTERVAL_S)
        await write(node, 3)
        revisions.append(node.revision)
        machine = StateMachine(node.store)
        machine._cluster.cluster_id = node.cluster_id
        archiver.machine = machine
        await trio.sleep(2 * ARCHIVE_INTERVAL_S)

    host = play(scenario, SimHost(1, SimSettings(options=OPTIONS)))
    assert chunks_of(host)[-1].revision == revisions[0] > 1


def test_a_node_with_a_rolled_back_disk_archives_its_new_log(tmp_path: Path) -> None:
    """Nobody else has its log, so the archive then has two that differ. The newer one counts."""
    lives = count(1)

    def set_clock(_: str, node: Node) -> None:
        started_s = 1_000 * next(lives)
        assert node.archiver is not None
        node.archiver.wall_clock = lambda: started_s + trio.current_time()

    host = SimHost(2, SimSettings(options=OPTIONS, on_node=set_clock))

    async def scenario(host: SimHost, node: Node) -> None:
        await write(node, 30, size_bytes=host.randomness.randrange(10, 300))
        await trio.sleep(3 * ARCHIVE_INTERVAL_S)

    play(scenario, host)
    copy = host.image()
    play(scenario, host)
    ahead = {name: read_all(host, name) for name in host.disk.list(ARCHIVE)}
    host.roll_back(copy)
    for name in ahead.keys() - set(host.disk.list(ARCHIVE)):
        host.disk.create(ARCHIVE / name).write_synced(0, (ahead[name],))
    host.disk.sync_directory(ARCHIVE)
    seen: list[Entry] = []

    async def after(host: SimHost, node: Node) -> None:
        await scenario(host, node)
        assert (
            "because the member's data directory was rolled back to an older copy: make a new backup"
            in errors_of(node)[0]
        )
        seen.extend(node.raft.log.slice(node.raft.log.base_index + 1, node.machine.applied_index))

    play(after, host)
    play(scenario, host)
    for name in host.disk.list(ARCHIVE):
        (tmp_path / name).write_bytes(read_all(host, name))
    reader = ArchiveReader(tmp_path, cluster_of(host))
    found = [entry for chunk in reader.after(0, 0) for entry in chunk.entries]
    assert found[: len(seen)] == seen
    assert len(found) > len(seen) + 30


def read_all(host: SimHost, name: str) -> bytes:
    file = host.disk.open(ARCHIVE / name)
    return file.read(0, file.size())


def cluster_of(host: SimHost) -> int:
    _, archive = open_file(host.disk, ARCHIVE / host.disk.list(ARCHIVE)[0])
    return archive.origin().cluster_id


def test_a_node_without_the_option_has_no_archive() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        assert node.archiver is node.applier.archive is None
        await write(node, 3)
        await trio.sleep(3 * ARCHIVE_INTERVAL_S)
        assert not host.disk.exists(ARCHIVE)

    play(scenario)
