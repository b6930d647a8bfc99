"""An entry that writes more than fits into memory goes to disk in parts, and stays all or nothing (S36, S39)."""

from __future__ import annotations

import errno
import shutil
import subprocess
import sys
import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from coord.disk import RealDisk, disk_error
from coord.errors import DiskError, DiskFullError
from coord.limits import KIB, MIB
from coord.mvcc.machine import StateMachine, read_entry
from coord.mvcc.slicing import run
from coord.store.layout import RECORDS
from coord.store.lmdb.engine import LmdbEngine
from coord.store.lmdb.memory_map import StoreMap
from coord.store.port import REVISION_MAX
from coord.store.store import FlushJob, Store, open_store
from simulators.stores.memory_backend import MemoryBackend
from tests.integration.releases import SECOND, unpack
from tests.kill_points import kill_at_every_step
from tests.mvcc.drawn_logs import entry_of
from tests.mvcc.rig import GRANT, PUT, TXN, frame

KEYS = [b"k%03d" % number for number in range(128)]
FILL = entry_of(frame(*[[0, PUT, None, [key, key * 32 * KIB]] for key in KEYS]))
COPIES = [[PUT, [key, b"", 0, False, True]] for key in KEYS]
"""They copy 16 MiB."""
ENTRIES = {
    "puts": entry_of(frame([0, GRANT, None, [60, 9]], *[[0, PUT, None, put] for _, put in COPIES])),
    "a transaction": entry_of(frame([0, GRANT, None, [60, 9]], [0, TXN, None, [[], COPIES, []]])),
}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.store.overlay.SPILL_BYTES", 2 * MIB)
    monkeypatch.setattr("coord.store.store.VALUE_CACHE_BYTES", 0)
    for module in ("overlay", "store"):
        monkeypatch.setattr(f"coord.store.{module}.FLUSH_BYTES", 256 * KIB)


def opened(directory: Path) -> tuple[Store, StateMachine]:
    store = open_store(RealDisk(), directory, reserve_bytes=0)
    machine = StateMachine(store)
    run(machine.load())
    if not machine.applied_index:
        machine.apply(1, 1, FILL)
        flush(store, machine)
    return store, machine


def flush(store: Store, machine: StateMachine) -> None:
    machine.flush_rows()
    store.seal(machine.applied_index, 1)
    commit(store, store.flush_job(machine.applied_index))


def commit(store: Store, job: FlushJob | None) -> None:
    assert job is not None
    job.run()
    store.flushed(job)


def copies_in(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.glob("data.copy*"))


def spills(store: Store, machine: StateMachine, entry: bytes) -> Iterator[Any]:
    """Apply the second entry, and yield its result after each spill."""
    applied, steps = machine.begin(2, 1, read_entry(2, entry), is_awaited=True)
    for _ in steps:
        if store.must_spill:
            commit(store, store.spill_job())
            yield applied
    machine.finish(2, 1)


