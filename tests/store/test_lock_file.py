"""LMDB's table of readers lies in memory (S54), and no second process opens the store."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import lmdb
import pytest

from coord.errors import DataDirError
from coord.store.store import Store
from tests.store.test_repack import make_sparse, steps

Open = Callable[..., Store]
OPEN_STORE = (
    "import sys, pathlib; from coord.disk import RealDisk; from coord.store.store import open_store;"
    "open_store(RealDisk(), pathlib.Path(sys.argv[1]), reserve_bytes=0)"
)
OPEN_AS_0_6 = "import sys, lmdb; env = lmdb.open(sys.argv[1]); print('open', flush=True); sys.stdin.read()"


def written_maps(directory: Path, pid: int | str = "self") -> list[str]:
    lines = Path(f"/proc/{pid}/maps").read_text().splitlines()
    return [line for line in lines if str(directory) in line and "w" in line.split()[1]]


def waits_for_a_lock(pid: int) -> bool:
    return any("->" in line and f" {pid} " in line for line in Path("/proc/locks").read_text().splitlines())


def open_as_0_6(directory: Path) -> subprocess.Popen[bytes]:
    pipe = subprocess.PIPE
    return subprocess.Popen([sys.executable, "-c", OPEN_AS_0_6, directory], stdin=pipe, stdout=pipe, stderr=pipe)


def test_no_file_of_the_store_is_mapped_for_writing(open_lmdb: Open, directory: Path) -> None:
    store = make_sparse(open_lmdb())
    for _ in steps(store):
        assert not written_maps(directory)
    with closing(store.engine.stage()) as stage:
        assert not written_maps(directory)
        stage.finish(9, 2)
    store.switch()
    assert not written_maps(directory)
    assert sorted(path.name for path in directory.iterdir()) == ["data.mdb", "lock.mdb"]


def test_the_old_store_is_read_until_the_switch_and_closed_only_afterwards(open_lmdb: Open, directory: Path) -> None:
    store = make_sparse(open_lmdb())
    old = store.engine._env
    count = store.engine.record_count()
    with closing(store.engine.stage()) as stage:
        stage.finish(9, 2)
    job = store.switch_job()
    assert (directory / "data.new").exists()
    job.run()
    assert not (directory / "data.new").exists()
    assert store.engine.record_count() == count
    assert job.switch()
    assert (store.applied_index, store.engine.record_count()) == (9, 0)
    assert old.stat()
    job.run()
    with pytest.raises(lmdb.Error, match="closed"):
        old.stat()


def test_links_that_a_crash_leaves_have_names_that_every_release_removes(
    open_lmdb: Open, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    links = []
    open_env = lmdb.open

    def note_links(*arguments: object, **options: object) -> object:
        links.extend(path.name for path in directory.iterdir() if path.is_symlink())
        return open_env(*arguments, **options)

    monkeypatch.setattr(lmdb, "open", note_links)
    open_lmdb().engine.stage().close()
    assert len(links) == 4
    assert all(name.startswith("data.copy") for name in links)


def test_a_file_system_without_links_keeps_the_table(
    open_lmdb: Open, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))

    monkeypatch.setattr(Path, "symlink_to", refuse)
    assert any(list(steps(make_sparse(open_lmdb()))))
    assert sorted(path.name for path in directory.iterdir()) == ["data.mdb", "lock.mdb"]


def test_a_mount_that_follows_no_links_keeps_the_table(
    open_lmdb: Open, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A link to itself fails as each link does under `nosymfollow`.
    symlink_to = Path.symlink_to
    monkeypatch.setattr(Path, "symlink_to", lambda link, _: symlink_to(link, link.name))
    assert any(list(steps(make_sparse(open_lmdb()))))
    assert sorted(path.name for path in directory.iterdir()) == ["data.mdb", "lock.mdb"]


@pytest.mark.slow
def test_a_second_process_is_refused_also_after_a_repack_and_a_switch(open_lmdb: Open, directory: Path) -> None:
    store = make_sparse(open_lmdb())
    assert any(list(steps(store)))
    with closing(store.engine.stage()) as stage:
        stage.finish(9, 2)
    store.switch()
    (directory / "data.copy.1").touch()
    command = [sys.executable, "-c", OPEN_STORE, str(directory)]
    assert b"is open in another process" in subprocess.run(command, capture_output=True, check=False).stderr
    assert (directory / "data.copy.1").exists()
    store.close()
    subprocess.run(command, check=True)


def test_a_store_that_release_0_6_has_open_is_refused(open_lmdb: Open, directory: Path) -> None:
    open_lmdb().close()
    with open_as_0_6(directory) as other:
        assert other.stdout.readline() == b"open\n"
        with pytest.raises(DataDirError, match=r"is open in another process.* if you meant to start a separate node"):
            open_lmdb()
    open_lmdb()


def test_release_0_6_finds_the_lock_taken_and_no_old_table_to_trust(open_lmdb: Open, directory: Path) -> None:
    open_lmdb().close()
    with open_as_0_6(directory) as other:
        assert other.communicate()[0] == b"open\n"
    store = open_lmdb()
    with open_as_0_6(directory) as other:
        while not waits_for_a_lock(other.pid):
            assert other.poll() is None
            assert not written_maps(directory, other.pid)
        store.close()
        assert other.communicate()[0] == b""
