"""From cluster version 6, a contender keeps its kind although the row of its lease is full."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from coord.mvcc import slicing
from coord.mvcc.leases import table as leases
from coord.mvcc.machine import read_entry
from coord.mvcc.slicing import SliceBudget
from coord.mvcc.state_hash import digest_steps
from coord.protocol.entries import WritesHeader, encode_version, encode_writes
from coord.protocol.ops import Resolved
from tests.mvcc.locks.test_many_locks import write
from tests.mvcc.rig import ALL, COMPACT, DELETE, GRANT, PUT, REVOKE, Rig, frame, run
from tests.mvcc.test_large_entries import most_calls


@pytest.fixture(autouse=True)
def rows_of_one_note(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "LOCK_NOTES_BYTES_PER_LEASE", 40)


def contend(rig: Rig, key: bytes, permits: int = 3, *, is_election: bool = False) -> None:
    write(rig, PUT, key, b"", 1, resolved={0: (Resolved.PERMITS, permits, is_election)})


def with_full_row(version: int = 6) -> Rig:
    """Return a member on which a compaction has used the room for the time of a plain lock."""
    rig = Rig()
    rig.apply(encode_version(version))
    write(rig, GRANT, 60, 1)
    write(rig, PUT, b"first/1", b"", 1)
    compact(rig)
    return rig


def compact(rig: Rig) -> None:
    write(rig, PUT, b"other", b"")
    write(rig, COMPACT, rig.machine.revision)


def listed(rig: Rig) -> dict[bytes, tuple[str, int]]:
    locks = rig.machine.locks
    names = run(locks.names(list(locks.leases.named), SliceBudget()))
    queues = [run(locks.queue(name, SliceBudget())) for name in names]
    return {queue.name: (queue.kind, queue.permits) for queue in queues if queue.name != b"first"}


def hashes(rig: Rig) -> list[int]:
    return run(digest_steps(rig.machine.copy_state()))


def test_kinds_outlast_restarts_and_compactions() -> None:
    rig = with_full_row()
    contend(rig, b"a/1")
    contend(rig, b"b/1", 1, is_election=True)
    contend(rig, b"c/read/1", 1)
    expected = {b"a": ("semaphore", 3), b"b": ("election", 1), b"c/read": ("lock", 1)}
    assert listed(rig) == expected
    write(rig, DELETE, b"first/1")
    compact(rig)
    rig.reload()
    assert listed(rig) == expected


def test_keys_of_one_revision_have_their_own_kinds() -> None:
    rig = with_full_row()
    rig.txn([], [[PUT, [b"a/1", b"", 1]], [PUT, [b"b/1", b"", 1]]])
    contend(rig, b"a/1", 2)
    contend(rig, b"b/1", 3)
    rig.reload()
    assert listed(rig) == {b"a": ("semaphore", 2), b"b": ("semaphore", 3)}


def test_a_put_that_replaces_a_copy_keeps_its_kind() -> None:
    rig = with_full_row()
    rig.put(b"a/1")
    contend(rig, b"a/1")
    assert listed(rig) == {b"a": ("semaphore", 3)}


def test_a_new_value_or_an_undone_delete_leaves_the_kind() -> None:
    rig = with_full_row()
    contend(rig, b"a/1")
    assert rig.put(b"a/1", b"new", 1).ok
    assert not rig.txn([], [[DELETE, [b"a/1"]], [PUT, [b"first/1", b""]]]).ok
    assert listed(rig) == {b"a": ("semaphore", 3)}


ENDS: dict[str, Callable[[Rig], object]] = {
    "delete": lambda rig: rig.write(DELETE, b"a/1"),
    "transaction": lambda rig: rig.txn([], [[DELETE, ALL]]),
    "revoke": lambda rig: rig.write(REVOKE, 1),
    "expiry": lambda rig: rig.expire(1),
    "lower version": lambda rig: rig.apply(encode_version(5)),
}


@pytest.mark.parametrize("end", ENDS.values(), ids=ENDS)
def test_nothing_is_left_that_version_5_would_not_have(end: Callable[[Rig], object]) -> None:
    old = with_full_row(5)
    new = with_full_row()
    contend(old, b"a/1")
    contend(new, b"a/1")
    assert not old.rows()["kinds"]
    assert new.rows()["kinds"]
    end(old)
    end(new)
    assert not new.rows()["kinds"]
    assert new.rows()["leases"] == old.rows()["leases"]
    assert hashes(new) == hashes(old)


def test_kinds_are_hashed_alike_after_a_restart() -> None:
    one = with_full_row()
    other = with_full_row()
    contend(one, b"a/1", 2)
    contend(other, b"a/1", 3)
    before = hashes(one)
    assert before != hashes(other)
    one.reload()
    assert hashes(one) == before


@pytest.mark.parametrize(
    "entry",
    [encode_version(5), encode_writes(WritesHeader(7, 1, 128), [frame([0, REVOKE, None, [1]])])],
    ids=["lower version", "revoke"],
)
def test_many_kinds_are_listed_and_dropped_in_slices(entry: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slicing, "SLICE_WORK", 10)
    rig = with_full_row()
    left = 300
    for number in range(left):
        contend(rig, b"%d/read/1" % number)
    assert most_calls(rig.machine.locks.names([b"0/read/"], SliceBudget())) < left
    spilled = rig.machine.locks.leases.spilled
    index = rig.machine.applied_index + 1
    _, steps = rig.machine.begin(index, 1, read_entry(index, entry), True)
    for _ in steps:
        assert left - len(spilled) <= 10
        left = len(spilled)
    assert left <= 10