@pytest.mark.slow
@pytest.mark.parametrize("entry", ENTRIES.values(), ids=ENTRIES)
def test_memory_and_transactions_stay_small(entry: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store, machine = opened(tmp_path)
    sizes = []
    honest = LmdbEngine.commit

    def measured(engine: LmdbEngine, segments: Any) -> None:
        sizes.append(sum(segment.size_bytes for segment in segments))
        honest(engine, segments)

    monkeypatch.setattr(LmdbEngine, "commit", measured)
    with closing(store):
        tracemalloc.start()
        try:
            *_, applied = spills(store, machine, entry)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert peak_bytes < 6 * MIB
        assert max(sizes) < MIB
        events = [(revision, list(events)) for revision, events in applied.events]
        assert events == list(machine.history(len(KEYS) + 2, machine.revision))


@pytest.mark.slow
@pytest.mark.parametrize("entry", ENTRIES.values(), ids=ENTRIES)
def test_neither_a_snapshot_nor_a_restart_finds_half_an_entry(entry: bytes, tmp_path: Path) -> None:
    store, machine = opened(tmp_path)
    with closing(store):
        steps = spills(store, machine, entry)
        next(steps), next(steps)
        with pytest.raises(DiskFullError, match="a very large log entry is being written"), store.engine.view():
            pass
    assert not copies_in(tmp_path)
    store, machine = opened(tmp_path)
    with closing(store):
        assert (store.applied_index, list(machine.leases())) == (1, [])
        assert len(list(store.scan(0, REVISION_MAX))) == len(KEYS)
        assert list(spills(store, machine, entry))
        flush(store, machine)
    store, machine = opened(tmp_path)
    reference = StateMachine(MemoryBackend())
    for index, data in enumerate((FILL, entry), 1):
        reference.apply(index, 1, data)
    with closing(store), store.engine.view() as view:
        assert (view.applied, list(machine.leases())) == ((2, 1), [(9, 60)])
        assert len(list(view.pairs(RECORDS))) == 2 * len(KEYS)
        assert list(store.scan(0, REVISION_MAX)) == list(reference.backend.scan(0, REVISION_MAX))


def spill(store: Store, index: int) -> None:
    """Spill 8 records of the entry `index`, whose revision is the same, in several transactions."""
    for sub in range(8):
        store.append(index, sub, bytes(300 * KIB))
    commit(store, store.spill_job())


def finish(store: Store, index: int) -> None:
    store.append(index, 8, b"last")
    store.seal(index, 1)
    commit(store, store.flush_job(index))


def with_one_entry(directory: Path) -> Store:
    store = open_store(RealDisk(), directory, reserve_bytes=0)
    finish(store, 1)
    return store


def state_of(directory: Path) -> tuple[int, int]:
    """Return the applied index and the number of records that a start finds."""
    with closing(open_store(RealDisk(), directory, reserve_bytes=0)) as store:
        return store.applied_index, len(list(store.scan(0, REVISION_MAX)))


def state_after_kill(directory: Path) -> tuple[int, int]:
    return state_of(shutil.copytree(directory, directory.with_name("killed"), dirs_exist_ok=True))


CONTINUE = """
import sys
from pathlib import Path
from coord.disk import RealDisk
from coord.store.store import open_store

for directory in map(Path, sys.argv[1:]):
    store = open_store(RealDisk(), directory, reserve_bytes=0)
    assert not hasattr(store, "spill_job"), "this is not 0.2"
    index = store.applied_index
    print(index, len(list(store.scan(0, 100))))
    store.append(index + 1, 0, b"next")
    store.seal(index + 1, 1)
    store.flush_job(index + 1).run()
    store.close()
"""


@pytest.mark.nightly
@pytest.mark.slow
def test_release_0_2_continues_after_a_kill_at_every_step(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tmp_path / "store"
    honest = LmdbEngine.commit

    def commit_and_step(engine: LmdbEngine, segments: Any) -> None:
        honest(engine, segments)
        engine.disk.sync_directory(directory)

    def apply() -> None:
        monkeypatch.setattr(LmdbEngine, "commit", commit_and_step)
        store = open_store(RealDisk(), directory, reserve_bytes=0)
        spill(store, 2)
        finish(store, 2)

    with_one_entry(directory).close()
    killed = []
    names = set()
    for step in kill_at_every_step(apply):
        names.update(copies_in(directory))
        killed.append(directory.rename(tmp_path / str(step)))
        with_one_entry(directory).close()
    links = {"data.copy.open.data.mdb", "data.copy.open.data.mdb-lock"}  # they exist while the store is being opened
    assert names == {"data.copy.spill", "data.copy.stand-in", *links}
    command = [*unpack(SECOND, tmp_path / "release").wrapper, sys.executable, "-c", CONTINUE, *killed]
    found = subprocess.check_output(command, text=True).splitlines()
    assert set(found) == {"1 1", "2 10"}
    assert not any(map(copies_in, killed))
    assert [state_of(path) for path in killed] == [(2, 2) if line == "1 1" else (3, 11) for line in found]


def test_a_sync_during_a_spill_covers_what_a_start_finds(tmp_path: Path) -> None:
    with closing(with_one_entry(tmp_path / "store")) as store:
        spill(store, 2)
        store.append(2, 8, b"last")
        store.seal(2, 1)
        assert store.flush_job(1) is None, "the end of this entry waits, and goes into the job of the next spill"
        for sub in range(64):
            store.append(3, sub, bytes(40 * KIB))
        job = store.spill_job()
        # Small segments share a transaction.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("coord.store.store.FLUSH_BYTES", 64 * MIB)
            commit(store, job)
        assert store.sync_job().index == 2
        assert state_after_kill(store.directory) == (2, 10)


def test_each_rename_is_synced_and_a_start_syncs_one_that_was_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[str] = []

    def record(owner: type, name: str) -> None:
        honest = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *arguments: calls.append(name) or honest(*arguments))

    with closing(with_one_entry(tmp_path)) as store:
        record(RealDisk, "rename"), record(RealDisk, "sync_directory"), record(LmdbEngine, "sync")
        spill(store, 2)
        finish(store, 2)
    state_of(tmp_path)
    assert calls == ["rename", "sync_directory", "sync", "rename", "sync_directory", "sync_directory"]


def test_a_snapshot_replaces_a_spill(tmp_path: Path) -> None:
    with closing(with_one_entry(tmp_path / "store")) as store:
        with closing(store.engine.stage()) as stage:
            spill(store, 2)
            stage.finish(5, 1)
        store.switch()
        assert not copies_in(store.directory)
        finish(store, 6)
        assert state_after_kill(store.directory) == (6, 1)


def fail_with_full_disk(_: RealDisk, source: Path, __: Path) -> None:
    raise disk_error("rename", source, OSError(errno.ENOSPC, "No space left on device"))


@pytest.mark.parametrize(("name", "fault"), [("free_bytes", lambda *_: 0), ("rename", fail_with_full_disk)])
def test_a_spill_waits_for_space(name: str, fault: Any, tmp_path: Path) -> None:
    with closing(with_one_entry(tmp_path / "store")) as store:
        store.append(2, 0, bytes(3 * MIB))
        job = store.spill_job()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(RealDisk, name, fault)
            with pytest.raises(DiskFullError):
                commit(store, job)
        commit(store, job)
        assert state_after_kill(store.directory) == (1, 1)
        finish(store, 2)
        assert state_after_kill(store.directory) == (2, 3)


def test_a_commit_is_not_repeated_if_its_file_cannot_be_renamed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(with_one_entry(tmp_path)) as store:
        spill(store, 2)
        monkeypatch.setattr(RealDisk, "rename", fail_with_full_disk)
        with pytest.raises(DiskError) as raised:
            finish(store, 2)
        assert not isinstance(raised.value, DiskFullError)
    assert state_of(tmp_path) == (1, 1)


def test_a_shutdown_does_not_wait_for_the_copy(tmp_path: Path) -> None:
    with closing(with_one_entry(tmp_path)) as store:
        store.end_jobs()
        with pytest.raises(DiskFullError):
            spill(store, 2)
        assert not copies_in(tmp_path)


def test_the_map_is_still_trimmed_after_a_spill(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.store.lmdb.memory_map.STORE_MAPPED_BYTES_MAX", 0)
    with closing(with_one_entry(tmp_path)) as store:
        spill(store, 2)
        finish(store, 2)
        assert StoreMap(tmp_path).trim() == (sys.platform == "linux")
