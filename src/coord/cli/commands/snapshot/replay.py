"""`coord snapshot restore --archive`: replays the archived log onto a backup, for point-in-time recovery."""

from __future__ import annotations

import gc
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Final

from coord.cli.flags import Flag, Parsed
from coord.disk import RealDisk
from coord.errors import NodeError
from coord.store.offline.replay import RestorePoint, replay, time_text
from coord.store.offline.restore import check_free
from coord.store.snapshot.file import Read
from coord.tools.errors import bad_arguments


def _moment_value(text: str) -> RestorePoint | None:
    if text.isascii() and text.isdigit():
        return RestorePoint(revision=int(text))
    try:
        return RestorePoint(time_ms=int(datetime.fromisoformat(text).timestamp() * 1000))
    except (ValueError, OverflowError):
        raise ValueError("allowed are a revision, and a time such as 2027-01-31T09:55:00Z") from None


REPLAY_FLAGS: Final = (
    Flag(
        "archive", "The directory of --archive-dir, to go on from the backup to a later moment.", "", str, "DIR"
    ),
    Flag(
        "at",
        "That moment: a time, or a revision. A time without a zone is that of this host. The default is the end of "
        "the archive.",
        None,
        _moment_value,
        "TIME|REVISION",
    ),
)  # fmt: skip


@contextmanager
def replayed(line: Parsed, read: Read, name: str, path: Path) -> Iterator[tuple[Read, str, list[str]]]:
    """Bring a backup to the moment that the line names. Yield how to read the result, its name, and notes.

    Without an archive, the backup stays as it is. `path` is the data directory to be made.
    """
    archive, moment = line.text("archive"), line.given.get("at")
    if not archive:
        if moment is not None:
            raise bad_arguments("--at needs an archive of the log", "add --archive, with what --archive-dir was")
        yield read, name, []
        return
    directory = Path(archive)
    if not directory.is_dir():
        raise NodeError(f"{archive} is no directory: --archive takes what --archive-dir of the nodes was")
    disk, path = RealDisk(), path.resolve()
    # A replay can take long, so this comes first.
    check_free(disk, path)
    with _work_beside(disk, path) as work:
        gc.disable()  # nothing here has cycles, and each collection would scan the index of all keys
        try:
            reached = replay(disk, read, name, directory, moment or RestorePoint(), work, _show)
        finally:
            gc.enable()
            if sys.stderr.isatty():
                print("\r\033[K", end="", file=sys.stderr, flush=True)
        notes = ["The archive has nothing after the backup up to that moment."]
        if reached.time_ms:
            notes = [f"The archive brought it to revision {reached.revision}, of {time_text(reached.time_ms)}."]
        if reached.is_within_import:
            notes.append("An import was written in part at that moment. The rest is left out.")
        if reached.damage and moment is None:
            notes.append(f"Later changes may be missing: {reached.damage}.")
        with reached.file.open("rb") as file:
            yield file.read, f"{name} with {archive}", notes


def _show(time_ms: int) -> None:
    """Show on a terminal how far the replay is."""
    if sys.stderr.isatty():
        print(f"\r\033[KAt {time_text(time_ms)}", end="", file=sys.stderr, flush=True)


@contextmanager
def _work_beside(disk: RealDisk, path: Path) -> Iterator[Path]:
    """Yield an empty directory beside `path`. A killed restore may have left one."""
    work = path.with_name(f".{path.name}.replay")
    disk.make_directory(work)
    lock = disk.lock(work / "lock")
    try:
        for left in work.iterdir():
            if left.is_dir():
                shutil.rmtree(left)
            elif left.name != "lock":
                left.unlink()
        yield work
    finally:
        shutil.rmtree(work, ignore_errors=True)
        lock.release()
