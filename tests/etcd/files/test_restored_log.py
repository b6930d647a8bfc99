"""Logs that etcd's own programs wrote: at a restore, and in a short run after one. Each is cut after 4 KiB."""

from __future__ import annotations

import gzip
from pathlib import Path

import pytest

from coord.etcd.files.restored_log import FIRST_SEGMENT, RestoredLog, read_restored_log


def log_of(name: str, directory: Path, size: int | None = None) -> RestoredLog | None:
    data = gzip.decompress(Path(__file__).with_name(f"{name}.wal.gz").read_bytes())
    (directory / FIRST_SEGMENT).write_bytes(data[:size])
    return read_restored_log(directory)


@pytest.mark.parametrize("release", ["3.4", "3.7"])
def test_a_restore_names_all_members_and_this_one(release: str, tmp_path: Path) -> None:
    found = log_of(f"restored-{release}", tmp_path)
    assert found is not None
    assert found.name == "n2"
    assert found.members == tuple((f"n{n}", (f"https://10.0.0.{n}:2380",)) for n in (1, 2, 3))


def test_a_log_that_is_used_or_unfinished_is_no_restore(tmp_path: Path) -> None:
    assert log_of("used-3.7", tmp_path) is None
    for size in range(0, 480, 4):
        assert log_of("restored-3.7", tmp_path, size) is None
    (tmp_path / "0000000000000001-0000000000000004.wal").touch()
    assert log_of("restored-3.7", tmp_path) is None
