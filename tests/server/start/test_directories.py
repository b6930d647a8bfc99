"""Directories that cannot be written, that lack their disk, or that systemd will delete."""

from __future__ import annotations

from pathlib import Path, PurePath
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from coord.errors import DataDirError
from coord.observe.log import RecordingLog
from coord.observe.metrics import Metrics
from coord.server.start.directories import RETRY_S, DirectoryCheck, Host
from coord.server.start.mounts import missing_mount

ROOT = "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n"
DISK = "LABEL=data /srv/my\\040disk/ ext4 nofail 0 2"
BOUND = "21 20 8:1 /srv/my\\040disk /srv/my\\040disk rw"


@pytest.mark.parametrize(
    ("fstab", "mounts", "is_missing"),
    [
        (DISK, "", True),
        (DISK, BOUND, True),
        (DISK, "21 20 8:16 / /srv/my\\040disk rw", False),
        (DISK, "21 20 8:1 /elsewhere /srv/my\\040disk rw", False),
        (DISK.replace("nofail", "subvol=data"), BOUND, False),
        (DISK.replace("nofail", "rw,noauto"), "", False),
        (f" #{DISK}\nbroken\n/swap none swap sw\n/dev/sdc /srv/my ext4 rw\n/dev/sda1 / ext4 rw", "", False),
    ],
)
def test_a_bare_mount_point_is_told_from_a_disk(fstab: str, mounts: str, is_missing: bool) -> None:
    found = missing_mount(PurePath("/srv/my disk/coord"), fstab, ROOT + mounts)
    assert found == (PurePath("/srv/my disk") if is_missing else None)


def test_a_service_does_not_begin_anew_on_a_bare_mount_point(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    link = tmp_path / "link"
    tables = (tmp_path / "fstab", tmp_path / "mountinfo")
    disk.mkdir()
    link.symlink_to(disk)
    Host(True, *tables).check_data_is_mounted(link)
    tables[0].write_text(f"/dev/sdb {disk} ext4 nofail")
    tables[1].write_text(ROOT)
    with pytest.raises(DataDirError, match=f"RequiresMountsFor={disk} "):
        Host(True, *tables).check_data_is_mounted(link)
    Host(False, *tables).check_data_is_mounted(link)
    (disk / "identity").touch()
    Host(True, *tables).check_data_is_mounted(link)


@pytest.mark.parametrize("path", ["/var/tmp/b", "/tmp", "/run/coord", "/dev/shm/a", "/var/lib/../tmp/b"])
def test_temporary_places_are_a_fault_only_of_a_service(path: str) -> None:
    assert "StateDirectory=" in Host(True).why_temporary(Path(path))
    assert not Host(False).why_temporary(Path(path))
    assert not Host(True).why_temporary(Path("/var/tmp-backups"))


def test_a_fault_is_reported_once_and_ends_when_it_is_mended(tmp_path: Path) -> None:
    log = RecordingLog()
    path = tmp_path / "missing"
    check = DirectoryCheck(Host(False), Metrics(), {}, log)
    worker: Any = SimpleNamespace(submit=lambda job, done: done(job()))

    async def scenario() -> None:
        async with trio.open_nursery() as nursery:
            for setting in ("backup-dir", "archive-dir"):
                nursery.start_soon(check.run, setting, path, worker)
            await trio.sleep(3 * RETRY_S)
            assert check.metrics.server_directory_unusable == {"backup-dir": 1, "archive-dir": 0}
            assert "mount or create" in check.warnings["backup-dir"]
            path.mkdir()

    trio.run(scenario, clock=MockClock(autojump_threshold=0))
    assert log.names == ["node.directory.unusable", "node.directory.usable"]
    assert not check.warnings
    assert not any(check.metrics.server_directory_unusable.values())
    assert not any(path.iterdir())
