"""A replay stops before an entry that sets a cluster version which this release does not know."""

from __future__ import annotations

from pathlib import Path

import pytest

from coord import __version__
from coord.codec import encode
from coord.protocol.entries import ENTRY_FORMAT, encode_entry, encode_floor, encode_version
from coord.protocol.features import NEWEST
from coord.protocol.ops import EntryKind
from coord.store.offline.replay import RestorePoint
from tests.store.offline.test_replay import History, archive, backup, moved, refusal, state_after

RAISE = 6
"""The entry that raises the cluster version. It is the second of the chunk of entries 5 to 8."""
UNREADABLE = {
    "format": encode([ENTRY_FORMAT + 1, 0, None, b""]),
    "kind": encode([ENTRY_FORMAT, 99, None, b""]),
    "header": encode([ENTRY_FORMAT, int(EntryKind.WRITES), [], []]),
}


def upgraded(*, empty_entries: int = 0, puts: int = 4) -> History:
    """Return a history in which the version rises at `RAISE`, followed by empty entries and then by puts."""
    history = History()
    history.apply(encode_version(NEWEST))
    while len(history.entries) < RAISE - 1:
        history.put(b"before")
    history.apply(encode_version(NEWEST + 1))
    for _ in range(empty_entries):
        history.apply(encode_entry(EntryKind.NOOP, None, b""))
    for _ in range(puts):
        history.put(b"after")
    return history


def files_of(history: History, path: Path, backup_index: int = 3) -> tuple[Path, Path]:
    path.mkdir(exist_ok=True)
    return backup(history.entries[:backup_index], path), archive(history, path / "archive", (1, len(history.entries)))


def replace(history: History, index: int, data: bytes) -> None:
    history.entries[index - 1] = (index, history.term, data)


@pytest.mark.parametrize("backup_index", [3, RAISE - 1])
def test_the_refusal_names_the_version_and_a_revision_that_can_be_restored(backup_index: int, tmp_path: Path) -> None:
    history = upgraded()
    files = files_of(history, tmp_path, backup_index)
    revision = history.revisions[RAISE - 1]
    later = [
        RestorePoint(),
        RestorePoint(revision=revision + 1),
        RestorePoint(time_ms=history.times[RAISE + 1]),
        RestorePoint(time_ms=history.times[RAISE + 4] + 60_000),
    ]
    for number, moment in enumerate(later):
        message = refusal(*files, moment, tmp_path / str(number))
        assert message.startswith(
            f"the archive in DIR continues with cluster version {NEWEST + 1} from log entry {RAISE} on, but coord "
            f"{__version__} supports only versions up to {NEWEST}. You can restore up to --at {revision}"
        )
        assert "backup" not in message
    reached = moved(*files, RestorePoint(revision=revision), tmp_path / "named")
    assert state_after(reached, tmp_path / "named") == history.hashes[RAISE - 1]


@pytest.mark.parametrize("backup_index", [3, RAISE - 1])
@pytest.mark.parametrize(("empty_entries", "puts"), [(0, 0), (0, 1), (3, 1)])
def test_a_time_just_before_the_newer_version_is_restored(
    backup_index: int, empty_entries: int, puts: int, tmp_path: Path
) -> None:
    """The entry that raises the version has no time, so the replay gets as far as that entry."""
    history = upgraded(empty_entries=empty_entries, puts=puts)
    moment = RestorePoint(time_ms=history.times[RAISE - 1] + 500)
    reached = moved(*files_of(history, tmp_path, backup_index), moment, tmp_path / "1")
    assert state_after(reached, tmp_path / "1") == history.hashes[RAISE - 1]


def test_a_time_after_the_newer_version_is_refused_even_without_later_changes(tmp_path: Path) -> None:
    history = upgraded(puts=0)
    moment = RestorePoint(time_ms=history.times[RAISE] + 901)
    assert "continues with cluster version" in refusal(*files_of(history, tmp_path), moment, tmp_path / "1")


def test_a_time_before_the_backup_is_still_refused(tmp_path: Path) -> None:
    history = upgraded()
    moment = RestorePoint(time_ms=history.times[3])
    assert "use an older backup" in refusal(*files_of(history, tmp_path, RAISE - 1), moment, tmp_path / "1")


@pytest.mark.parametrize("what", UNREADABLE)
def test_an_unreadable_entry_counts_as_a_change_since_the_previous_chunk(what: str, tmp_path: Path) -> None:
    history = upgraded(empty_entries=3)
    moment = RestorePoint(time_ms=history.times[RAISE - 1] + 500)
    replace(history, 9, UNREADABLE[what])
    assert moved(*files_of(history, tmp_path / "a"), moment, tmp_path / "1").revision == history.revisions[RAISE]
    replace(history, 8, UNREADABLE[what])
    assert "continues with cluster version" in refusal(*files_of(history, tmp_path / "b"), moment, tmp_path / "2")


def test_a_backup_from_after_going_back_needs_no_newer_release(tmp_path: Path) -> None:
    history = upgraded(empty_entries=1, puts=0)
    history.apply(encode_version(NEWEST))
    history.put(b"in the backup")
    history.put(b"later")
    file = backup(history.entries[:9], tmp_path)
    replace(history, RAISE + 1, UNREADABLE["format"])
    files = archive(history, tmp_path / "archive", (1, 10))
    assert moved(file, files, RestorePoint(time_ms=history.times[9]), tmp_path / "1").revision == history.revisions[9]
    assert moved(file, files, RestorePoint(), tmp_path / "2").revision == history.revisions[10]


def test_a_known_version_and_other_commands_do_not_stop_a_replay(tmp_path: Path) -> None:
    history = History()
    history.put(b"before")
    history.apply(encode_version(NEWEST))
    while history.machine.revision <= NEWEST:
        history.put(b"between")
    history.apply(encode_floor(NEWEST + 1))
    history.put(b"after")
    reached = moved(*files_of(history, tmp_path, 2), RestorePoint(), tmp_path / "1")
    assert reached.revision == history.machine.revision == NEWEST + 2
