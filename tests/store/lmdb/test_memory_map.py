"""Pages that a store has read do not stay in the process's memory, and can be read again."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from coord.limits import MIB, STORE_SCAN_MAPPED_BYTES_MAX
from coord.store.layout import RECORD_KEY
from coord.store.lmdb import memory_map
from coord.store.lmdb.memory_map import StoreMap, mapped_bytes
from coord.store.store import Store

RECORDS = 20_000
RECORD = bytes(range(256)) * 4
IS_KNOWN = sys.platform.startswith("linux")


def fill(store: Store) -> None:
    for revision in range(2, RECORDS + 2):
        store.append(revision, 0, RECORD)
    store.seal(1, 1)
    job = store.flush_job(1)
    assert job is not None
    job.run()
    store.flushed(job)


@pytest.mark.slow
def test_mapped_pages_are_released_and_can_be_read_again(
    directory: Path, open_lmdb: Callable[..., Store], monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(open_lmdb())
    store = open_lmdb()
    found = list(store.scan(0, RECORDS + 2))
    read = mapped_bytes() if IS_KNOWN else 0

    monkeypatch.setattr(memory_map, "STORE_MAPPED_BYTES_MAX", 0)
    assert StoreMap(directory).trim() is IS_KNOWN

    if IS_KNOWN:
        assert read - mapped_bytes() > RECORDS * len(RECORD) * 3 // 4
    assert list(store.scan(0, RECORDS + 2)) == found
    assert len(found) == RECORDS


def test_a_scan_may_add_little_to_what_was_mapped_before_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store_map = StoreMap(tmp_path)
    limits = []
    monkeypatch.setattr(StoreMap, "trim", lambda _, bytes_max: limits.append(bytes_max - STORE_SCAN_MAPPED_BYTES_MAX))
    for is_scanning, mapped in ((False, 1), (True, 2), (True, 3), (True, 4), (False, 5), (True, 6), (True, 7)):
        monkeypatch.setattr(memory_map, "mapped_bytes", lambda mapped=mapped: mapped)
        store_map.trim_scan(is_scanning=is_scanning)
    assert limits == [2, 2, 6]


def test_flushes_release_pages_unless_records_were_looked_up_lately(tmp_path, monkeypatch):
    store_map = StoreMap(tmp_path)
    trimmed_at = []
    monkeypatch.setattr(StoreMap, "trim", lambda _, bytes_max: trimmed_at.append(flushes))
    for flushes in sorted([*range(272)] * 2):
        store_map.trim_flushed(flushes, lookups=int(flushes >= 10))
    assert trimmed_at == [4, 8, 266, 270]


def test_only_lookups_in_the_file_are_counted(open_lmdb):
    store = open_lmdb()
    fill(store)
    list(store.scan(0, 10))
    assert store.file_lookups == 0
    for _ in range(2):
        store.read(2, 0)
        store.read_many([(2, 0)])
    assert store.file_lookups == 1, "the cache answers the others"
    store.read_many([(3, 0)])
    store.join_ends([RECORD_KEY.pack(4, 0)], [b""], [1])
    assert store.file_lookups == 3


def test_a_map_is_found_behind_a_symbolic_link(directory, open_lmdb, tmp_path):
    open_lmdb()
    (tmp_path / "link").symlink_to(directory)
    assert StoreMap(tmp_path / "link").trim(1) is IS_KNOWN


def test_a_small_map_is_not_released(
    directory: Path, open_lmdb: Callable[..., Store], monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(open_lmdb())
    monkeypatch.setattr(memory_map, "STORE_MAPPED_BYTES_MAX", 2**20 * MIB)
    assert not StoreMap(directory).trim()
    assert StoreMap(directory).trim(1) is IS_KNOWN


def test_a_store_that_is_not_open_has_no_map(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_map, "STORE_MAPPED_BYTES_MAX", 0)
    assert not StoreMap(tmp_path).trim()
