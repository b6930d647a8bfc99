"""Under `coord etcd`, runbooks remove or replace `member`. Older directories and older releases lose nothing by it."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

import coord
from bench.launcher import START_TIMEOUT_S, Server
from coord.cli.main import main
from coord.disk import RealDisk
from coord.errors import DamageError, InvalidArgument
from coord.observe.log import Log
from coord.observe.output import MemoryOutput
from coord.server.start.etcd_runbooks import prepare, why_refused
from coord.store.data_directory import open_data_directory, write_lineage
from coord.store.lineage import Lineage
from coord.store.member_folder import data_path, make_member_folder, move_restored
from coord.store.offline.reader import open_member
from tests.integration.etcd.test_etcd_runbooks import ETCD, URLS, config_of, members_in, prepared, restored
from tests.store.offline.test_restore import make_snapshot


def move_to_top(path: Path) -> None:
    """Do what the manual says before a downgrade."""
    subprocess.run(["sh", "-ec", "mv member/coord/* . && rm -r member"], cwd=path, check=True)


def restore_by_coord(path: Path, *flags: str) -> Path:
    file, _ = make_snapshot(path.parent)
    assert main(["snapshot", "restore", str(file), f"--data-dir={path}", *flags]) == 0
    return path


def begin_boot(path: Path) -> None:
    open_data_directory(RealDisk(), path, member=1, token="", may_change_token=True, random64=lambda: 1).close()


def choose(path: Path, *, takes_backup: bool) -> None:
    take_backup, keep = (line for line in why_refused(config_of(path)) if line.startswith("  "))
    subprocess.run(["sh", "-ec", take_backup if takes_backup else keep], check=True)


@pytest.mark.parametrize(
    ("names", "of_etcd", "of_others"),
    [
        ("lock config", "member/coord", ""),
        ("identity member/coord", "", ""),
        ("store", "", ""),
        ("snapshots member/coord", "member/coord", "member/coord"),
    ],
)
def test_data_stays_where_it_is(names: str, of_etcd: str, of_others: str, tmp_path: Path) -> None:
    for name in names.split():
        (tmp_path / name).mkdir(parents=True)
    assert data_path(tmp_path, is_etcd=True) == tmp_path / of_etcd
    assert data_path(tmp_path) == tmp_path / of_others


def test_the_folders_are_durable_and_belong_to_the_directorys_owner(tmp_path: Path) -> None:
    durable: set[Path] = set()

    class RecordingDisk(RealDisk):
        def sync_directory(self, path: Path) -> None:
            durable.update(path.iterdir())

    path = tmp_path / "data"
    make_member_folder(RecordingDisk(), path)
    assert durable == set(tmp_path.rglob("*")) > {path / "member/wal/coord.wal", path / "member/coord"}
    shutil.rmtree(path / "member")
    owner = os.geteuid() or 65534
    os.chown(path, owner, -1)
    assert {one.stat().st_uid for one in prepared(prepared(path)).rglob("*")} == {owner}


@pytest.mark.slow
def test_a_replaced_folder_is_served_and_one_that_is_copied_over_needs_a_choice(tmp_path: Path) -> None:
    path = restored(tmp_path / "the data", URLS[:1])
    backup = restored(tmp_path / "backup", URLS[:1])
    first = members_in(prepared(path, "--name=own"))
    assert list(first.values()) == ["own"]
    assert members_in(prepared(path)) == first
    shutil.rmtree(path / "member")
    shutil.copytree(backup / "member", path / "member")
    served = members_in(prepared(path))
    assert served.keys() != first.keys()
    subprocess.run(["diff", "-r", "-x", "coord*", backup, path], check=True)
    for time_s, takes_backup in enumerate((False, True)):
        os.utime(backup / "member/snap/db", (time_s, time_s))
        shutil.copytree(backup, path, dirs_exist_ok=True)
        choose(path, takes_backup=takes_backup)
        assert (members_in(prepared(path)) != served) == takes_backup


@pytest.mark.slow
@pytest.mark.parametrize("is_of_coord", [False, True])
def test_an_older_directory_keeps_its_data_until_the_operator_chooses(is_of_coord: bool, tmp_path: Path) -> None:
    path = prepared(restored(tmp_path / "data", URLS[:1]))
    first = members_in(path)
    move_to_top(path)
    assert members_in(prepared(path)) == first
    assert not (path / "member").exists()
    other = restored(tmp_path / "other", URLS[:1])
    if is_of_coord:
        shutil.rmtree(prepared(other) / "member/snap")
        shutil.rmtree(other / "member/wal")
    (other / "member").rename(path / "member")
    choose(path, takes_backup=True)
    assert members_in(prepared(path)) != first


@pytest.mark.slow
def test_each_fixed_jump_gives_a_warning(tmp_path: Path) -> None:
    path = data_path(restored(tmp_path), is_etcd=True)
    for flags in ([], ["--force-new-cluster"]):
        output = MemoryOutput()
        prepare(RealDisk(), path, config_of(tmp_path, *flags), Log(output), lambda: None)
        assert "node.fencing.uncertain" in repr(output.lines)


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("is_restored", [False, True])
def test_removing_the_folder_wipes_the_node(is_restored: bool, tmp_path: Path) -> None:
    node = Server(tmp_path, program=ETCD)
    if is_restored:
        restore_by_coord(node.data, f"--name={node.name}", f"--initial-advertise-peer-urls={node.peer_url}")
    with node:
        with coord.connect_sync(node.endpoint, timeout=START_TIMEOUT_S) as client:
            if is_restored:
                with pytest.raises(InvalidArgument, match="user name is empty"):  # the backup has authentication on
                    client.get("k")
            else:
                client.put("k", b"v")
        reset = [*ETCD[:-1], "auth", "reset-root", f"--data-dir={node.data}", "--interactive=false"]
        subprocess.run(reset, input=b"a password\n", check=True)
        node.terminate()
        assert config_of(node.data).is_restart
        assert main(["recover", "--show", str(node.data)]) == 0
        shutil.rmtree(node.data / "member")
        assert not list(node.data.iterdir()), "etcdutl and kubeadm need it empty"
        node.start()
        with coord.connect_sync(node.endpoint, timeout=START_TIMEOUT_S) as client:
            assert client.get("k") is None


@pytest.mark.slow
def test_no_node_starts_on_half_moved_data_and_the_move_goes_on(tmp_path: Path) -> None:
    class CrashingDisk(RealDisk):
        def rename(self, source: Path, target: Path) -> None:
            super().rename(source, target)
            raise InterruptedError

    path = restore_by_coord(tmp_path / "data")
    for _ in range(4):
        with pytest.raises(InterruptedError):
            move_restored(CrashingDisk(), path)
        with pytest.raises(DamageError):
            begin_boot(data_path(path))
    move_restored(RealDisk(), path)
    assert [one.name for one in path.iterdir()] == ["member"]
    with open_member(RealDisk(), path) as stored:
        assert stored.keys == 2


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["started", "of 0.5", "linked"])
def test_other_restored_data_is_not_moved(kind: str, tmp_path: Path) -> None:
    path = restore_by_coord(tmp_path / "data")
    if kind == "started":
        begin_boot(path)
    elif kind == "linked":
        (path / "wal").symlink_to((path / "wal").rename(tmp_path / "log"))
    else:
        write_lineage(RealDisk(), path / "lineage", Lineage())
    move_restored(RealDisk(), path)
    assert not (path / "member").exists()
