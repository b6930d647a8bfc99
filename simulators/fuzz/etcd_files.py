"""Generates etcd's database files, and checks them without an etcd. A failed check raises `AssertionError`."""

from __future__ import annotations

import random
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from coord.disk import RealDisk
from coord.etcd.encoding.protobuf import write
from coord.etcd.files.bolt_pages import BRANCH, BUCKET, CHILD, ENTRY_BYTES, HEAD, HEAD_BYTES, LEAF, ROW, read_meta
from coord.etcd.files.bolt_reader import Bolt, Pair
from coord.etcd.files.bolt_writer import PAGE_BYTES, BoltWriter
from coord.etcd.files.from_etcd import EtcdView
from coord.types import PermissionType

_FIRST_PAGE_OF_TREES = 3


def written(path: Path, buckets: dict[bytes, Iterable[Pair]]) -> bytes:
    """Write a file of bbolt, and return its content."""
    file = RealDisk().create(path)
    writer = BoltWriter(file)
    for name, rows in buckets.items():
        writer.bucket(name).extend(rows)
    writer.finish()
    file.close()
    return path.read_bytes()


def rows_for(leaves: int, key_bytes: int) -> Iterator[Pair]:
    """Yield rows that fill a leaf each. Longer keys make a higher tree."""
    for number in range(leaves):
        yield number.to_bytes(key_bytes, "big"), bytes(PAGE_BYTES // 2)


def check_trees(data: bytes) -> None:
    """Check what bbolt takes for granted of a file. This shares no code with coord's reader."""
    meta = read_meta(data)
    assert meta is not None
    used: list[int] = []
    roots = [meta.root]

    def walk(page: int, is_root: bool) -> tuple[list[bytes], int]:
        """Return the keys below a page, and its height."""
        start = page * PAGE_BYTES
        own, kind, count, more = HEAD.unpack_from(data, start)
        assert (own, kind) in ((page, LEAF), (page, BRANCH)), f"page {page} is no part of a tree"
        used.extend(range(page, page + more + 1))
        heads = range(start + HEAD_BYTES, start + HEAD_BYTES + count * ENTRY_BYTES, ENTRY_BYTES)
        keys: list[bytes] = []
        if kind == LEAF:
            assert count or is_root, f"leaf {page} is empty"
            for head in heads:
                is_bucket, place, key_bytes, _ = ROW.unpack_from(data, head)
                keys.append(data[head + place : head + place + key_bytes])
                if is_bucket:
                    roots.append(BUCKET.unpack_from(data, head + place + key_bytes)[0])
            return keys, 0
        assert count >= 2, f"branch page {page} has one child"
        heights = set()
        for head in heads:
            place, key_bytes, child = CHILD.unpack_from(data, head)
            below, height = walk(child, is_root=False)
            assert data[head + place : head + place + key_bytes] == below[0], f"page {page} misnames page {child}"
            keys += below
            heights.add(height)
        assert len(heights) == 1, f"the leaves below page {page} are not equally deep"
        return keys, heights.pop() + 1

    for root in roots:
        keys, _ = walk(root, is_root=True)
        assert keys == sorted(set(keys)), f"the keys below page {root} are out of order"
    assert sorted(used) == list(range(_FIRST_PAGE_OF_TREES, meta.end)), "a page is in no tree, or in two"


def try_permissions(randomness: random.Random) -> None:
    """A role of etcd allows here what any of its permissions allows."""
    intervals = ((b"a", b""), (b"a", b"b"), (b"b", b"\0"))
    listed = [[randomness.choice(list(PermissionType)), *randomness.choice(intervals)] for _ in range(4)]
    buckets: dict[bytes, Iterable[Pair]] = {b"key": [], b"meta": []}
    buckets[b"authRoles"] = [(b"app", write("Role", [b"app", listed]))]
    with tempfile.TemporaryDirectory() as directory:
        data = written(Path(directory, "file"), buckets)
    role = EtcdView(Bolt(lambda offset, length: data[offset : offset + length], len(data), "file"), 1).auth().roles
    for other in (PermissionType.READ, PermissionType.WRITE):
        there = {(key, range_end) for kind, key, range_end in listed if kind != other}
        assert {keys for keys, kind in role["app"].items() if kind != other} == there, (
            f"other permissions than {listed}"
        )
