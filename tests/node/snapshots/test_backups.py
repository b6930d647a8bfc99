"""A node hands out whole backups in small fragments. It holds few at a time, and none for a client that has gone."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from attrs import define, field

from coord.codec import decode
from coord.disk import File, RealDisk
from coord.errors import DiskFullError, FailedPrecondition, InvalidArgument, NodeError, ResourceExhausted
from coord.limits import BACKUP_FRAGMENT_BYTES, BACKUP_IDLE_S, BACKUPS_MAX
from coord.node.core.outbox import Outbox
from coord.node.snapshots.backups import WAIT_S, Backups
from coord.store.engine import View
from coord.store.lmdb.engine import LmdbEngine
from coord.store.snapshot.file import no_pause, scan_snapshot
from coord.store.store import Store, open_store
from tests.node.fake_context import fake_context


class Worker:
    """Runs each job at once."""

    def submit(self, job: Callable[[], Any], done: Callable[[BaseException | None], None], **_: Any) -> None:
        try:
            job()
        except NodeError as error:
            done(error)
        else:
            done(None)

    def close(self) -> bool:
        return True


class LaterWorker(Worker):
    """Keeps its jobs for the test."""

    def __init__(self) -> None:
        self.jobs: list[tuple[Callable[[], Any], Callable[[BaseException | None], None]]] = []

    def submit(self, job: Callable[[], Any], done: Callable[[BaseException | None], None], **_: Any) -> None:
        self.jobs.append((job, done))


@define(eq=False)
class Client:
    """A client's connection that keeps the last reply."""

    last: list[Any] = field(factory=list)

    def reply(self, reply: bytes) -> None:
        self.last = decode(reply)

    def notify(self, notification: bytes) -> None: ...

    def flush(self) -> None: ...

    def is_slow(self) -> bool:
        return False


@define(eq=False)
class BackupRig:
    store: Store
    now: float = 0.0
    flushes: list[Callable[[], None]] = field(factory=list)
    client: Client = field(factory=Client)
    backups: Backups = field(init=False)

    def __attrs_post_init__(self) -> None:
        ids = iter(range(1, 100))
        self.backups = Backups(
            fake_context(
                store=self.store,
                clock=lambda: self.now,
                wake=lambda: None,
                log=lambda event, **fields: None,
                outbox=Outbox(),
            ),
            disk=self.store.disk,
            directory=self.store.directory / "backups",
            copier=Worker(),
            reader=Worker(),
            new_id=lambda: next(ids),
            revision=lambda: 7,
            flush=self.flushes.append,
            on_end=lambda backup, failure: None,
        )

    def put(self, index: int, size: int) -> None:
        self.store.append(index, 0, bytes(size))
        self.store.seal(index, 1)

    def flush(self) -> None:
        if (job := self.store.flush_job(1_000)) is not None:
            job.run()
            self.store.flushed(job)
        while self.flushes:
            self.flushes.pop()()

    def begin(self) -> int:
        backup: int = decode(self.backups.begin())[0]
        return backup

    def ask(self, backup: int, offset: int = 0) -> tuple[int, bytes]:
        self.backups.fetch(self.client, 1, backup, offset)
        _, size, fragment = self.client.last[2]
        return size, fragment

    def fetch(self, backup: int) -> bytes:
        data = b""
        size = 1
        while len(data) < size:
            size, fragment = self.ask(backup, len(data))
            assert len(fragment) <= BACKUP_FRAGMENT_BYTES
            data += fragment
        return data


@pytest.fixture
def rig(tmp_path: Path) -> BackupRig:
    return BackupRig(open_store(RealDisk(), tmp_path, reserve_bytes=0))


def test_a_backup_has_all_that_was_applied_when_it_began(rig: BackupRig) -> None:
    rig.put(1, 3 * BACKUP_FRAGMENT_BYTES)
    backup = rig.begin()
    assert rig.ask(backup) == (0, b""), "the store lacks what is applied"
    rig.flush()
    rig.put(2, 10)
    rig.flush()
    data = rig.fetch(backup)
    left = [data]
    head = scan_snapshot(lambda length: _take(left, length), "backup")
    assert (head.index, head.size_bytes) == (1, len(data))
    assert rig.ask(backup, len(data)) == (len(data), b"")
    with pytest.raises(FailedPrecondition, match="start a new backup"):
        rig.ask(backup, len(data))


def test_a_backup_takes_no_space_on_the_node(rig: BackupRig, monkeypatch: pytest.MonkeyPatch) -> None:
    def create(path: Path) -> Any:
        raise DiskFullError(f"create {path}: no space")

    rig.put(1, 3 * BACKUP_FRAGMENT_BYTES)
    backup = rig.begin()
    rig.flush()
    monkeypatch.setattr(rig.store.disk, "create", create)
    assert len(rig.fetch(backup)) > 3 * BACKUP_FRAGMENT_BYTES


