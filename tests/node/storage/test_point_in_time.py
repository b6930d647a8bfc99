"""The archives of a cluster with faults give back each state that its members had."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
import trio

from coord.errors import ApiError
from coord.limits import ARCHIVE_INTERVAL_S
from coord.node.node import Node
from coord.protocol.ops import Op
from coord.raft.types import Entry
from coord.store.offline.replay import RestorePoint
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster
from tests.node.storage.test_archiver import ARCHIVE
from tests.store.offline.test_replay import hashes, moved, state_of

OPTIONS = {"archive": ARCHIVE, "catch_up_entries": 20, "catch_up_entries_max": 40}


class StateRecorder:
    """Notes the state after each entry, on all members. All must have the same."""

    def __init__(self) -> None:
        self.states: dict[int, tuple[int, object]] = {}

    def watch(self, name: str, node: Node) -> None:
        take = node.applier.archive
        assert take is not None

        def note(entry: Entry) -> None:
            take(entry)
            state = node.machine.revision, hashes(node.machine)
            assert self.states.setdefault(entry[0], state) == state

        node.applier.archive = note

    def first_with(self, revision: int) -> object:
        """Return the hashes of the first state with a revision."""
        return next(hashed for _, (found, hashed) in sorted(self.states.items()) if found == revision)


async def work(cluster: ClusterRig, rng: random.Random) -> None:
    """Write through the leader, as long as there is one."""
    client = cluster.client(await cluster.leader())
    lease = rng.randrange(1, 2**60)
    try:
        with trio.move_on_after(5):
            await client.write(Op.LEASE_GRANT, [2, lease])
            for number in range(rng.randrange(20, 60)):
                key = b"key%d" % rng.randrange(10)
                await client.put(key, b"%d" % number, *([lease] if rng.random() < 0.2 else []))
                if rng.random() < 0.1:
                    await client.write(Op.DELETE_RANGE, [b"key3", b"key6"])
            await client.write(Op.COMPACT, [client.node.revision - rng.randrange(1, 20)])
    except ApiError:
        pass  # the leader has changed


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_each_revision_comes_back_equal_in_hash(seed: int, tmp_path: Path) -> None:
    """Leaders change, members lose power and get snapshots, leases end, and keys are compacted."""
    rng = random.Random(seed)
    recorder = StateRecorder()
    backups: list[Path] = []

    async def scenario(cluster: ClusterRig) -> None:
        for round_ in range(6):
            await work(cluster, rng)
            if round_ == 1:
                backups.append(back_up(cluster))
            victim = rng.choice([await cluster.leader(), *cluster.followers()])
            await cluster.kill(victim, power=rng.random() < 0.5)
            await work(cluster, rng)
            await trio.sleep(rng.randrange(5))
            await cluster.start(victim)
            await cluster.agree()
        await trio.sleep(3 * ARCHIVE_INTERVAL_S)
        (tmp_path / "archive").mkdir()
        for name in NAMES:
            copy_out(cluster, name, tmp_path / "archive")

    def back_up(cluster: ClusterRig) -> Path:
        host = cluster.hosts[cluster.followers()[0]]
        job = host.store.snapshot_job(Path("/data/backups"), is_backup=True)
        job.run()
        file = host.disk.open(job.path)
        path = tmp_path / job.path.name
        path.write_bytes(file.read(0, file.size()))
        return path

    cluster = play_on_cluster(scenario, options=OPTIONS, segment_bytes=8 * 1024, on_node=recorder.watch)
    logged = {name for host in cluster.hosts.values() for name, _ in host.log.records}
    assert logged >= {"archive.entries.missing", "snapshot.state.installed", "lease.batch.expired"}
    (file,) = backups
    index = int(file.stem.split("-")[1])
    revisions = sorted({revision for number, (revision, _) in recorder.states.items() if number > index})
    assert len(revisions) > 200
    for revision in rng.sample(revisions[1:], 12):
        at = tmp_path / str(revision)
        reached = moved(file, tmp_path / "archive", RestorePoint(revision=revision), at)
        assert hashes(state_of(reached.file, at)) == recorder.first_with(revision)


def copy_out(cluster: ClusterRig, name: str, path: Path) -> None:
    """Copy the archive of a simulated member to a real directory."""
    disk = cluster.hosts[name].disk
    for found in disk.list(ARCHIVE):
        file = disk.open(ARCHIVE / found)
        (path / found).write_bytes(file.read(0, file.size()))
        file.close()
