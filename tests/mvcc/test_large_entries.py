"""An entry of any size is applied in steps of bounded work, and in bounded memory (S39)."""

from __future__ import annotations

import sys
import tracemalloc
from collections.abc import Callable, Generator
from typing import Any

import pytest

from coord.codec import decode, encode
from coord.errors import Compacted, ResourceExhausted
from coord.limits import MIB
from coord.mvcc import slicing
from coord.mvcc.auth import rows as auth_rows
from coord.mvcc.auth import store as auth
from coord.mvcc.leases import table as leases
from coord.mvcc.machine import read_entry
from coord.mvcc.reads import ranges
from coord.mvcc.writes import writer as writes
from coord.mvcc.writes.exactly_once import GONE_TEXT
from coord.protocol.entries import encode_entry, encode_import_step, encode_version
from coord.protocol.features import NEWEST
from coord.protocol.ops import EntryKind, Op
from coord.protocol.ranges import RangeRequest

from .auth.test_store import change, must
from .drawn_logs import entry_of
from .rig import ALL, COMPACT, DELETE, GRANT, PUT, RANGE, REVOKE, TXN, Rig, frame, opened, run

KEYS = 3_000
LEASE = 5
CALLS_MAX = 6_000
"""Of Python's functions and built-in ones, in one step. To visit each key once takes more."""


@pytest.fixture
def many_keys(monkeypatch: pytest.MonkeyPatch) -> Rig:
    """Many keys with one lease. Slices are small, so that the keys are many times a slice."""
    monkeypatch.setattr(slicing, "SLICE_WORK", 20)
    for module, name in ((ranges, "RANGE_SLICE_KEYS"), (writes, "_COMMIT_RECORDS"), (leases, "_RUN_KEYS")):
        monkeypatch.setattr(module, name, 100)
    rig = Rig()
    rig.apply(encode_version(NEWEST))
    rig.write(GRANT, 60, LEASE)
    rig.entry(*[[0, PUT, None, [b"k%05d" % (number * 7 % KEYS), b"v", LEASE]] for number in range(KEYS)])
    return rig


def most_calls(steps: Generator[Any, None, Any]) -> int:
    """Run steps, and return how many calls the longest made."""
    calls = most = 0

    def count(frame: Any, event: str, argument: Any) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    before = sys.getprofile()
    sys.setprofile(count)
    try:
        for _ in steps:
            calls, most = 0, max(most, calls)
    finally:
        sys.setprofile(before)
    return max(most, calls)


def applying(rig: Rig, data: bytes, *, is_awaited: bool = True) -> Generator[None]:
    """Apply an entry, and check that nothing of it shows before its end."""
    member = rig.machine
    before = member.applied_index, member.revision, member.compact_revision
    rig.last, steps = member.begin(before[0] + 1, 1, read_entry(0, data), is_awaited)
    for _ in steps:
        assert member.is_applying
        assert (member.applied_index, member.revision, member.compact_revision) == before
        yield
    member.finish(before[0] + 1, 1)


def one(op: int, *arguments: Any, user: str = "") -> bytes:
    return entry_of(frame([0, int(op), None, list(arguments)], user=user))


