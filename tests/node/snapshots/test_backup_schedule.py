"""Members make backups by themselves: one after the other, and with a warning when there is none."""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import define, field

from coord.disk import disk_error
from coord.node.node import Node
from coord.store.snapshot.contents import Contents, inspect
from coord.testing.sim.disk import SimDisk
from coord.testing.sim.worker import SimWorker
from tests.node import cluster_rig
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster

pytestmark = pytest.mark.slow

DIRECTORY = Path("/backups")
INTERVAL_S = 200.0
BACKUP_S = 5.0
"""How long a backup takes here on average, if it is slow."""


@define(eq=False)
class BackupRecorder:
    """Notes who makes a backup when. It stands for the log of a schedule."""

    making: set[str] = field(factory=set)
    most: int = 0
    made: list[str] = field(factory=list)

    def follow(self, name: str, node: Node) -> None:
        log = node.backup_schedule.log

        def note(event: str, /, **fields: Any) -> None:
            log(event, **fields)
            if event == "backup.file.started":
                self.making.add(name)
                self.most = max(self.most, len(self.making))
            elif event in ("backup.file.finished", "backup.file.failed"):
                self.making.discard(name)
                self.made += [name] if event == "backup.file.finished" else []

        node.backup_schedule.log = note


until = partial(cluster_rig.until, each_s=0.5)


def with_directory(_: str, node: Node) -> None:
    node.env.disk.make_directory(DIRECTORY)


def play(scenario: Callable[[ClusterRig], Awaitable[None]], **settings: Any) -> ClusterRig:
    # Slow heartbeats, because an hour of them takes long.
    options = {"heartbeat_s": 1.0, "election_s": 10.0, "hash_check_interval_s": 0.0, "founds_newest": True}
    options |= {"backup_directory": DIRECTORY, "backup_interval_s": INTERVAL_S, "backups_kept": 2}
    return play_on_cluster(scenario, limit_s=1e6, **{"options": options, "on_node": with_directory, **settings})


def slow_down(cluster: ClusterRig, recorder: BackupRecorder, *names: str) -> None:
    """Let backups take long."""
    for name in names:
        worker = SimWorker(random.Random(name), BACKUP_S)
        cluster.nursery.start_soon(worker.run)
        cluster.nodes[name].backup_schedule.worker = worker
        recorder.follow(name, cluster.nodes[name])


def contents(cluster: ClusterRig, name: str, file: str) -> Contents:
    """Check a backup, and return what it holds."""
    opened = cluster.hosts[name].disk.open(DIRECTORY / file)
    offset = 0

    def read(length: int) -> bytes:
        nonlocal offset
        offset += length
        return opened.read(offset - length, length)

    return inspect(read, file)


def test_members_make_backups_one_after_the_other_though_the_leader_dies() -> None:
    recorder = BackupRecorder()

    async def scenario(cluster: ClusterRig) -> None:
        slow_down(cluster, recorder, *NAMES)
        await until(lambda: len(recorder.made) == 3, INTERVAL_S)
        assert sorted(recorder.made) == list(NAMES)
        leader = await cluster.leader()
        await until(lambda: bool(recorder.making), 2 * INTERVAL_S)
        await cluster.kill(leader)
        recorder.making.discard(leader)
        before = len(recorder.made)
        await until(lambda: set(recorder.made[before:]) == set(NAMES) - {leader}, 2 * INTERVAL_S)
        await cluster.start(leader)
        slow_down(cluster, recorder, leader)
        before = len(recorder.made)
        await until(lambda: set(recorder.made[before:]) == set(NAMES), 3 * INTERVAL_S)

    play(scenario)
    assert recorder.most == 1


def test_a_member_keeps_its_last_backups_and_all_other_files() -> None:
    others = ["coord-0000000000000001-n1-20260101T000000Z-5.snapshot", "notes.txt", "snapshot-1.snapshot", "x.part"]

    async def scenario(cluster: ClusterRig) -> None:
        disk = cluster.hosts["n1"].disk
        node = cluster.nodes["n1"]
        for name in others:
            disk.create(DIRECTORY / name).close()
        for number in range(4):
            await cluster.client("n1").put(b"key/%d" % number, b"value")
            made = len(cluster.hosts["n1"].log.of("backup.file.finished"))
            await until(lambda: len(cluster.hosts["n1"].log.of("backup.file.finished")) > made, 2 * INTERVAL_S)  # noqa: B023
        files = cluster.hosts["n1"].log.of("backup.file.finished")
        assert set(disk.list(DIRECTORY)) == {*others, *(fields["file"] for fields in files[-2:])}
        found = contents(cluster, "n1", files[-1]["file"])
        assert (found.keys, found.meta.revision) == (4, files[-1]["revision"])
        assert found.meta.revision == node.revision
        assert 0 <= node.service.status()["backupAgeSeconds"] < INTERVAL_S
        assert not node.warnings

    play(scenario)


