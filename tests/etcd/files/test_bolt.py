"""bbolt's format: files of real releases are read, and what coord writes is read again. Damage is found and named."""

from __future__ import annotations

import random
import tracemalloc
from collections.abc import Iterable
from pathlib import Path

import pytest

from coord.errors import DamageError, DataDirError
from coord.etcd.files import bolt_pages
from coord.etcd.files.bolt_pages import BRANCH, HEAD, read_meta
from coord.etcd.files.bolt_reader import Bolt
from coord.etcd.files.bolt_writer import PAGE_BYTES
from coord.limits import MIB
from simulators.fuzz.etcd_files import check_trees, rows_for
from tests.etcd.files.files import RELEASES, contents, made, opened, real, written


def of(data: bytes) -> Bolt:
    return Bolt(lambda offset, length: data[offset : offset + length], len(data), "file")


@pytest.mark.parametrize("release", RELEASES)
def test_files_of_real_releases_are_read(release: str) -> None:
    bolt = of(real(release))
    bolt.check()
    found = contents(bolt)
    assert {b"key", b"lease", b"auth", b"authUsers", b"authRoles", b"meta", b"members", b"cluster"} <= found.keys()
    assert len(found[b"key"]) == (507 if release == "3.7" else 506), "a newer one keeps a delete for longer"
    assert [name for name, _ in found[b"authUsers"]] == [b"alice", b"guest", b"root"]
    assert len([value for _, value in found[b"key"] if len(value) > 4 * PAGE_BYTES]) == 1, "it fills several pages"
    # `etcdctl snapshot status` prints this.
    hashes = {"3.4": 0x9ADDB85F, "3.5": 0xE39029FC, "3.6": 0xBE86FF2B, "3.7": 0x517A11F6}
    assert bolt.short_hash() == hashes[release]


@pytest.mark.parametrize("seed", range(5))
def test_what_is_written_is_read_again(tmp_path: Path, seed: int) -> None:
    """Long keys make trees of several levels."""
    randomness = random.Random(seed)
    buckets = {
        name: [
            (key, randomness.randbytes(randomness.choice((0, 1, 100, 4000, 9000))))
            for key in sorted({randomness.randbytes(randomness.choice((1, 17, 900, 2000))) for _ in range(count)})
        ]
        for name, count in {b"empty": 0, b"one": 1, b"some": 40, b"many": 700}.items()
    }
    path = made(tmp_path / "file", buckets)
    assert contents(opened(path)) == dict(sorted(buckets.items()))
    data = path.read_bytes()
    meta = read_meta(data)
    assert meta is not None
    assert len(data) == meta.end * PAGE_BYTES
    branches = [page for page in range(3, meta.end) if HEAD.unpack_from(data, page * PAGE_BYTES)[:2] == (page, BRANCH)]
    assert len(branches) > 20


def test_the_newer_meta_page_counts_and_one_may_be_damaged(tmp_path: Path) -> None:
    data = bytearray(made(tmp_path / "file", {b"key": [(b"a", b"1")]}).read_bytes())
    data[:PAGE_BYTES] = bytes(PAGE_BYTES)
    assert contents(of(bytes(data))) == {b"key": [(b"a", b"1")]}


def test_each_damage_is_found_and_its_offset_named() -> None:
    whole = real("3.4")
    randomness = random.Random(1)
    for _ in range(50):
        data = bytearray(whole)
        place = randomness.randrange(2 * PAGE_BYTES, len(data))
        data[place] ^= 1 << randomness.randrange(8)
        with pytest.raises(DamageError, match=r"file is damaged.* at byte \d+"):
            of(bytes(data)).check()


@pytest.mark.parametrize(
    ("size", "why"),
    [
        (50_000, r"file is truncated: it ends at byte 50000 of 106496"),
        (106_496, "has no SHA-256 checksum at its end.*--skip-hash-check"),
        (106_500, "has no SHA-256 checksum at its end"),
    ],
)
def test_a_truncated_file_says_where_it_ends(size: int, why: str) -> None:
    with pytest.raises(DamageError, match=why):
        of(real("3.4")[:size]).check()


def test_a_file_whose_first_pages_are_wrong_says_so(tmp_path: Path) -> None:
    whole = made(tmp_path / "file", {b"key": []}).read_bytes()
    with pytest.raises(DamageError, match="corrupt or truncated in the page at byte 0;"):
        opened(written(tmp_path / "cut", whole[:50]))
    with pytest.raises(DamageError, match="corrupt or truncated in the page at byte 4096;"):
        opened(written(tmp_path / "damaged", bytes(PAGE_BYTES) + whole[PAGE_BYTES:5000].replace(b"\x02", b"\x03")))
    later = bytearray(whole)
    later[20] = 3
    body = bytes(later[16:72])
    later[72:80] = bolt_pages.fnv(body).to_bytes(8, "little")
    with pytest.raises(DataDirError, match="later cannot be read: it has version 3 of bbolt"):
        opened(written(tmp_path / "later", bytes(later)))


@pytest.mark.slow
def test_only_pages_that_are_not_full_are_in_memory(tmp_path: Path) -> None:
    tracemalloc.start()
    try:
        made(tmp_path / "file", {b"key": ((b"%08d" % number, bytes(1000)) for number in range(20_000))})
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (tmp_path / "file").stat().st_size > 20 * MIB > 4 * peak_bytes


def test_a_tree_with_a_cycle_is_refused(tmp_path: Path) -> None:
    """Only a file without a SHA-256 can have one, because etcd makes none."""
    data = bytearray(
        made(tmp_path / "file", {b"key": [(b"%04d" % number, b"x") for number in range(900)]}).read_bytes()
    )
    root = next(page for page in range(3, 99) if HEAD.unpack_from(data, page * PAGE_BYTES)[1] == BRANCH)
    # The first child of the root is now the root.
    data[root * PAGE_BYTES + 24 : root * PAGE_BYTES + 32] = root.to_bytes(8, "little")
    with pytest.raises(DamageError, match=rf"page {root} at byte {root * PAGE_BYTES}: "):
        contents(of(bytes(data)))


def test_a_file_of_another_format_is_not_accepted_as_bbolt(tmp_path: Path) -> None:
    with pytest.raises(AssertionError):
        opened(written(tmp_path / "file", b"coord-snapshot\r\n" + bytes(9000)))


@pytest.mark.parametrize(
    ("key_bytes", "sizes"), [(17, (0, 1, 2, *range(121, 127))), (900, range(40)), (5000, range(12))]
)
def test_trees_of_all_sizes_keep_bbolts_invariants(tmp_path: Path, key_bytes: int, sizes: Iterable[int]) -> None:
    for leaves in sizes:
        rows = list(rows_for(leaves, key_bytes))
        data = made(tmp_path / "file", {b"key": rows, b"meta": []}).read_bytes()
        check_trees(data)
        assert contents(of(data)) == {b"key": rows, b"meta": []}


def test_overlapping_rows_are_damage(tmp_path: Path) -> None:
    """A page of some MiB could else become rows of many GiB."""
    data = bytearray(made(tmp_path / "file", {b"key": [(b"a", b"1"), (b"b", b"2")]}).read_bytes())
    bolt_pages.ROW.pack_into(data, 3 * PAGE_BYTES + HEAD.size, 0, 2 * bolt_pages.ROW.size, 1, 3)
    with pytest.raises(DamageError, match=r"page 3 .* row 1 is not well-formed"):
        contents(of(bytes(data)))
