"""Files for tests. `etcdctl snapshot save` made those with the name of a release.

They hold 500 keys in five transactions, a value larger than a page, deletes, a compaction, a lease, three users and a
role.
"""

from __future__ import annotations

import gzip
from collections.abc import Iterable, Mapping
from pathlib import Path

from coord.disk import RealDisk
from coord.etcd.files.bolt_reader import Bolt, Pair, open_bolt
from coord.etcd.files.bolt_writer import BoltWriter

RELEASES = ("3.4", "3.5", "3.6", "3.7")


def real(release: str) -> bytes:
    """Return a snapshot file of this release of etcd."""
    return gzip.decompress((Path(__file__).parent / f"etcd-{release}.snapshot.gz").read_bytes())


def written(path: Path, data: bytes) -> Path:
    """Write a file, and return its path."""
    path.write_bytes(data)
    return path


def opened(path: Path) -> Bolt:
    """Open a file of bbolt. It stays open until the process ends its use."""
    with path.open("rb") as file:
        data = file.read()
        assert open_bolt(file, str(path)) is not None
    return Bolt(lambda offset, length: data[offset : offset + length], len(data), path.name)


def contents(bolt: Bolt) -> dict[bytes, list[Pair]]:
    """Return the rows of all buckets."""
    return {name: [row for rows in bolt.pairs(bucket) for row in rows] for name, bucket in bolt.buckets().items()}


def made(path: Path, buckets: Mapping[bytes, Iterable[Pair]]) -> Path:
    """Write a file of bbolt with these rows, which are in key order."""
    path.unlink(missing_ok=True)
    file = RealDisk().create(path)
    writer = BoltWriter(file)
    for name, rows in buckets.items():
        tree = writer.bucket(name)
        for key, value in rows:
            tree.add(key, value)
    writer.finish()
    file.close()
    return path