def test_the_size_is_estimated_early_and_the_last_fragment_can_be_fetched_again(rig: BackupRig) -> None:
    for index in range(1, 201):
        rig.put(index, 10_000)
    backup = rig.begin()
    rig.flush()
    offsets = [0]
    for _ in range(4):
        size, fragment = rig.ask(backup, offsets[-1])
        assert rig.ask(backup, offsets[-1]) == (size, fragment), "its answer was lost"
        offsets.append(offsets[-1] + len(fragment))
    assert size == pytest.approx(2_000_000, rel=0.05)
    for offset in (offsets[1], offsets[-1] + 1):
        with pytest.raises(InvalidArgument, match=f"next fragment is at offset {offsets[-1]}"):
            rig.ask(backup, offset)
    assert rig.ask(backup, offsets[-1])[1], "a mistake does not end it"


def test_a_client_gets_an_empty_fragment_while_the_worker_is_busy(rig: BackupRig) -> None:
    rig.put(1, 10)
    backup = rig.begin()
    rig.flush()
    size, first = rig.ask(backup)
    copier = rig.backups.copier
    later = LaterWorker()
    rig.backups.copier = later
    rig.client.last = []
    rig.backups.fetch(rig.client, 1, backup, len(first))
    rig.backups.check()
    assert not rig.client.last
    rig.now += WAIT_S
    rig.backups.check()
    assert rig.client.last[2] == [backup, size, b""]
    assert rig.ask(backup, len(first)) == (size, b"")
    ((job, done),) = later.jobs
    copier.submit(job, done)
    assert b"head" in rig.ask(backup, len(first))[1]


def test_a_backup_learns_of_each_write_and_not_only_of_flushes(rig: BackupRig) -> None:
    """Between two flushes, it would else run at full speed."""
    given: list[Callable[[], int]] = []
    rig.store.new_backup_pause = lambda progress: given.append(progress) or no_pause  # type: ignore[func-returns-value]
    rig.store.backup_stream()
    (progress,) = given
    before = progress()
    rig.store.append(2, 0, b"record")
    assert progress() != before


def test_a_dropped_backup_releases_its_view(rig: BackupRig) -> None:
    rig.put(1, 10)
    rig.begin()
    rig.flush()
    assert isinstance(rig.store.engine, LmdbEngine)
    assert rig.store.engine._views
    rig.now += BACKUP_IDLE_S + 1
    rig.backups.check()
    assert not rig.store.engine._views


def test_a_store_that_was_closed_meanwhile_is_reported(rig: BackupRig) -> None:
    rig.put(1, 10)
    backup = rig.begin()
    rig.flush()
    rig.store.close()
    with pytest.raises(FailedPrecondition, match=r"cannot create the backup: .*take the snapshot again"):
        rig.fetch(backup)


def _take(left: list[bytes], length: int) -> bytes:
    data = left[0][:length]
    left[0] = left[0][length:]
    return data


def test_open_backups_are_bounded_and_idle_ones_expire(rig: BackupRig) -> None:
    first, *_ = [rig.begin() for _ in range(BACKUPS_MAX)]
    with pytest.raises(ResourceExhausted):
        rig.begin()
    rig.flush()
    rig.now = BACKUP_IDLE_S
    assert rig.ask(first)[0] > 0
    rig.now += 1
    rig.backups.check()
    assert rig.ask(first)[0] > 0, "somebody still asks for it"
    rig.begin()


def test_a_store_that_cannot_flush_is_reported(rig: BackupRig) -> None:
    backup = rig.begin()
    rig.now = BACKUP_IDLE_S
    assert rig.ask(backup) == (0, b"")
    rig.now += 1
    with pytest.raises(FailedPrecondition, match="cannot write to its store"):
        rig.ask(backup)
    rig.flush()
    assert isinstance(rig.store.engine, LmdbEngine)
    assert not rig.store.engine._views, "nothing is read for nobody"


def test_a_full_disk_is_reported(rig: BackupRig, monkeypatch: pytest.MonkeyPatch) -> None:
    def create(path: Path) -> Any:
        raise DiskFullError(f"create {path}: no space")

    backup = decode(rig.backups.begin(is_for_etcd=True))[0]
    monkeypatch.setattr(rig.store.disk, "create", create)
    rig.flush()
    with pytest.raises(FailedPrecondition, match=r"cannot create the backup: .*no space"):
        rig.ask(backup)
    assert rig.begin() != backup


def test_a_file_for_etcd_is_written_only_while_its_client_waits(rig: BackupRig) -> None:
    written: list[str] = []

    def write(view: View, file: File, rest: Callable[[], object]) -> None:
        file.write(0, [b"for etcd"])
        rest()
        written.append("all")

    rig.backups.write_for_etcd = write
    backup = decode(rig.backups.begin(is_for_etcd=True))[0]
    rig.flush()
    assert rig.ask(backup) == (8, b"for etcd")
    gone = decode(rig.backups.begin(is_for_etcd=True))[0]
    copier, rig.backups.copier = rig.backups.copier, LaterWorker()
    rig.flush()
    assert rig.ask(gone, 1) == (0, b""), "who asks for what is not there gives up"
    for job, done in rig.backups.copier.jobs:
        copier.submit(job, done)
    assert written == ["all"]
    assert not list((rig.store.directory / "backups").iterdir())
