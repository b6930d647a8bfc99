"""Many locks are read in slices (S47), and a compaction still stores of them what 0.3 stores (S15)."""

from __future__ import annotations

import pickle
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Any

import pytest

from coord.mvcc import slicing
from coord.mvcc.leases import table as leases
from coord.mvcc.locks import holders as locks
from coord.mvcc.slicing import SliceBudget
from coord.protocol.entries import WritesHeader, encode_version, encode_writes
from coord.protocol.ops import Resolved
from tests.integration.releases import THIRD, unpack
from tests.mvcc.outcomes import outcomes
from tests.mvcc.rig import COMPACT, DELETE, GRANT, PUT, Rig, frame
from tests.mvcc.test_large_entries import most_calls

NAMES = [b"a", b"a-", b"a/b", b"a/read", b"a/write", b"b/read", b"b/write", b"c", b"c/party", b"d", b"e", b"f/read"]
IN_OLD_RELEASE = """
import pickle, sys
from coord.mvcc import leases, locks
from tests.mvcc.outcomes import outcomes
locks.LOCKS_NOTED_PER_COMPACTION, leases.LOCK_NOTES_BYTES_PER_LEASE = 3, 150
pickle.dump([outcomes(log) for log in pickle.load(sys.stdin.buffer)], sys.stdout.buffer)
"""


def write(rig: Rig, op: int, *arguments: Any, resolved: Any = None) -> None:
    """Apply a write, one second after the last."""
    header = WritesHeader(7, 1, 128, time_ms=1_000 * len(rig.entries))
    rig.apply(encode_writes(header, [frame([0, op, None, list(arguments)], resolved=resolved)]))


def with_leases(count: int) -> Rig:
    rig = Rig()
    rig.apply(encode_version(3))
    for lease in range(1, count + 1):
        write(rig, GRANT, 60, lease)
    return rig


def drawn_log(seed: int) -> list[bytes]:
    random = Random(seed)
    count = 1 + seed % 4
    rig = with_leases(count)
    names = random.sample(NAMES, random.randint(3, len(NAMES)))
    for _ in range(300):
        lease = random.randint(1, count)
        draw = random.random()
        key = b"%s/%x" % (random.choice(names), lease)
        if draw < 0.45:
            resolved = {0: (Resolved.PERMITS, random.randint(1, 3))} if draw < 0.08 else None
            write(rig, PUT, key, b"", lease if draw < 0.42 else 0, resolved=resolved)
        elif draw < 0.8:
            write(rig, DELETE, key)
        else:
            write(rig, COMPACT, max(1, rig.machine.revision - random.randrange(5)))
    return [data for _, _, data in rig.entries]


@pytest.mark.nightly
@pytest.mark.slow
def test_compactions_store_the_same_rows_as_in_0_3(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locks, "LOCKS_NOTED_PER_COMPACTION", 3)
    monkeypatch.setattr(leases, "LOCK_NOTES_BYTES_PER_LEASE", 150)
    monkeypatch.setattr(locks, "_RUN", 4)
    monkeypatch.setattr(slicing, "SLICE_WORK", 2)
    logs = [drawn_log(seed) for seed in range(40)]
    command = [*unpack(THIRD, tmp_path).wrapper, sys.executable, "-c", IN_OLD_RELEASE]
    before = pickle.loads(subprocess.check_output(command, input=pickle.dumps(logs), cwd=Path(__file__).parents[3]))
    for log, theirs in zip(logs, before, strict=True):
        for our, their in zip(outcomes(log), theirs, strict=True):
            assert our == their


@pytest.mark.parametrize("key", ["{number}/1", "{number}/{number:x}", "a/{number:x}", "a/read/{number:x}"])
def test_no_slice_grows_much_with_the_number_of_locks(key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slicing, "SLICE_WORK", 10)
    monkeypatch.setattr(locks, "_RUN", 50)
    rig = with_leases(count := 600)
    for number in range(1, count + 1):
        name = key.format(number=number)
        write(rig, PUT, name.encode(), b"", int(name.rpartition("/")[2], 16))
    found = rig.machine.locks
    revision = rig.machine.revision + 1
    assert most_calls(found.of_lease(1, SliceBudget())) < 2 * count
    for _ in range(2):
        assert most_calls(found.save_times(0, revision, SliceBudget())) < 2 * count
    if "read" not in key:
        assert not list(found.save_times(0, revision, SliceBudget())), "saved locks are not read again"


def test_the_notes_of_a_lease_are_not_copied_for_each_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slicing, "SLICE_WORK", 1)
    rig = with_leases(1)
    for number in range(5):
        write(rig, PUT, b"%d/1" % number, b"", 1)
    found = rig.machine.locks
    seen = [notes for _ in found.save_times(0, 99, SliceBudget()) for notes in found.leases.notes()]
    assert len(seen) >= 5
    assert len(set(map(id, seen))) == 1
