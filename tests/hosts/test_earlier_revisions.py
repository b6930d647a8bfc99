"""S55: a restore and a recovery go above the revisions in their host's floor files, lineages and names of backups."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from coord.cli.main import main
from coord.disk import ReadOnlyDisk, RealDisk
from coord.mvcc.revisions.restore import JUMP
from coord.protocol.entries import encode_floor, encode_version
from coord.protocol.peer.cluster_status import Replacement
from coord.store.data_directory import LINEAGE_NAME, write_lineage
from coord.store.lineage import Lineage
from coord.store.offline.reader import open_member
from tests.mvcc.rig import Rig
from tests.store.offline.directories import make_directory
from tests.store.offline.test_restore import make_snapshot, snapshot_of

AHEAD = 9 * 10**13
OF_0_6 = 17 * 10**14


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    (tmp_path / "backups").mkdir()
    (tmp_path / "host").mkdir()
    return make_snapshot(tmp_path, 5)[0].rename(tmp_path / "backups" / "backup")


def revision_of(data: Path) -> int:
    with open_member(ReadOnlyDisk(), data) as stored:
        return stored.machine.revision


def restored(backup: Path, *flags: str) -> int:
    data = backup.parents[1] / "host" / "data"
    shutil.rmtree(data, ignore_errors=True)
    assert main(["snapshot", "restore", str(backup), f"--data-dir={data}", *flags]) == 0
    return revision_of(data)


def jump(rig: Rig, revision: int) -> Rig:
    rig.apply(encode_version(5))
    rig.apply(encode_floor(revision))
    return rig


@pytest.mark.slow
def test_an_earlier_floor_counts_after_its_data_are_deleted(backup: Path, capfd: pytest.CaptureFixture[str]) -> None:
    first = restored(backup, f"--bump-revision={AHEAD}")
    assert restored(backup) == first + JUMP < 10**14
    assert ".data.coord-floor" in capfd.readouterr().out


def test_no_other_backup_and_no_other_store_is_opened(backup: Path, tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    snapshot_of(jump(Rig(), AHEAD), tmp_path / "other").rename(backup.with_name("tuesday"))
    make_directory(tmp_path / "host" / "old", unflushed=0, uncommitted=0, then=lambda rig: jump(rig, AHEAD))
    assert restored(backup) < AHEAD


def test_a_restore_tells_to_keep_data_that_may_be_newer(backup: Path, capfd: pytest.CaptureFixture[str]) -> None:
    peers = "--initial-cluster=n1=http://127.0.0.1:1,n2=http://127.0.0.1:2"
    restored(backup, "--name=n1", "--initial-advertise-peer-urls=http://127.0.0.1:1", peers)
    said = capfd.readouterr().out
    assert "move this directory aside before you start its node" in said
    assert "If those members have old data, move it aside and keep it" in said


def test_a_scheduled_backup_counts_by_its_name(backup: Path, capfd: pytest.CaptureFixture[str]) -> None:
    backup.with_name(f"coord-{7:016x}-n-1-20270101T000000Z-{OF_0_6}.snapshot").touch()
    assert restored(backup) > OF_0_6
    said = capfd.readouterr().out
    assert "more than 14 digits" in said
    assert "shorter revisions, pass --long-revisions" in said
    assert "restore again" not in said


@pytest.mark.slow
@pytest.mark.parametrize("place", ["host/old", "host/data/left/1", "old"])
def test_the_lineage_of_old_data_counts(backup: Path, tmp_path: Path, place: str) -> None:
    data = tmp_path / "host" / "data"
    (tmp_path / "host" / "coord.toml").touch()
    (tmp_path / place).mkdir(parents=True)
    write_lineage(RealDisk(), tmp_path / place / LINEAGE_NAME, Lineage((Replacement(1, 2, 3, first_revision=AHEAD),)))
    assert main(["snapshot", "restore", str(backup), f"--data-dir={data}"]) == 0
    assert revision_of(data) == AHEAD + JUMP


@pytest.mark.slow
@pytest.mark.parametrize("gone", ["data", ".data.coord-floor"])
def test_a_whole_dir_that_was_moved_aside_counts(backup: Path, tmp_path: Path, gone: str) -> None:
    first = restored(backup, f"--bump-revision={AHEAD}")
    old = (tmp_path / "host").rename(tmp_path / "host.old")
    (old / "coord.toml").touch()
    (old / gone).rename(backup.with_name("unread"))
    (tmp_path / "host").mkdir()
    assert restored(backup) == first + JUMP


@pytest.mark.slow
def test_a_recovery_goes_above_a_restore_and_leaves_its_floor_too(backup: Path, tmp_path: Path) -> None:
    first = restored(backup, f"--bump-revision={AHEAD}")
    data = tmp_path / "host" / "survivor"
    make_directory(data)
    assert main(["recover", "--yes", "--force", f"--data-dir={data}"]) == 0
    assert revision_of(data) == first + JUMP
    shutil.rmtree(data)
    assert restored(backup) == first + 2 * JUMP


def test_what_cannot_be_read_is_passed_over(backup: Path, tmp_path: Path) -> None:
    backup.with_name(f"coord-{7:016x}-n1-20270101T000000Z-{10**30}.snapshot").touch()
    (tmp_path / "host" / ".data.coord-floor").write_bytes(b"\xff")
    (tmp_path / "host" / "old").mkdir()
    (tmp_path / "host" / "old" / "lineage").write_bytes(b"nonsense")
    assert restored(backup) < 10**14


@pytest.mark.slow
def test_only_a_backup_from_before_version_6_gets_the_hint_to_the_flag(
    backup: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "new").mkdir()
    assert restored(make_snapshot(tmp_path / "new", 6)[0].rename(backup.with_name("new"))) < 10**14
    assert "--long-revisions" not in capfd.readouterr().out
    assert restored(backup) < 10**14
    assert "--long-revisions" in capfd.readouterr().out
    assert restored(backup, "--long-revisions") > OF_0_6
    assert restored(backup) > OF_0_6


@pytest.mark.parametrize(("version", "is_long", "has_hint"), [(5, False, True), (5, True, False), (6, False, False)])
def test_a_recovery_has_the_flag_and_its_hint_too(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], version: int, is_long: bool, has_hint: bool
) -> None:
    data = tmp_path / "host" / "survivor"
    data.parent.mkdir()
    make_directory(data, then=lambda rig: rig.apply(encode_version(version)))
    flags = ["--long-revisions"] if is_long else []
    assert main(["recover", "--yes", "--force", f"--data-dir={data}", *flags]) == 0
    assert (revision_of(data) > OF_0_6) == is_long
    assert ("--long-revisions" in capfd.readouterr().err) == has_hint


@pytest.mark.parametrize("mode", ["--show", "--resume"])
def test_the_flag_is_refused_where_it_would_change_nothing(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], mode: str
) -> None:
    assert main(["recover", mode, "--long-revisions", f"--data-dir={tmp_path}"]) == 128
    assert f"{mode} and --long-revisions cannot be used together" in capfd.readouterr().err
