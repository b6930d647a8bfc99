"""`coord snapshot restore --archive --at`: its errors for wrong flags, and what a killed one leaves."""

from __future__ import annotations

import shutil
from functools import partial
from pathlib import Path

import pytest

from coord.cli.commands.backups.snapshot.restore import FILE_FLAGS, replayed
from coord.cli.flags import parse
from coord.command_base.errors import CommandError
from coord.errors import DataDirError, NodeError
from coord.limits import KIB
from coord.mvcc.revisions.restore import JUMP
from coord.store.offline.replay import RestorePoint
from coord.wal.recovery import recover
from tests.kill_points import kill_at_every_step
from tests.store.offline.test_replay import END, History, archive, backup, fill
from tests.store.offline.test_restore import opened, restored


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path, History]:
    """A backup, an archive, and the history that they are from."""
    path = tmp_path_factory.mktemp("made")
    history = History()
    fill(history)
    return backup(history.entries[:4], path), archive(history, path / "archive", (1, END)), history


def restore(file: Path, path: Path, *flags: str) -> list[str]:
    """Restore as the command does. Return its notes about the replay."""
    line = parse([str(file), *flags], FILE_FLAGS)
    result = path.with_name("result")
    with file.open("rb") as read, replayed(line, read.read, file.name, path) as (later, _, notes):
        result.write_bytes(later(1 << 30))
    restored(result, path)
    result.unlink()
    return notes


@pytest.mark.parametrize(
    ("text", "moment"),
    [
        ("2027-01-15 08:00 UTC", RestorePoint(time_ms=1_800_000_000_000)),
        ("17", RestorePoint(revision=17)),
        ("2027-01-15T08:00:20Z", RestorePoint(time_ms=1_800_000_020_000)),
        ("2027-01-15 09:00:20.5+01:00", RestorePoint(time_ms=1_800_000_020_500)),
    ],
)
def test_the_restore_point_is_a_revision_or_a_time(text: str, moment: RestorePoint) -> None:
    assert parse(["--at", text], FILE_FLAGS).given["at"] == moment


@pytest.mark.parametrize("text", ["", "yesterday", "-5", "5y", "08:60", "2027-13-01", "٣"])
def test_an_invalid_restore_point_is_refused(text: str) -> None:
    with pytest.raises(CommandError, match=r"--at.*must be a revision, or a time such as .*2027-01-31T09:55:00Z"):
        parse([f"--at={text}"], FILE_FLAGS)


def test_wrong_flags_are_refused_before_the_replay(made: tuple[Path, Path, History], tmp_path: Path) -> None:
    file, files, _ = made
    with pytest.raises(CommandError, match="--at cannot be used without --archive"):
        restore(file, tmp_path / "data", "--at=17")
    with pytest.raises(
        NodeError,
        match="nowhere is not a directory: --archive must be the directory that the nodes used as --archive-dir",
    ):
        restore(file, tmp_path / "data", "--at=17", f"--archive={tmp_path / 'nowhere'}")
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "mine").write_text("x")
    with pytest.raises(DataDirError, match="is not empty"):
        restore(file, tmp_path / "data", f"--archive={files}")
    assert [path.name for path in tmp_path.rglob("*")] == ["data", "mine"]


@pytest.mark.slow
@pytest.mark.nightly
def test_a_killed_replay_leaves_nothing(
    made: tuple[Path, Path, History], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.store.offline.restore.recover", partial(recover, segment_bytes=64 * KIB))
    file, files, _ = made
    path = tmp_path / "data"
    work = tmp_path / ".data.replay"
    flags = ("--at=12", f"--archive={files}")
    steps = 0
    for steps in kill_at_every_step(partial(restore, file, path, *flags)):
        if not path.exists() and not work.exists() and steps > 20:
            break  # from here on, it is a restore as of any other file
        assert not path.exists()
    assert steps > 20
    shutil.rmtree(path, ignore_errors=True)
    assert restore(file, path, *flags) == [
        "The archive was replayed up to revision 12, written at 2027-01-15 08:00:14Z."
    ]
    assert not list(tmp_path.glob(".*")), "the last restore has cleaned up after the others"
    machine, close = opened(path)
    assert machine.revision > 12 + JUMP
    close()
