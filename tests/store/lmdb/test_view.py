"""A view stays one moment, and holds little of the store however long it is open (S6)."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coord.disk import RealDisk
from coord.errors import DiskFullError
from coord.limits import KIB, MIB
from coord.store.layout import RECORDS
from coord.store.lmdb import view as lmdb_view
from coord.store.store import Store, open_store

RECORDS_KEPT = 300
RECORD_BYTES = 3 * KIB


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    monkeypatch.setattr(lmdb_view, "HELD_BYTES", 2 * MIB)
    store = open_store(RealDisk(), tmp_path, reserve_bytes=0)
    replace_all(store, 1)
    yield store
    store.close()


def replace_all(store: Store, index: int) -> None:
    """Write new records, and remove those of the entry before. So the data stays as large as it is."""
    for sub in range(RECORDS_KEPT):
        store.append(index, sub, bytes([index]) * RECORD_BYTES)
    if index > 1:
        store.remove([(index - 1, sub) for sub in range(RECORDS_KEPT)])
    store.seal(index, 1)
    job = store.flush_job(index)
    assert job is not None
    job.run()
    store.flushed(job)


def churn(store: Store) -> None:
    """Write forty times the size of the data. A view that moves out gets the time for it."""
    for index in range(2, 42):
        replace_all(store, index)
        for thread in threading.enumerate():
            if thread.name == "coord-view":
                thread.join()


def test_a_view_that_pins_too_many_pages_continues_in_a_copy(store: Store) -> None:
    with store.engine.view() as view:
        wanted = list(view.pairs(RECORDS))
        pairs = view.pairs(RECORDS)
        begun = [next(pairs) for _ in range(50)]
        churn(store)
        assert store.space().size_bytes < 10 * MIB
        assert [*begun, *pairs] == wanted
        assert (view.applied, view.pair_count) == ((1, 1), RECORDS_KEPT)
        assert len(wanted) == RECORDS_KEPT
    assert not list(store.directory.glob("data.copy*"))


def test_the_copy_loses_its_name_before_it_is_freed(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    links = []
    monkeypatch.setattr(lmdb_view, "free_gradually", lambda file: (links.append(file.links()), file.close()))
    with store.engine.view():
        for index in range(2, 8):
            replace_all(store, index)
        for thread in threading.enumerate():
            if thread.name == "coord-view":
                thread.join()
    assert links == [0]


def test_a_view_of_a_store_that_only_grows_needs_no_copy(store: Store) -> None:
    with store.engine.view():
        for index in range(2, 6):
            store.append(index, 0, bytes(2 * MIB))
            store.seal(index, 1)
            job = store.flush_job(index)
            assert job is not None
            job.run()
            store.flushed(job)
        assert "coord-view" not in [thread.name for thread in threading.enumerate()]
        assert not list(store.directory.glob("data.copy*"))


def test_a_view_without_space_for_its_copy_fails_and_ends_its_transaction(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def create(path: Path) -> Any:
        raise DiskFullError(f"create {path}: no space")

    with store.engine.view() as view:
        monkeypatch.setattr(store.disk, "create", create)
        churn(store)
        assert store.space().size_bytes < 10 * MIB
        with pytest.raises(DiskFullError, match="no space"):
            next(view.pairs(RECORDS))


@pytest.mark.parametrize("commits", [0, 4])
def test_closing_the_store_ends_a_view_also_during_its_copy(store: Store, commits: int) -> None:
    with store.engine.view() as view:
        for index in range(2, 2 + commits):
            replace_all(store, index)
        store.close()
        with pytest.raises(DiskFullError, match="closed or replaced"):
            next(view.pairs(RECORDS))
    assert not list(store.directory.glob("data.copy*"))