EVERY_VALUE = [3, 0, b"k", b"v", b"l"]
LARGE: dict[str, tuple[bytes, int]] = {
    "a delete": (one(DELETE, *ALL, True), 0),
    "a revoke": (one(REVOKE, LEASE), 0),
    "an expiry": (encode_entry(EntryKind.EXPIRY, None, encode([1, 99, [LEASE]])), 0),
    "compares": (one(TXN, [EVERY_VALUE, [0, 0, b"k", 1, b"l"]], [[DELETE, [b"k00000"]]], []), KEYS - 1),
    "ranges": (one(TXN, [], [[DELETE, [b"k00000"]], [RANGE, ALL], [RANGE, [*ALL, 5, 0, 2, 4]]], []), KEYS - 1),
    "a count in the past": (
        one(TXN, [], [[DELETE, [b"k00000"]], [RANGE, [*ALL, 0, 9, 0, 0, False, False, True]]], []),
        KEYS - 1,
    ),
    "a delete that is undone": (one(TXN, [], [[DELETE, ALL], [PUT, [b"k00000", b"", 0, False, True]]], []), KEYS),
    "many writes": (entry_of(frame(*[[0, DELETE, None, [b"k%05d" % at]] for at in range(500)])), KEYS - 500),
    "a compaction, then a delete": (entry_of(frame([0, COMPACT, None, [9]], [0, DELETE, None, ALL])), 0),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", LARGE)
def test_no_slice_visits_all_keys(many_keys: Rig, name: str) -> None:
    data, left = LARGE[name]
    assert most_calls(applying(many_keys, data)) < CALLS_MAX
    assert len(many_keys.keys()) == len(many_keys.machine.lease_keys(LEASE)) == left


def test_a_lease_loses_its_keys_in_order(many_keys: Rig) -> None:
    keys = many_keys.keys()
    many_keys.write(REVOKE, LEASE)
    ((_, events),) = many_keys.last.events
    assert [event[0] for event in events] == keys
    assert [events[-1]] == events[KEYS - 1 :] == list(events)[-1:]


def test_a_large_revision_is_hashed_in_steps(many_keys: Rig) -> None:
    many_keys.write(DELETE, *ALL)
    assert most_calls(many_keys.machine.hash_kv(many_keys.machine.revision, 100)) < CALLS_MAX


@pytest.mark.slow
def test_imports_are_in_steps(many_keys: Rig) -> None:
    for lease in (8, 9):
        many_keys.write(GRANT, 60, lease)
    many_keys.entry(*[[0, int(Op.IMPORT_PART), None, [8, number, [], []]] for number in range(KEYS)])
    assert most_calls(applying(many_keys, one(REVOKE, 8))) < CALLS_MAX
    must(many_keys.write(int(Op.IMPORT_PART), 9, 0, [], [[DELETE, ALL]]))
    must(many_keys.write(int(Op.IMPORT_COMMIT), 9, 1))
    assert most_calls(applying(many_keys, encode_import_step(9, 0, 0))) < CALLS_MAX
    assert many_keys.machine.imports.is_empty
    assert not many_keys.keys()


def with_users(rig: Rig, end: bytes = b"l") -> None:
    for op, *arguments in (
        (Op.USER_ADD, "root", ""),
        (Op.USER_GRANT, "root", "root"),
        (Op.USER_ADD, "ann", ""),
        (Op.ROLE_ADD, "app"),
        (Op.ROLE_GRANT, "app", 2, b"k", end),
        (Op.USER_GRANT, "ann", "app"),
        (Op.AUTH_ENABLE,),
    ):
        must(change(rig, op, *arguments))


@pytest.mark.slow
def test_permissions_on_the_keys_of_a_lease_are_checked_in_steps(many_keys: Rig) -> None:
    last = b"k00000"
    with_users(many_keys)
    must(change(many_keys, Op.ROLE_REVOKE, "app", b"k", b"l"))
    must(change(many_keys, Op.ROLE_GRANT, "app", 2, b"k00001", b"l"))
    assert most_calls(applying(many_keys, one(REVOKE, LEASE, user="ann"))) < CALLS_MAX
    assert "has keys that this user may not write" in opened(many_keys.last.answers[0]).result[1]
    must(change(many_keys, Op.PUT, last, b"without the lease"))
    assert most_calls(applying(many_keys, one(REVOKE, LEASE, user="ann"))) < CALLS_MAX
    assert many_keys.last.leases_revoked == [LEASE]


@pytest.mark.slow
def test_a_deleted_role_is_removed_from_many_users_in_steps(many_keys: Rig) -> None:
    must(change(many_keys, Op.ROLE_ADD, "all"))
    for op, second in ((Op.USER_ADD, ""), (Op.USER_GRANT, "all")):
        many_keys.entry(*[[0, int(op), None, [f"user{number}", second]] for number in range(1_000)])
    assert most_calls(applying(many_keys, one(Op.ROLE_DELETE, "all"))) < CALLS_MAX
    many_keys.reload()
    assert {user.roles for user in many_keys.machine.auth.users.values()} == {()}


def test_a_merge_of_permissions_ends_although_the_role_keeps_changing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slicing, "SLICE_WORK", 2)
    rig = Rig()
    rig.apply(encode_version(NEWEST))
    with_users(rig)
    for number in range(20):
        must(change(rig, Op.ROLE_GRANT, "app", 1, b"p%d" % number))
    assert not rig.machine.auth.merge_slice("ann")
    must(change(rig, Op.ROLE_GRANT, "app", 1, b"q"))
    assert rig.machine.auth.merge_slice("ann")
    must(change(rig, Op.PUT, b"q", b"", user="ann"))