def test_a_restarted_member_counts_from_its_last_backup() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        log = cluster.hosts["n2"].log
        await until(lambda: bool(log.of("backup.file.finished")), 60)
        await cluster.kill("n2", power=False)
        await trio.sleep(INTERVAL_S / 2)
        await cluster.start("n2")
        await until(lambda: cluster.nodes["n2"].backup_schedule.age_s >= INTERVAL_S / 2, 10)
        await trio.sleep(INTERVAL_S / 3)
        assert len(log.of("backup.file.finished")) == 1
        await until(lambda: len(log.of("backup.file.finished")) == 2, INTERVAL_S / 3)

    play(scenario)


def forbid(disk: SimDisk, patch: pytest.MonkeyPatch) -> None:
    def create(path: Path) -> None:
        error = PermissionError(errno.EACCES, "Permission denied")
        raise disk_error("create", path, error) from error

    patch.setattr(disk, "create", create)


def fill(disk: SimDisk, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(disk, "capacity_bytes", 0)


@pytest.mark.parametrize(
    ("harm", "remedy"),
    [
        (
            forbid,
            f"runs as user {os.geteuid()}: give that user write access. If the node's files belong to another user",
        ),
        (fill, "keep fewer backups"),
    ],
)
def test_a_backup_that_fails_is_reported_and_made_later(
    harm: Callable[[SimDisk, pytest.MonkeyPatch], None], remedy: str
) -> None:
    """The data of these nodes is on another disk than the backups."""

    async def scenario(cluster: ClusterRig) -> None:
        schedule = cluster.nodes["n1"].backup_schedule
        log = cluster.hosts["n1"].log
        await until(lambda: bool(log.of("backup.file.finished")), 60)
        disk = schedule.disk = schedule.store.disk = SimDisk()  # type: ignore[attr-defined]
        disk.make_directory(DIRECTORY)
        with pytest.MonkeyPatch.context() as patch:
            harm(disk, patch)
            await until(lambda: schedule.is_missed, INTERVAL_S + 60)
            assert remedy in log.of("backup.file.failed")[-1]["error"]
            assert remedy in cluster.nodes["n1"].service.status()["errors"][0]
            await cluster.client("n1").put(b"clients", b"go on")
            assert disk.list(DIRECTORY) == []
        await until(lambda: not schedule.is_missed, INTERVAL_S + 60)
        assert cluster.nodes["n1"].service.status()["errors"] == []
        assert len(disk.list(DIRECTORY)) == 1

    play(scenario)


def test_old_backups_that_stay_are_one_condition_until_they_can_be_removed() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        disk = cluster.hosts["n1"].disk
        log = cluster.hosts["n1"].log
        remove = disk.remove

        def refuse(path: Path) -> None:
            if path.name in [fields["file"] for fields in log.of("backup.file.finished")]:
                raise disk_error("remove", path, PermissionError(errno.EACCES, "Permission denied"))
            remove(path)

        cluster.nodes["n1"].backup_schedule.keep = 1
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(disk, "remove", refuse)
            await until(lambda: len(log.of("backup.file.kept")) == 2, 4 * INTERVAL_S)
        await until(lambda: bool(log.of("backup.file.pruned")), 2 * INTERVAL_S)
        _, end = [line for line in log.output.lines if b"backup.file.kept" in line]
        assert b'"count":2' in end

    play(scenario)


def test_a_missing_directory_is_not_made_because_its_disk_may_be_missing() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        node = cluster.nodes["n3"]
        await until(lambda: node.backup_schedule.is_missed, 60)
        assert node.service.status()["errors"] == [
            f"there is no backup: {DIRECTORY} does not exist: mount or create it, and let this node's user write there"
        ]
        assert node.service.status()["backupAgeSeconds"] == -1
        node.env.disk.make_directory(DIRECTORY)
        await until(lambda: not node.backup_schedule.is_missed and node.backup_schedule.age_s >= 0, 2 * INTERVAL_S)

    play(scenario, on_node=lambda name, node: None)


def test_a_stalled_backup_disk_is_reported_and_blocks_no_other_member() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        hanging = cluster.nodes["n1"]
        await until(lambda: all(node.backup_schedule.age_s >= 0 for node in cluster.nodes.values()), 60)
        hanging.backup_schedule.worker = SimWorker(random.Random(1))  # nobody runs its jobs
        await trio.sleep(1.9 * INTERVAL_S)
        assert hanging.backup_schedule.is_missed
        assert "a disk that is not responding" in hanging.service.status()["errors"][0]
        assert cluster.hosts["n1"].log.of("backup.schedule.late")
        assert not any(cluster.nodes[name].backup_schedule.is_missed for name in ("n2", "n3"))

    play(scenario)
