"""What root creates in a node's directory belongs to that directory's owner before anything is written to it."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import lmdb
import pytest

from coord.cli.commands.backups.snapshot import restore
from coord.cli.flags import parse
from coord.disk import RealDisk, creating_for_owner
from coord.errors import DataDirError
from coord.store.data_directory import LINEAGE_NAME, LOCK_NAME, write_lineage
from coord.store.lineage import Lineage
from coord.store.lmdb.lock_file import with_private_table
from coord.store.offline import resume

from .directories import make_directory
from .owners import NODE_USER
from .test_recover import recovered
from .test_restore import make_snapshot, restored


@pytest.fixture
def watch(monkeypatch: pytest.MonkeyPatch) -> Callable[[Path], list[set[str]]]:
    """Return a function that gives a directory to another user, and then lists root's files there at each write.

    Root and the owners are simulated, so that any user can run the tests. They are kept by inode, to survive renames.
    """

    def begin(directory: Path) -> list[set[str]]:
        real_stat = os.stat
        given: set[int] = set()
        seen: list[set[str]] = []

        def give(path: Path, user: int = NODE_USER, *_: int, **__: bool) -> None:
            assert user == NODE_USER
            given.add(os.lstat(path).st_ino)

        def status_of(path: Path, **options: bool) -> os.stat_result:
            found = real_stat(path, **options)
            fields = list(found)
            fields[stat.ST_UID] = NODE_USER if found.st_ino in given else 0
            return os.stat_result(fields)

        def watched(write: Callable[..., object]) -> Callable[..., object]:
            def call(*arguments: object, **options: object) -> object:
                seen.append({one.name for one in directory.rglob("*") if os.lstat(one).st_ino not in given})
                return write(*arguments, **options)

            return call

        def open_lmdb(name: str, *arguments: object, **options: object) -> object:
            assert Path(name).exists(), "LMDB would create the file, and write to it at once"
            return real_open(name, *arguments, **options)

        def unlink(path: Path, **options: int) -> None:
            given.discard(os.lstat(path).st_ino)
            real_unlink(path, **options)

        for path in (directory, *directory.rglob("*")):
            give(path)
        real_open = lmdb.open
        real_unlink = os.unlink
        monkeypatch.setattr(os, "geteuid", lambda: 0)
        monkeypatch.setattr(os, "chown", give)
        monkeypatch.setattr(os, "unlink", unlink)
        monkeypatch.setattr(Path, "stat", status_of)
        monkeypatch.setattr(Path, "lstat", lambda path: status_of(path, follow_symlinks=False))
        monkeypatch.setattr(lmdb, "open", watched(open_lmdb))
        for name in ("pwrite", "pwritev", "fsync", "ftruncate"):
            monkeypatch.setattr(os, name, watched(getattr(os, name)))
        return seen

    return begin


def test_recovery(tmp_path: Path, watch: Callable[[Path], list[set[str]]]) -> None:
    make_directory(tmp_path / "data")
    seen = watch(tmp_path / "data")
    recovered(tmp_path / "data")
    assert seen
    assert not any(seen)


@pytest.mark.parametrize("has_memfd", [True, False])
def test_restore(
    tmp_path: Path, watch: Callable[[Path], list[set[str]]], monkeypatch: pytest.MonkeyPatch, has_memfd: bool
) -> None:
    file, _ = make_snapshot(tmp_path)
    if not has_memfd:
        monkeypatch.setattr("coord.system.linux_calls._IS_LINUX", False)
    (tmp_path / "new").mkdir()
    seen = watch(tmp_path / "new")
    restored(file, tmp_path / "new")
    assert seen
    assert not any(seen)


def test_resume(tmp_path: Path, watch: Callable[[Path], list[set[str]]], monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "data"
    make_directory(path)
    write_lineage(RealDisk(), path / LINEAGE_NAME, Lineage(stopped=7))
    monkeypatch.setattr(resume, "ANSWER_TIMEOUT_S", 0)
    (path / LOCK_NAME).unlink()
    seen = watch(path)
    with pytest.raises(DataDirError, match="is not running"):
        resume.resume_cluster(path, 1, is_forced=False)
    lock = RealDisk().lock(path / LOCK_NAME)
    with pytest.raises(DataDirError, match="did not respond"):
        resume.resume_cluster(path, 1, is_forced=False)
    lock.release()
    assert seen
    assert not any(seen)


def test_later_files_stay_roots(tmp_path: Path, watch: Callable[[Path], list[set[str]]]) -> None:
    watch(tmp_path)
    with creating_for_owner(tmp_path):
        RealDisk().create(tmp_path / "within").close()
    RealDisk().create(tmp_path / "after").close()
    assert [(tmp_path / name).stat().st_uid for name in ("within", "after")] == [NODE_USER, 0]


def test_what_was_there_before_stays_roots(tmp_path: Path, watch: Callable[[Path], list[set[str]]]) -> None:
    watch(tmp_path)
    (tmp_path / "file").touch()
    (tmp_path / "directory").mkdir()
    with creating_for_owner(tmp_path):
        RealDisk().open(tmp_path / "file").close()
        RealDisk().make_directory(tmp_path / "directory")
    assert [(tmp_path / name).stat().st_uid for name in ("file", "directory")] == [0, 0]


def test_a_table_of_readers_on_the_disk_is_given_away_before_lmdb_opens_it(
    tmp_path: Path, watch: Callable[[Path], list[set[str]]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.system.linux_calls._IS_LINUX", False)
    watch(tmp_path)
    with creating_for_owner(tmp_path), with_private_table(tmp_path / "data.new") as path:
        assert Path(f"{path}-lock").stat().st_uid == NODE_USER


@pytest.mark.parametrize(("place", "owner"), [("member/coord", NODE_USER), ("nodes/n1", 0)])
def test_the_work_directory_of_a_replay_is_given_away_only_in_the_nodes_directory(
    tmp_path: Path, watch: Callable[[Path], list[set[str]]], monkeypatch: pytest.MonkeyPatch, place: str, owner: int
) -> None:
    def replay(*arguments: object) -> SimpleNamespace:
        [work] = path.parent.glob(".*")
        owners.extend(one.stat().st_uid for one in (work, *work.iterdir()))
        return SimpleNamespace(time_ms=0, is_within_import=False, damage="", file=work / "lock")

    owners: list[int] = []
    path = tmp_path / place
    path.mkdir(parents=True)
    watch(tmp_path)
    monkeypatch.setattr("coord.store.offline.replay.replay", replay)
    with restore.replayed(parse([f"--archive={tmp_path}"], restore.FILE_FLAGS), bytes, "backup", path):
        assert owners == [owner, owner]
