"""On a host, only a member's own backups keep it from founding a cluster."""

from pathlib import Path

import pytest

from coord.config import load
from coord.server.platform import Platform


def why_not_found(directory: Path | str, name: str = "n1") -> str:
    return Platform(load({"name": name, "backup-dir": str(directory) or None}, {}, str)).why_not_found(0xABC)


def backup(directory: Path, owner: str, cluster: int = 1, revision: int = 5) -> Path:
    file = directory / f"coord-{cluster:016x}-{owner}-20270131T095500Z-{revision}.snapshot"
    file.touch()
    return file


def test_the_newest_backup_of_any_cluster_is_named(tmp_path: Path) -> None:
    backup(tmp_path, "n1", cluster=1, revision=9)
    newest = backup(tmp_path, "n1", cluster=0xFF, revision=10**15)
    backup(tmp_path, "n1", cluster=2**64 - 1, revision=10)
    assert f"while its own backup {newest} exists." in why_not_found(tmp_path)


def test_a_name_that_is_no_part_of_a_file_name_goes_by_the_id(tmp_path: Path) -> None:
    assert str(backup(tmp_path, "abc")) in why_not_found(tmp_path, "a b")


@pytest.mark.parametrize("owner", ["n2", "n10", "x-n1"])
def test_other_files_do_not_count(tmp_path: Path, owner: str) -> None:
    backup(tmp_path, owner)
    (tmp_path / "n1.snapshot").touch()
    assert not why_not_found(tmp_path)


def test_a_first_start_needs_no_directory_for_backups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    backup(tmp_path, "n1")
    monkeypatch.chdir(tmp_path)
    assert not why_not_found(tmp_path / "missing")
    assert not why_not_found("")
