"""An entry that asks for a huge answer keeps neither a recovery nor the replay of an archive from ending (S39)."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from coord.disk import RealDisk
from coord.limits import MIB
from coord.raft.types import HardState
from coord.store.offline.reader import open_member
from coord.store.offline.replay import RestorePoint
from coord.wal.recovery import recover
from tests.mvcc.drawn_logs import entry_of
from tests.mvcc.rig import ALL, PUT, RANGE, TXN, frame

from .directories import OWN, SEGMENT_BYTES, make_directory
from .test_replay import History, archive, backup, moved

VALUES = [entry_of(frame([0, PUT, None, [b"large%d" % number, bytes(40_000)]])) for number in range(10)]
GREEDY = entry_of(frame([0, TXN, None, [[], [[PUT, [b"z", b""]], *[[RANGE, ALL]] * 127], []]]))
"""Its answer has 50 MB, which a member that answers would make."""


@contextmanager
def little_memory() -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < 20 * MIB
    finally:
        tracemalloc.stop()


def test_a_recovery_does_not_build_large_answers(tmp_path: Path) -> None:
    rig = make_directory(tmp_path / "data", uncommitted=0)
    last = len(rig.entries)
    wal, _ = recover(RealDisk(), tmp_path / "data" / "wal", OWN.id, salt=lambda: 1, segment_bytes=SEGMENT_BYTES)
    for index, data in enumerate((*VALUES, GREEDY), last + 1):
        wal.plan([(index, 2, data)], HardState(2, 8, index)).run()
    wal.close()
    with little_memory(), open_member(RealDisk(), tmp_path / "data") as survivor:
        assert survivor.machine.get(b"z") is not None


def test_a_replay_does_not_build_large_answers(tmp_path: Path) -> None:
    history = History()
    for data in (*VALUES, GREEDY):
        history.apply(data)
    file = backup(history.entries[:1], tmp_path)
    files = archive(history, tmp_path / "archive", (1, len(history.entries)))
    with little_memory():
        assert moved(file, files, RestorePoint(), tmp_path / "work").revision == history.machine.revision
