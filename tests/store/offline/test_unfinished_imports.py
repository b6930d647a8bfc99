"""A new cluster, and the imports that were under way in the old one."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from coord.disk import RealDisk
from coord.mvcc.machine import StateMachine
from coord.protocol.entries import Membership, encode_import_step, encode_members, encode_version
from coord.protocol.features import NEWEST
from coord.protocol.ops import Op
from coord.raft.types import Entry, HardState
from coord.store.data_directory import JoinMode, open_data_directory
from coord.store.offline.reader import open_member
from coord.store.offline.recover import force_new_cluster
from coord.store.offline.replay import RestorePoint
from coord.store.store import open_store
from coord.wal.recovery import recover
from tests.mvcc.rig import DELETE, GRANT

from .directories import OTHERS, OWN, SEGMENT_BYTES, TOKEN, keys_of, random64, started
from .test_replay import History, archive, backup, moved
from .test_restore import opened, restored

LEASE = 77
BEFORE = [b"a", b"b", b"other"]
STATES = [BEFORE, [b"b", b"other"], [b"other"], [b"other", b"x"], [b"other", b"x", b"y"]]
"""The keys at the last revision before the import, and at each of its own."""
OPEN = -4
COMMITTED = -2
BEGUN = -1
"""Where the entries end at which the import is so."""


@pytest.fixture(scope="module")
def history() -> History:
    history = History()
    history.apply(encode_version(NEWEST))
    history.apply(encode_members(Membership((OWN, *OTHERS))))
    history.put(b"a")
    history.put(b"b")
    history.write(GRANT, 10, LEASE)
    history.write(Op.IMPORT_PART, LEASE, 0, [[b"x", b"", 0]], [[DELETE, [b"a"]], [DELETE, [b"b"]]])
    history.write(Op.IMPORT_PART, LEASE, 1, [[b"y", b"", 0]], [])
    assert history.write(Op.IMPORT_COMMIT, LEASE, 2).ok
    history.put(b"other")
    for number in range(2):
        history.apply(encode_import_step(LEASE, number, history.now_ms))
    return history


def keys_after_imports(machine: StateMachine) -> list[bytes]:
    """Return the keys after a leader has done what it does with imports."""
    while due := next(machine.imports.due(), None):
        machine.apply(machine.applied_index + 1, machine.applied_term, encode_import_step(*due, 0))
    assert machine.imports.is_empty
    return list(keys_of(machine))


def keys_in(path: Path) -> list[bytes]:
    machine, close = opened(path)
    try:
        return keys_after_imports(machine)
    finally:
        close()


def moments(history: History) -> Iterator[tuple[RestorePoint, list[bytes]]]:
    first = history.machine.revision - len(STATES) + 1
    yield from ((RestorePoint(revision=first + number), keys) for number, keys in enumerate(STATES))
    for end, keys in ((COMMITTED, BEFORE), (BEGUN, STATES[3])):
        yield RestorePoint(time_ms=history.times[len(history.entries) + end] + 500), keys


@pytest.mark.slow
@pytest.mark.parametrize("end", [3, COMMITTED])
def test_a_restore_point_keeps_the_part_of_an_import_that_was_written_by_then(
    history: History, tmp_path: Path, end: int
) -> None:
    file = backup(history.entries[:end], tmp_path)
    files = archive(history, tmp_path / "archive", (1, len(history.entries)))
    for number, (moment, keys) in enumerate(moments(history)):
        reached = moved(file, files, moment, tmp_path / f"work{number}")
        assert not restored(reached.file, tmp_path / f"data{number}").notes
        assert keys_in(tmp_path / f"data{number}") == keys, moment
        assert reached.is_within_import == (keys in STATES[1:-1]), moment


@pytest.mark.parametrize(
    ("end", "keys", "note"),
    [(OPEN, BEFORE[:2], ""), (COMMITTED, BEFORE, "so it was dropped"), (BEGUN, STATES[-1], "applies the rest")],
)
def test_a_backup_and_a_recovery_leave_nothing_or_all_and_say_which(
    history: History, tmp_path: Path, end: int, keys: list[bytes], note: str
) -> None:
    notes = restored(backup(history.entries[:end], tmp_path), tmp_path / "data").notes
    assert keys_in(tmp_path / "data") == keys
    assert [note in one for one in notes] == [True] * bool(note)
    leave_directory(history.entries[:end], tmp_path / "left")
    with open_member(RealDisk(), tmp_path / "left") as survivor:
        assert force_new_cluster(RealDisk(), survivor, random64)[1] == notes
    with started(tmp_path / "left") as found:
        assert keys_after_imports(found.machine) == keys


def leave_directory(entries: list[Entry], path: Path) -> None:
    """Make the directory of a member that has these entries in its log."""
    directory = open_data_directory(RealDisk(), path, member=OWN.id, token=TOKEN, random64=random64)
    directory.decide(JoinMode.BOOTSTRAPPED)
    wal, _ = recover(RealDisk(), directory.wal, OWN.id, salt=lambda: 1, segment_bytes=SEGMENT_BYTES)
    wal.plan(entries, HardState(entries[-1][1], 0, len(entries))).run()
    wal.close()
    open_store(RealDisk(), directory.store, reserve_bytes=0).close()
    directory.close()
