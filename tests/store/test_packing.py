"""The measure of a store's gaps, and the size of the steps of a repack (S46)."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from coord.errors import DamageError
from coord.limits import KIB, MIB
from coord.store.layout import RECORDS, seal_value
from coord.store.lmdb import packed_copy, packing
from coord.store.lmdb.env import open_databases, open_env
from coord.store.lmdb.packed_copy import PackedCopy, ReplacedFile
from coord.store.lmdb.packing import Losses, gap_bytes, is_sparse, pair_bytes, pairs_after
from coord.store.overlay import Segment


def key(number: int) -> bytes:
    return number.to_bytes(12, "big")


class File:
    def __init__(self, path: Path) -> None:
        self.env = open_env(path, 64 * MIB, sync=False)
        self.databases = open_databases(self.env)
        self.records = self.databases[RECORDS]

    def close(self) -> None:
        self.env.close()

    def fill(self, numbers: range, stored_bytes: int = 20) -> None:
        with self.env.begin(self.records, write=True) as txn:
            for number in numbers:
                assert txn.put(key(number), seal_value(key(number), bytes(stored_bytes - 4)), append=True)

    def remove(self, numbers: range) -> None:
        with self.env.begin(self.records, write=True) as txn:
            for number in numbers:
                txn.delete(key(number))

    def stat(self) -> dict[str, int]:
        with self.env.begin() as txn:
            return txn.stat(self.records)


@pytest.fixture
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[File]]:
    for module in (packing, packed_copy):
        monkeypatch.setattr(module, "REPACK_STEP_PAIRS", 10)
        monkeypatch.setattr(module, "REPACK_STEP_BYTES", 1000)
    with ExitStack() as stack:
        yield [stack.enter_context(closing(File(tmp_path / name))) for name in ("source", "copy")]


def copy_of(source: File, target: File) -> PackedCopy:
    return PackedCopy(source.env, source.databases, target.env, target.databases)


def finish(steps: Generator[None, None, int]) -> tuple[int, int]:
    """Return the number of pauses, and the result."""
    for pauses in range(10_000):
        try:
            next(steps)
        except StopIteration as end:
            return pauses, end.value
    pytest.fail("it does not end")


def test_a_pair_takes_its_bytes_and_a_head() -> None:
    assert (pair_bytes(b"key", None), pair_bytes(b"key", b"value")) == (0, 18)


@pytest.mark.parametrize(("in_use_bytes", "needed"), [(0, 4 * KIB), (2_000_000, 100_000)])
def test_a_store_is_measured_again_after_the_loss_of_a_twentieth(in_use_bytes: int, needed: int) -> None:
    losses = Losses()
    for name, lost_bytes in [("grown", -500), ("rows", 300), ("rows", -200), ("records", needed - 101)]:
        losses.add(name, lost_bytes)
    assert not losses.are_large(in_use_bytes)
    losses.add("grown", 1)
    assert losses.are_large(in_use_bytes)


@pytest.mark.parametrize(("packed_bytes", "least"), [(1000, 1500), (100, 500)])
def test_a_repack_must_save_a_share_and_some_pages(packed_bytes: int, least: int) -> None:
    assert is_sparse(least, packed_bytes, 100, 1.5)
    assert not is_sparse(least - 1, packed_bytes, 100, 1.5)


@pytest.mark.parametrize(
    ("stored_bytes", "last", "steps", "wanted"),
    [
        (20, b"", 1, range(0, 20, 2)),
        (20, key(4), 2, range(6, 46, 2)),
        (20, key(5), 1, range(6, 26, 2)),
        (20, key(58), 1, []),
        (20, key(59), 1, []),
        (250, b"", 1, range(0, 8, 2)),
        (250, b"", 2, range(0, 16, 2)),
    ],
)
def test_a_step_is_bounded_in_pairs_and_bytes(files, stored_bytes: int, last: bytes, steps: int, wanted: Any) -> None:
    source = files[0]
    source.fill(range(0, 60, 2), stored_bytes)
    with source.env.begin() as txn:
        assert [found for found, _ in pairs_after(txn, source.records, last, steps)] == list(map(key, wanted))


# Some of these sizes fill a page exactly, some are odd, and some need pages of their own.
@pytest.mark.parametrize(
    ("stored_bytes", "left"),
    [(18, 918), (19, 971), (250, 210), (998, 21), (1339, 21), (2018, 21), (2019, 21), (9000, 210)],
)
def test_the_measure_is_what_a_copy_saves(files, stored_bytes: int, left: int) -> None:
    source, target = files
    assert finish(gap_bytes(source.env, source.records)) == (0, 0)
    source.fill(range(2 * left), stored_bytes)
    source.remove(range(0, 2 * left, 2))
    copy = copy_of(source, target)
    while not copy.step():
        pass
    saved = (source.stat()["leaf_pages"] - target.stat()["leaf_pages"]) * source.stat()["psize"]
    assert finish(gap_bytes(source.env, source.records))[1] == saved


def test_the_measure_pauses_and_ignores_what_is_appended_meanwhile(files) -> None:
    source = files[0]
    source.fill(range(1000))
    source.remove(range(0, 1000, 2))
    pauses, gap = finish(gap_bytes(source.env, source.records))
    assert (pauses, gap > 0) == (12, True)
    steps = gap_bytes(source.env, source.records)
    next(steps)
    source.fill(range(1000, 1010), 2000)
    assert finish(steps) == (11, gap)


def test_the_measure_is_not_negative_if_values_grow_meanwhile(files) -> None:
    source = files[0]
    source.fill(range(100))
    steps = gap_bytes(source.env, source.records)
    next(steps)
    source.remove(range(50, 100))
    source.fill(range(50, 100), 1000)
    assert finish(steps)[1] == 0


def test_the_measure_ends_if_the_last_pairs_go_meanwhile(files) -> None:
    source = files[0]
    source.fill(range(100))
    steps = gap_bytes(source.env, source.records)
    next(steps)
    source.remove(range(40, 100))
    assert finish(steps)[0] == 0


@pytest.mark.parametrize("segment", [Segment(size_bytes=2000), Segment(dict.fromkeys(range(20), b""))])
def test_only_the_step_after_a_commit_copies_as_much_more(files, segment: Segment) -> None:
    source, target = files
    source.fill(range(100))
    copy = copy_of(source, target)
    counts = []
    for step in range(3):
        if step == 1:
            copy.committed(segment)
        assert not copy.step()
        assert not copy._changed
        counts.append(target.stat()["entries"])
    assert counts == [10, 40, 50]


def test_a_damaged_value_is_not_copied(files) -> None:
    source, target = files
    with source.env.begin(source.records, write=True) as txn:
        txn.put(key(1), b"no checksum")
    with pytest.raises(DamageError):
        copy_of(source, target).step()


def test_a_copy_that_lacks_a_pair_is_not_used(files) -> None:
    source, target = files
    source.fill(range(15))
    copy = copy_of(source, target)
    copy.step()
    target.remove(range(1))
    with pytest.raises(DamageError, match="14 entries"):
        copy.step()


def test_the_last_user_frees_a_replaced_file_once(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []
    monkeypatch.setattr(packed_copy, "close_env", calls.append)
    monkeypatch.setattr(packed_copy, "free_gradually", calls.append)
    replaced = ReplacedFile("env", "file", {"repack", "view"})
    for user in ("repack", "other view"):
        replaced.release(user)
    assert calls == []
    for user in ("view", "other view"):
        replaced.release(user)
    assert calls == ["env", "file"]
