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
from coord.node.clients.outbox import Outbox
from coord.node.snapshots.backups import WAIT_S, Backups
from coord.store.engine import View
from coord.store.lmdb.engine import LmdbEngine
from coord.store.snapshot.file import no_pause, scan_snapshot
from coord.store.store import Store, open_store


class Worker:
    """Runs each job at once."""

    is_quick = True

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
class Bench:
    store: Store
    now: float = 0.0
    flushes: list[Callable[[], None]] = field(factory=list)
    client: Client = field(factory=Client)
    backups: Backups = field(init=False)

    def __attrs_post_init__(self) -> None:
        ids = iter(range(1, 100))
        self.backups = Backups(
            store=self.store,
            disk=self.store.disk,
            directory=self.store.directory / "backups",
            copier=Worker(),
            reader=Worker(),
            clock=lambda: self.now,
            wake=lambda: None,
            new_id=lambda: next(ids),
            log=lambda event, **fields: None,
            outbox=Outbox(),
            revision=lambda: 7,
            flush=self.flushes.append,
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
        data, size = b"", 1
        while len(data) < size:
            size, fragment = self.ask(backup, len(data))
            assert len(fragment) <= BACKUP_FRAGMENT_BYTES
            data += fragment
        return data


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    return Bench(open_store(RealDisk(), tmp_path, reserve_bytes=0))


def test_a_backup_has_all_that_was_applied_when_it_began(bench: Bench) -> None:
    bench.put(1, 3 * BACKUP_FRAGMENT_BYTES)
    backup = bench.begin()
    assert bench.ask(backup) == (0, b""), "the store lacks what is applied"
    bench.flush()
    bench.put(2, 10)
    bench.flush()
    data = bench.fetch(backup)
    left = [data]
    head = scan_snapshot(lambda length: _take(left, length), "backup")
    assert (head.index, head.size_bytes) == (1, len(data))
    assert bench.ask(backup, len(data)) == (len(data), b"")
    with pytest.raises(FailedPrecondition, match="begin a new one"):
        bench.ask(backup, len(data))


def test_a_backup_takes_no_space_on_the_node(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    def create(path: Path) -> Any:
        raise DiskFullError(f"create {path}: no space")

    bench.put(1, 3 * BACKUP_FRAGMENT_BYTES)
    backup = bench.begin()
    bench.flush()
    monkeypatch.setattr(bench.store.disk, "create", create)
    assert len(bench.fetch(backup)) > 3 * BACKUP_FRAGMENT_BYTES


def test_the_size_is_estimated_early_and_the_last_fragment_can_be_fetched_again(bench: Bench) -> None:
    for index in range(1, 201):
        bench.put(index, 10_000)
    backup = bench.begin()
    bench.flush()
    offsets = [0]
    for _ in range(4):
        size, fragment = bench.ask(backup, offsets[-1])
        assert bench.ask(backup, offsets[-1]) == (size, fragment), "its answer was lost"
        offsets.append(offsets[-1] + len(fragment))
    assert size == pytest.approx(2_000_000, rel=0.05)
    for offset in (offsets[1], offsets[-1] + 1):
        with pytest.raises(InvalidArgument, match=f"next fragment is at offset {offsets[-1]}"):
            bench.ask(backup, offset)
    assert bench.ask(backup, offsets[-1])[1], "a mistake does not end it"


def test_a_client_gets_an_empty_fragment_while_the_worker_is_busy(bench: Bench) -> None:
    bench.put(1, 10)
    backup = bench.begin()
    bench.flush()
    size, first = bench.ask(backup)
    copier, later = bench.backups.copier, LaterWorker()
    bench.backups.copier, bench.client.last = later, []
    bench.backups.fetch(bench.client, 1, backup, len(first))
    bench.backups.check()
    assert not bench.client.last
    bench.now += WAIT_S
    bench.backups.check()
    assert bench.client.last[2] == [backup, size, b""]
    assert bench.ask(backup, len(first)) == (size, b"")
    ((job, done),) = later.jobs
    copier.submit(job, done)
    assert b"head" in bench.ask(backup, len(first))[1]


def test_a_backup_learns_of_each_write_and_not_only_of_flushes(bench: Bench) -> None:
    """Between two flushes, it would else run at full speed."""
    given: list[Callable[[], int]] = []
    bench.store.new_backup_pause = lambda progress: given.append(progress) or no_pause  # type: ignore[func-returns-value]
    bench.store.backup_stream()
    (progress,) = given
    before = progress()
    bench.store.append(2, 0, b"record")
    assert progress() != before


def test_a_dropped_backup_releases_its_view(bench: Bench) -> None:
    bench.put(1, 10)
    bench.begin()
    bench.flush()
    assert isinstance(bench.store.engine, LmdbEngine)
    assert bench.store.engine._views
    bench.now += BACKUP_IDLE_S + 1
    bench.backups.check()
    assert not bench.store.engine._views


def test_a_store_that_was_closed_meanwhile_is_reported(bench: Bench) -> None:
    bench.put(1, 10)
    backup = bench.begin()
    bench.flush()
    bench.store.close()
    with pytest.raises(FailedPrecondition, match=r"no backup: .*take it again"):
        bench.fetch(backup)


def _take(left: list[bytes], length: int) -> bytes:
    data, left[0] = left[0][:length], left[0][length:]
    return data


def test_few_backups_are_open_and_none_for_long(bench: Bench) -> None:
    first, *_ = [bench.begin() for _ in range(BACKUPS_MAX)]
    with pytest.raises(ResourceExhausted):
        bench.begin()
    bench.flush()
    bench.now = BACKUP_IDLE_S
    assert bench.ask(first)[0] > 0
    bench.now += 1
    bench.backups.check()
    assert bench.ask(first)[0] > 0, "somebody still asks for it"
    bench.begin()


def test_a_store_that_cannot_flush_is_reported(bench: Bench) -> None:
    backup = bench.begin()
    bench.now = BACKUP_IDLE_S
    assert bench.ask(backup) == (0, b"")
    bench.now += 1
    with pytest.raises(FailedPrecondition, match="takes no changes"):
        bench.ask(backup)
    bench.flush()
    assert isinstance(bench.store.engine, LmdbEngine)
    assert not bench.store.engine._views, "nothing is read for nobody"


def test_a_full_disk_is_reported(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    def create(path: Path) -> Any:
        raise DiskFullError(f"create {path}: no space")

    backup = decode(bench.backups.begin(is_for_etcd=True))[0]
    monkeypatch.setattr(bench.store.disk, "create", create)
    bench.flush()
    with pytest.raises(FailedPrecondition, match=r"no backup: .*no space"):
        bench.ask(backup)
    assert bench.begin() != backup


def test_a_file_for_etcd_is_written_only_while_its_client_waits(bench: Bench) -> None:
    written: list[str] = []

    def write(view: View, file: File, rest: Callable[[], object]) -> None:
        file.write(0, [b"for etcd"])
        rest()
        written.append("all")

    bench.backups.write_for_etcd = write
    backup = decode(bench.backups.begin(is_for_etcd=True))[0]
    bench.flush()
    assert bench.ask(backup) == (8, b"for etcd")
    gone = decode(bench.backups.begin(is_for_etcd=True))[0]
    copier, bench.backups.copier = bench.backups.copier, LaterWorker()
    bench.flush()
    assert bench.ask(gone, 1) == (0, b""), "who asks for what is not there gives up"
    for job, done in bench.backups.copier.jobs:
        copier.submit(job, done)
    assert written == ["all"]
    assert not list((bench.store.directory / "backups").iterdir())
