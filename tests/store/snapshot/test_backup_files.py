"""A scheduled backup is renamed into place after it was read back. A complete backup always remains."""

from __future__ import annotations

from pathlib import Path

import pytest

from coord.disk import RealDisk, RealFile
from coord.errors import DamageError
from coord.store.snapshot.backup_files import BackupJob, Series, find_last
from coord.store.snapshot.contents import inspect
from coord.store.store import open_store
from tests.kill_points import kill_at_every_step
from tests.store.offline.test_restore import make_snapshot

NOW = 1_800_000_000


class CorruptingDisk(RealDisk):
    """A disk on which a bit changes after the file was written."""

    def open(self, path: Path) -> RealFile:
        data = bytearray(path.read_bytes())
        data[len(data) // 2] ^= 1
        path.write_bytes(data)
        return super().open(path)


@pytest.fixture
def series(tmp_path: Path) -> Series:
    make_snapshot(tmp_path)
    (tmp_path / "to").mkdir()
    return Series(tmp_path / "to", 1, "n1", 5)


def back_up(series: Series, made_at: int, disk: RealDisk | None = None) -> BackupJob:
    store = open_store(RealDisk(), series.directory.with_name("store"), reserve_bytes=0)
    try:
        store.disk = disk or store.disk
        job = store.backup_job(series, made_at, 1, lambda: None)
        job.run()
        return job
    finally:
        store.close()


def check_all(series: Series) -> list[int]:
    """Check each file that has the name of a backup. Return when they were made."""
    found = series.among([path.name for path in series.directory.iterdir()])
    for backup in found:
        with (series.directory / backup.name).open("rb") as file:
            assert inspect(file.read, backup.name).meta.revision == backup.revision
    return [backup.made_at for backup in found]


def test_a_backup_that_cannot_be_read_back_is_not_renamed_into_place(series: Series) -> None:
    back_up(series, NOW)
    with pytest.raises(DamageError):
        back_up(series, NOW + 1, CorruptingDisk())
    assert check_all(series) == [NOW]
    assert len(list(series.directory.iterdir())) == 1


@pytest.mark.slow
def test_a_killed_backup_leaves_the_previous_file_or_a_complete_one(series: Series) -> None:
    back_up(series, NOW)
    states = []
    for _ in kill_at_every_step(lambda: back_up(series, NOW + 1)):
        states.append(check_all(series))
        assert states[-1], "there is always one"
        for path in series.directory.iterdir():
            path.unlink()
        back_up(series, NOW)
    assert [NOW + 1] in states or [NOW, NOW + 1] in states
    assert check_all(series) == [NOW + 1]
    assert len(list(series.directory.iterdir())) == 1


def test_the_newest_backup_is_chosen_by_revision_and_not_by_time(series: Series) -> None:
    for revision, made_at in ((7, NOW + 9), (8, NOW), (3, NOW + 99)):
        (series.directory / series.backup(revision, made_at).name).touch()
    found = find_last(RealDisk(), series)
    assert found is not None
    assert (found.revision, found.made_at) == (8, NOW)


def test_any_member_name_gives_a_valid_file_name(tmp_path: Path) -> None:
    names = {Series(tmp_path, 10, name, 5).backup(1, NOW).name for name in ("n1", "a/b", "x" * 300)}
    assert names == {
        "coord-0000000000000005-n1-20270115T080000Z-1.snapshot",
        "coord-0000000000000005-a-20270115T080000Z-1.snapshot",
    }