def test_grants_neither_encode_nor_merge_the_whole_role_each_time(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig()
    rig.apply(encode_version(NEWEST))
    with_users(rig)
    handled = 0

    def counting(honest: Callable[..., Any], count: Callable[..., int]) -> Callable[..., Any]:
        def counted(*arguments: Any) -> Any:
            nonlocal handled
            handled += count(*arguments)
            return honest(*arguments)

        return counted

    monkeypatch.setattr(auth_rows, "permission_list", counting(auth_rows.permission_list, len))
    monkeypatch.setattr(auth.MergedPermissions, "add", counting(auth.MergedPermissions.add, lambda *_: 1))
    for number in range(300):
        key = b"p%03d" % number
        assert not change(rig, Op.PUT, key, b"", user="ann").ok
        must(change(rig, Op.ROLE_GRANT, "app", 1, key))
        must(change(rig, Op.PUT, key, b"", user="ann"))
    rig.reload()
    assert handled < 3 * 300
    assert len(rig.machine.auth.roles["app"]) == 301


# ---- memory


@pytest.fixture
def heavy(monkeypatch: pytest.MonkeyPatch) -> Rig:
    """Values of 2 MB in all, and bounds of a sixteenth of the real ones."""
    monkeypatch.setattr("coord.mvcc.writes.apply.ENTRY_ANSWER_BYTES_MAX", 6 * MIB)
    for module in ("coord.mvcc.writes.txn", "coord.mvcc.writes.apply"):
        monkeypatch.setattr(f"{module}.ANSWER_BYTES_MAX", 4 * MIB)
    rig = Rig()
    for number in range(20):
        rig.put(b"k%02d" % number, bytes(100_000))
    return rig


def peak_mib(steps: Generator[Any, None, Any]) -> float:
    tracemalloc.start()
    try:
        run(steps)
        return tracemalloc.get_traced_memory()[1] / MIB
    finally:
        tracemalloc.stop()


GETS = [[RANGE, ALL]] * 30
GREEDY = {
    "many ranges": [[0, TXN, None, [[], [[PUT, [b"z", b""]], *GETS], []]]],
    "nested ranges": [[0, TXN, None, [[], [[TXN, [[], GETS[:6], []]]] * 6, []]]],
    "many transactions": [[0, TXN, None, [[], [[PUT, [b"z", b""]], GETS[0]], []]]] * 30,
    "many gets of a key": [[0, TXN, None, [[], [[PUT, [b"z", b""]], *[[RANGE, [b"k00"]]] * 10], []]]] * 60,
}


@pytest.mark.parametrize("name", GREEDY)
@pytest.mark.parametrize(("is_awaited", "most_mib"), [(True, 11), (False, 4)])
def test_the_results_of_an_entry_share_a_bound(heavy: Rig, name: str, is_awaited: bool, most_mib: int) -> None:
    """Each of these asks for 60 MB or more."""
    assert peak_mib(applying(heavy, entry_of(frame(*GREEDY[name])), is_awaited=is_awaited)) < most_mib
    assert opened(heavy.last.answers[-1]).result[1] == GONE_TEXT
    assert len(heavy.last.answers) == len(GREEDY[name])


def test_a_member_that_does_not_answer_reads_no_previous_values(heavy: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    read = []
    honest = heavy.backend.read
    monkeypatch.setattr(heavy.backend, "read", lambda *position: (read.append(position), honest(*position))[1])
    run(applying(heavy, one(DELETE, *ALL, True), is_awaited=False))
    assert len(read) == 1
    assert not heavy.keys()


@pytest.mark.parametrize(
    ("is_awaited", "number", "limit", "is_read"),
    [(False, 0, 1, False), (True, 0, 1, True), (False, 1, 1, True), (False, 0, 2, True)],
)
def test_the_owner_of_a_mutex_is_read_only_for_an_answer_or_a_record(
    monkeypatch: pytest.MonkeyPatch, is_awaited: bool, number: int, limit: int, is_read: bool
) -> None:
    rig = Rig()
    client = rig.register() if number else 0
    if not is_read:
        monkeypatch.delattr(ranges.RangeReader, "slices")
    write = [number, TXN, None, [[], [[PUT, [b"m/1", b""]], [RANGE, [b"m/", b"m0", limit]]], []]]
    run(applying(rig, entry_of(frame(write, client=client, low=number)), is_awaited=is_awaited))
    assert rig.get(b"m/1")
    assert opened(rig.last.answers[0]).ok == is_read


def test_a_small_result_is_made_after_the_result_buffer_is_full(heavy: Rig) -> None:
    *large, small = heavy.entry(*GREEDY["many transactions"], [0, DELETE, None, [b"z", b"", True]])
    assert [answer.ok for answer in large] == [True] * 3 + [False] * 27
    assert small.result[1][0][0] == b"z"


# ---- transactions that only read


def reading(rig: Rig, compares: list[Any], operations: list[Any]) -> Generator[None, None, bytes]:
    return rig.machine.read_txn([compares, operations, []], 128)[0]()


def test_a_transaction_that_reads_too_much_is_refused(heavy: Rig) -> None:
    def refused() -> Generator[None]:
        with pytest.raises(ResourceExhausted, match="read it in pages"):
            yield from reading(heavy, [], GETS)

    assert peak_mib(refused()) < 8


@pytest.mark.slow
def test_a_transaction_that_reads_stays_at_its_revision(many_keys: Rig) -> None:
    compares = [EVERY_VALUE, [4, 0, b"k", LEASE, b"l"], [0, 0, b"new", 0], [3, 0, b"k02999", b"v"]]
    operations = [[RANGE, ALL], [RANGE, [*ALL, 0, 0, 0, 0, False, False, True]], [RANGE, [b"new"]]]
    wanted = run(reading(many_keys, compares, operations))
    assert decode(wanted)[0] is True
    assert most_calls(reading(many_keys, compares, operations)) < CALLS_MAX
    steps = reading(many_keys, compares, operations)
    next(steps)
    many_keys.entry(
        [0, DELETE, None, [b"k02", b"k029"]], [0, PUT, None, [b"k02999", b"w"]], [0, PUT, None, [b"new", b""]]
    )
    many_keys.put(b"k01000+", b"w")
    assert run(steps) == wanted


def test_a_compaction_ends_a_transaction_that_reads_below_it(many_keys: Rig) -> None:
    steps = reading(many_keys, [EVERY_VALUE], [])
    next(steps)
    many_keys.put(b"k02999", b"w")
    many_keys.write(COMPACT, many_keys.machine.revision)
    many_keys.compact_physically()
    with pytest.raises(Compacted):
        run(steps)


READS = (
    RangeRequest(b"k002", b"k005"),
    RangeRequest(b"k002", b"k005", keys_only=True),
    RangeRequest(*ALL, count_only=True),
    RangeRequest(b"k", b"k006", 5, sort_order=1, sort_target=2),
)
BESIDE_READS = {name: LARGE[name][0] for name in ("a revoke", "a delete that is undone", "many writes")} | {
    "a compaction of what reads see": entry_of(
        frame([0, PUT, None, [b"k00000", b"new"]], [0, COMPACT, None, [KEYS + 2]], [0, DELETE, None, ALL])
    )
}


@pytest.mark.parametrize("name", BESIDE_READS)
def test_reads_between_the_slices_see_the_state_before_the_entry(many_keys: Rig, name: str) -> None:
    machine = many_keys.machine
    txn, _ = machine.read_txn([[[3, 0, b"k00000", b"v"]], [[RANGE, [b"k00001"]]], []], 128)

    def read() -> list[Any]:
        return [machine.get(b"k00000"), run(txn()), *(run(machine.range(request)) for request in READS)]

    before = read()
    seen = [read() for number, _ in enumerate(applying(many_keys, BESIDE_READS[name])) if number % 20 == 1]
    assert seen
    assert all(one == before for one in seen)


def test_a_search_finds_the_keys_of_a_delete_that_is_undone_meanwhile(many_keys: Rig) -> None:
    machine = many_keys.machine
    newest = RangeRequest(*ALL, 5, sort_order=2, sort_target=2)
    before = run(machine.range(newest))
    undone = one(TXN, [], [[DELETE, [b"k01", b"\0"]], [PUT, [b"k01000", b"", 0, False, True]]], [])
    entry = applying(many_keys, undone)
    while machine.index.current(b"k02975"):
        next(entry)
    search = machine.range(newest)
    next(search)
    run(entry)
    # This one erases the traces of the delete in the index.
    assert run(machine.range(newest)) == before
    assert run(search) == before
