"""A repack gives back the space of removed data, and changes nothing else, whatever happens between its steps (S46)."""

from __future__ import annotations

import random
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import lmdb
import pytest

from coord.disk import RealDisk, RealFile
from coord.errors import DiskError, DiskFullError
from coord.limits import MIB, REPACK_RATIO
from coord.mvcc.backend import Table
from coord.store.layout import CONTENT, RECORDS
from coord.store.lmdb.packed_copy import PackedCopy
from coord.store.overlay import Segment
from coord.store.store import Store, open_store
from tests.kill_points import kill_at_every_step

Open = Callable[..., Store]
FILES = ["data.mdb", "lock.mdb"]


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("packing", "packed_copy"):
        monkeypatch.setattr(f"coord.store.lmdb.{module}.REPACK_STEP_PAIRS", 100)


def other_store(directory: Path) -> closing[Store]:
    return closing(open_store(RealDisk(), directory, map_bytes=256 * MIB, reserve_bytes=0))


def flush(store: Store) -> None:
    store.seal(store.applied_index + 1, 1)
    job = store.flush_job(store.applied_index + 1)
    assert job is not None
    job.run()
    store.flushed(job)


def make_sparse(store: Store) -> Store:
    for number in range(900):
        store.append(1, number, b"%d " % number * 50)
        store.put_row(Table.LEASES, b"%03d" % (number // 3), b"row")
    flush(store)
    store.remove([(1, number) for number in range(900) if number % 3])
    flush(store)
    return store


def steps(store: Store, ratio: float = REPACK_RATIO) -> Iterator[bool]:
    """Repack, and yield after each step whether it switched the files."""
    job = store.repack_job(ratio)
    while not job.is_done:
        job.run()
        yield job.switch()


def copying(store: Store) -> Iterator[bool]:
    """Return the remaining steps of a repack that has begun its copy."""
    rest = steps(store)
    while files(store) == FILES:
        next(rest)
    return rest


def files(store: Store) -> list[str]:
    return sorted(path.name for path in store.directory.iterdir())


def contents(store: Store) -> tuple[tuple[int, int], dict[str, list[Any]]]:
    with store.engine.view() as view:
        return view.applied, {name: list(view.pairs(name)) for name in CONTENT}


def fresh_bytes(store: Store, directory: Path) -> int:
    with other_store(directory) as fresh:
        stage = fresh.engine.stage()
        for name, pairs in contents(store)[1].items():
            stage.put(name, [key for key, _ in pairs], [value for _, value in pairs])
        stage.finish(1, 1)
        stage.close()
        fresh.switch()
        return fresh.space().in_use_bytes


@pytest.mark.slow
@pytest.mark.parametrize("table", [None, Table.LEASES])
@pytest.mark.parametrize("sizes", [[20], [250], [1_000], [1_400], [2_100], [0, 90, 700, 2_000, 9_000]], ids=str)
def test_the_space_stays_within_its_bound_while_data_goes(
    open_lmdb: Open, tmp_path: Path, sizes: list[int], table: Table | None
) -> None:
    store = open_lmdb()
    rng = random.Random(1)
    left = list(range(3_000 if sizes == [20] else 600))
    for number in left:
        if table is None:
            store.append(1, number, bytes(rng.choice(sizes)))
        else:
            store.put_row(table, b"%08d" % number, bytes(rng.choice(sizes)))
    flush(store)
    rng.shuffle(left)
    for _ in range(8):
        for number in [left.pop() for _ in range(len(left) // 6)]:
            if table is None:
                store.remove([(1, number)])
            else:
                store.put_row(table, b"%08d" % number, rng.choice([None, b""]))
        flush(store)
        if store.may_be_sparse and any(list(steps(store))):
            assert not any(steps(store, 1.05)), "a packed store is left alone"
        assert not store.may_be_sparse
        assert store.space().in_use_bytes <= 1.5 * fresh_bytes(store, tmp_path / "fresh")


@pytest.mark.parametrize("seed", range(3))
def test_commits_between_the_steps_reach_the_copy(open_lmdb: Open, tmp_path: Path, seed: int) -> None:
    store = make_sparse(open_lmdb())
    switches = 0
    with other_store(tmp_path / "twin") as twin:
        make_sparse(twin)
        for step, has_switched in enumerate(steps(store)):
            assert step < 50, "it ends, although each commit adds more than a usual step copies"
            switches += has_switched
            assert contents(store) == contents(twin)
            for one in (store, twin):
                rng = random.Random(f"{seed} {step}")
                one.remove(rng.sample([found[:2] for found in one.scan(0, 99)], 30))
                for sub in range(120):
                    one.append(2 + step, sub, rng.randbytes(20))
                    row = rng.choice([None, rng.randbytes(9)])
                    one.put_row(rng.choice([Table.META, Table.LEASES]), b"%03d" % rng.randrange(400), row)
                flush(one)
        assert switches == 1
        assert contents(open_lmdb()) == contents(twin)


@pytest.mark.slow
def test_a_start_after_a_kill_at_any_step_has_everything_and_repacks(directory: Path, tmp_path: Path) -> None:
    with other_store(tmp_path / "sparse") as store:
        wanted = contents(make_sparse(store))[1]
        before = store.space().in_use_bytes
    acknowledged = tmp_path / "acknowledged"

    def repack() -> None:
        with other_store(directory) as store:
            for _ in steps(store):
                flush(store)
                acknowledged.write_text(str(store.applied_index))
                store.disk.sync_directory(directory)

    def prepare() -> None:
        shutil.rmtree(directory, ignore_errors=True)
        shutil.copytree(tmp_path / "sparse", directory)
        acknowledged.write_text("2")

    prepare()
    were_packed = set()
    for _ in kill_at_every_step(repack):
        with other_store(directory) as store:
            assert files(store) == FILES
            assert contents(store) == ((int(acknowledged.read_text()), 1), wanted)
            assert store.may_be_sparse
            were_packed.add(not any(list(steps(store))))
            assert store.space().in_use_bytes < before * 0.6
        prepare()
    assert were_packed == {False, True}


def test_the_copy_and_then_its_name_are_synced_before_it_is_used(
    open_lmdb: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    """S4: in any other order, a power loss could leave a store that is older than the released log."""
    store = make_sparse(open_lmdb())
    calls = []
    rename = RealDisk.rename
    open_env = lmdb.open

    class Watched:
        def __init__(self, *arguments: Any, **options: Any) -> None:
            self._env = open_env(*arguments, **options)

        def __getattr__(self, name: str) -> Any:
            calls.append(name)
            return getattr(self._env, name)

    monkeypatch.setattr(lmdb, "open", Watched)
    monkeypatch.setattr(RealDisk, "rename", lambda disk, old, new: (calls.append(new.name), rename(disk, old, new)))
    monkeypatch.setattr(RealDisk, "sync_directory", lambda disk, path: calls.append("directory"))
    assert any(steps(store))
    assert calls[-4:] == ["begin", "sync", "data.mdb", "directory"]
    assert store.engine._env.flags()["sync"]


def test_a_view_outlives_two_repacks_and_then_frees_its_file(open_lmdb: Open) -> None:
    store = make_sparse(open_lmdb())
    wanted = contents(store)[1][RECORDS]
    old = store.engine._env
    with store.engine.view() as view:
        for sub in (0, 3):
            store.remove([(1, sub)])
            flush(store)
            assert sum(steps(store, 0)) == 1
        assert list(view.pairs(RECORDS)) == wanted
    with pytest.raises(lmdb.Error, match="closed"):
        old.stat()


@pytest.mark.parametrize("is_linked", [False, True])
def test_the_old_file_stays_whole_for_a_reader_or_a_hard_link(open_lmdb, tmp_path, monkeypatch, is_linked) -> None:
    monkeypatch.setattr("coord.store.large_files._FREED_BYTES", 4096)
    store = make_sparse(open_lmdb())
    link = tmp_path / "link"
    data = store.directory / "data.mdb"
    wanted = data.read_bytes()
    if is_linked:
        link.hardlink_to(data)
        assert any(list(steps(store)))
        assert link.read_bytes() == wanted
    else:
        with data.open("rb") as reader:
            assert any(list(steps(store)))
            assert reader.read() == wanted


def test_the_old_file_is_freed_in_steps_if_nobody_else_has_it(open_lmdb: Open, monkeypatch) -> None:
    monkeypatch.setattr("coord.store.large_files._FREED_BYTES", 64 * 1024)
    store = make_sparse(open_lmdb())
    sizes = []
    monkeypatch.setattr(RealFile, "truncate", lambda file, size: sizes.append(size))
    assert any(list(steps(store)))
    assert len(sizes) > 2 or sys.platform != "linux"


def test_a_change_of_the_last_copied_row_reaches_the_copy(open_lmdb: Open) -> None:
    store = make_sparse(open_lmdb())
    rest = copying(store)
    while not (last := store.engine._packed._left[Table.LEASES.value]):
        next(rest)
    store.put_row(Table.LEASES, last, b"changed")
    flush(store)
    assert any(list(rest))
    assert store.engine.rows(Table.LEASES)[last] == b"changed"


def test_a_snapshot_replaces_the_store_at_any_step(tmp_path: Path) -> None:
    for count in range(12):
        with other_store(tmp_path / str(count)) as store, make_sparse(store).engine.view():
            rest = steps(store)
            for _ in range(count + 1):
                has_ended = next(rest, None) is None
            with closing(store.engine.stage()) as stage:
                stage.finish(9, 2)
            store.switch()
            assert not any(rest)
            assert (files(store), store.engine.applied(), store.engine.record_count()) == (FILES, (9, 2), 0)
    assert has_ended


def test_half_an_entry_never_reaches_the_copy(open_lmdb: Open) -> None:
    store = make_sparse(open_lmdb())
    wanted = contents(store)
    rest = copying(store)
    store.engine.commit([Segment({2 << 32: b"half"}, index=2, term=1, is_spill=True)])
    with pytest.raises(DiskFullError, match="a very large log entry is being written"):
        list(rest)
    assert contents(open_lmdb()) == wanted


def raising(error: Exception) -> Callable[..., None]:
    def call(*_: object) -> None:
        raise error

    return call


@pytest.mark.parametrize(
    "fault",
    [
        (RealDisk, "free_bytes", lambda disk, path: MIB),
        (PackedCopy, "step", raising(lmdb.Error("mdb_txn_commit: Input/output error"))),
        (RealDisk, "rename", raising(DiskFullError("full"))),
    ],
    ids=lambda fault: fault[1],
)
def test_a_copy_that_fails_is_removed_and_made_again(
    open_lmdb: Open, monkeypatch: pytest.MonkeyPatch, fault: tuple[type, str, object]
) -> None:
    store = make_sparse(open_lmdb())
    wanted = contents(store)
    rest = copying(store)
    with monkeypatch.context() as patch:
        patch.setattr(*fault)
        with pytest.raises(DiskFullError):
            list(rest)
    assert (files(store), store.may_be_sparse) == (FILES, True)
    assert sum(steps(store)) == 1
    assert contents(store) == wanted


def test_a_failure_after_the_rename_ends_the_node(open_lmdb: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    store = make_sparse(open_lmdb())
    wanted = contents(store)
    with monkeypatch.context() as patch:
        patch.setattr(RealDisk, "sync_directory", raising(DiskFullError("full")))
        with pytest.raises(DiskError) as caught:
            list(steps(store))
    assert not isinstance(caught.value, DiskFullError)
    assert contents(open_lmdb()) == wanted
