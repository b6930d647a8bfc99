"""Every member applies an entry in the same way (S15). Also alarms (S16), expiry (S22) and the fence (S27)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from coord import codec
from coord.codec import decode, encode
from coord.errors import DiskError, NodeError
from coord.limits import CBOR_SCAN_FROM_BYTES
from coord.mvcc.backend import Table
from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.leases.table import LeaseTable
from coord.mvcc.machine import StateMachine
from coord.mvcc.writes import writer
from coord.mvcc.writes.apply import WriteApplier
from coord.mvcc.writes.writer import Writer
from coord.protocol.entries import (
    NOTHING,
    Frame,
    Member,
    Membership,
    decode_entry,
    encode_cluster,
    encode_entry,
    encode_members,
    encode_version,
    read_writes,
)
from coord.protocol.ops import EntryKind
from simulators.stores.memory_backend import MemoryBackend
from tests.mvcc.rig import ALARM, COMPACT, DELETE, GRANT, PUT, REVOKE, TXN, Rig, frame

NO_SPACE = ("ResourceExhausted", "etcdserver: mvcc: database space exceeded")
CORRUPT = ("DataLoss", "etcdserver: corrupt cluster")


def snapshot(rig: Rig) -> Any:
    machine = rig.machine
    leases = {lease: machine.lease_keys(lease) for lease, _ in machine.leases()}
    return rig.range(b"\0", b"\0"), machine.revision, leases, dict(rig.backend.records), rig.hash()


def filled() -> Rig:
    rig = Rig()
    rig.write(GRANT, 60, 1)
    rig.write(GRANT, 60, 2)
    for number in range(4):
        rig.put(b"k%d" % number, b"1", 1 + number % 2)
    rig.write(DELETE, b"k3")
    return rig


def raising_write_changes_nothing(plant: Callable[[], Any] | None = None) -> None:
    """A txn that raises leaves no trace, although it has already put, deleted and moved a lease."""
    rig = filled()
    before = snapshot(rig)
    operations = [
        [1, [b"k0", b"2", 2]],
        [3, [[], [[1, [b"new", b"3", 1]], [1, [b"k3", b"back"]]], []]],
        [2, [b"k1", b"k3"]],
        [1, [b"raise", b""]],
    ]
    honest = Writer.put

    def put(self: Writer, key: bytes, value: bytes, lease: int = 0) -> None:
        if key == b"raise":
            raise KeyError("planted")
        honest(self, key, value, lease)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Writer, "put", put)
        answers = rig.entry([0, TXN, None, [[], operations, []]])
    assert answers[0].result == (
        "Internal",
        "coord: applying this write raised KeyError; nothing was changed",
    )
    assert rig.last.notes == [("apply.write.raised", {"index": rig.last.index, "position": 0, "error": "KeyError"})]
    assert rig.last.events == []
    assert snapshot(rig) == before
    assert rig.keys() == [b"k0", b"k1", b"k2"]
    assert rig.put(b"k3", b"again").revision == before[1] + 1
    rig.reload()
    assert rig.get(b"k3")[3] == 1


def test_a_write_that_raises_changes_nothing() -> None:
    raising_write_changes_nothing()


def test_planted_missing_undo_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    def rollback(self: Writer) -> Any:
        self.draft = []
        yield

    monkeypatch.setattr(Writer, "rollback", rollback)
    with pytest.raises(AssertionError):
        raising_write_changes_nothing()


def test_a_put_that_fails_behind_a_delete_undoes_it() -> None:
    """etcd panics on this error, the only one that can appear in the middle of a transaction."""
    rig = filled()
    before = snapshot(rig)
    answer = rig.txn([], [[1, [b"0", b""]], [2, [b"k", b"\0"]], [1, [b"k1", b"", 0, False, True]]])
    assert answer.result == ("InvalidArgument", "etcdserver: key not found")
    assert rig.last.events == []
    assert snapshot(rig) == before


@pytest.mark.parametrize(
    ("owner", "name"),
    [(KeyIndex, "put"), (KeyIndex, "delete"), (writer, "encode_record"), (writer, "encode_tombstone")],
)
def test_a_change_that_raises_undoes_what_came_before(owner: Any, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rig = filled()
    for number in range(4):
        rig.put(b"y%d" % number, b"")
    before = snapshot(rig)
    honest = getattr(owner, name)
    calls = 0

    def planted(*arguments: Any) -> Any:
        nonlocal calls
        calls += 1
        if calls == 3:
            raise RuntimeError("planted")
        return honest(*arguments)

    changes = [one for number in range(4) for one in ([1, [b"x%d" % number, b""]], [2, [b"y%d" % number]])]
    with monkeypatch.context() as patch:
        patch.setattr(owner, name, planted)
        answer = rig.txn([], changes)
    assert answer.result[0] == "Internal"
    assert snapshot(rig) == before


def test_a_lease_table_that_raises_undoes_the_revoke(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = filled()
    before = snapshot(rig)

    def revoke(self: LeaseTable, lease: int) -> None:
        raise RuntimeError("planted")

    with monkeypatch.context() as patch:
        patch.setattr(LeaseTable, "revoke", revoke)
        assert rig.write(REVOKE, 1).result[0] == "Internal"
    assert snapshot(rig) == before
    assert rig.write(REVOKE, 1).ok


def test_internal_errors_of_the_state_machine_end_the_process(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = filled()

    def read(self: MemoryBackend, revision: int, sub: int) -> bytes:
        raise DiskError("planted")

    monkeypatch.setattr(MemoryBackend, "read", read)
    with pytest.raises(DiskError):
        rig.put(b"k0", b"", 0, True)


def resolved_ttl_stands() -> None:
    """The proposer resolves what depends on a node's flags. Apply takes its lease id and TTL as they are (S15)."""
    rig = Rig()
    (answer,) = rig.entry([0, GRANT, None, [3, 0]], resolved={0: (1, 77, 1)})
    assert answer.result == [77, 1]
    assert rig.last.leases_granted == [(77, 1)]
    assert dict(rig.machine.leases()) == {77: 1}


def test_apply_keeps_the_ttl_that_the_proposer_resolved() -> None:
    resolved_ttl_stands()


def test_planted_clamping_the_ttl_in_apply_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = LeaseTable.grant
    monkeypatch.setattr(LeaseTable, "grant", lambda self, lease, ttl_s: honest(self, lease, max(ttl_s, 2)))
    with pytest.raises(AssertionError):
        resolved_ttl_stands()


def test_limits_come_from_the_entry() -> None:
    rig = Rig()
    puts = [[1, [b"%d" % number, b""]] for number in range(5)]
    write = [0, TXN, None, [[], puts, []]]
    assert rig.entry(write, max_txn_ops=4)[0].result[1] == "etcdserver: too many operations in txn request"
    assert rig.entry(write, max_txn_ops=5)[0].ok


def test_writes_of_one_entry_succeed_or_fail_independently() -> None:
    rig = Rig()
    answers = rig.entry(
        [0, PUT, None, [b"a", b"1"]],
        [0, PUT, None, [b"", b"1"]],
        [0, 99, None, []],
        [0, PUT, None, [b"b", 1.5]],
        [0, PUT, None, [b"b", b"2"]],
    )
    assert [answer.ok for answer in answers] == [True, False, False, False, True]
    assert [answer.revision for answer in answers] == [2, 2, 2, 2, 3]
    assert [revision for revision, _ in rig.last.events] == [2, 3]


@pytest.mark.parametrize(
    "body", [b"", b"\xff\xff", b"\x81", encode(5), encode([]), encode({}), encode([5]), encode([[0, 1, None]])]
)
def test_bodies_that_cannot_be_read_change_nothing(body: bytes) -> None:
    rig = Rig()
    good = frame([0, PUT, None, [b"a", b"1"]])
    bad = Frame(0, 0, "", NOTHING, body)
    *refused, last = rig.frames(good, bad, good)[1:]
    assert all(not answer.ok and answer.revision == 2 for answer in refused)
    assert last.revision == 3


def test_apply_does_not_count_the_items_of_a_body(monkeypatch: pytest.MonkeyPatch) -> None:
    """The decoder's limit must not affect apply (S15), because the receiving node does not decode a frame again."""
    monkeypatch.setattr(codec, "CBOR_ITEMS_MAX", 100)
    writes = [[0, PUT, None, [b"k", b"v" * (CBOR_SCAN_FROM_BYTES // 50)]] for _ in range(60)]
    rig = Rig()
    assert [answer.ok for answer in rig.entry(*writes)] == [True] * 60


def test_unknown_kinds_and_formats_stop_the_node() -> None:
    rig = Rig()
    with pytest.raises(NodeError, match="upgrade this node"):
        rig.apply(b"\x84\x01\x18\x63\xf6\x40")
    with pytest.raises(NodeError, match="upgrade coord first"):
        rig.apply(b"\x84\x02\x00\xf6\x40")
    with pytest.raises(NodeError, match="entry 2"):
        rig.apply(b"garbage")


def test_apply_does_not_depend_on_restarts_compaction_or_reads() -> None:
    """Two members end in the same state, although one of them restarts, compacts at once and serves reads."""
    rig = filled()
    other = None
    client = rig.register()
    for number in range(1, 30):
        rig.entry([number, PUT, None, [b"c%d" % (number % 7), b"%d" % number]], client=client, low=max(1, number - 3))
        if number == 10:
            rig.write(COMPACT, rig.machine.revision - 3)
    rig.write(REVOKE, 1)
    rig.write(ALARM, 1, 7, 1)
    rig.expire(2)
    other = Rig()
    for index, term, data in rig.entries[1:]:
        other.machine.apply(index, term, data)
        if index % 5 == 0:
            other.compact_physically()
            other.reload()
            other.keys()
    assert other.hash() == rig.hash()
    rig.compact_physically()
    assert other.rows() == rig.rows()
    assert other.hash() == rig.hash()
    assert rig.backend.records == other.backend.records


def test_applying_an_already_decoded_entry_gives_the_same_state() -> None:
    rig = filled()
    other = Rig()
    for index, term, data in rig.entries[1:]:
        kind, header, body = decode_entry(data)
        if kind == EntryKind.WRITES:
            header, body = read_writes(header, body)
        other.machine.apply(index, term, data, entry=(kind, header, body))
    assert other.hash() == rig.hash()


def test_revision_outlives_its_records() -> None:
    """After everything is deleted and compacted, only the revision's own row still holds it."""
    rig = filled()
    rig.write(DELETE, b"\0", b"\0")
    rig.put(b"last")
    rig.write(DELETE, b"last")
    rig.put(b"x")
    rig.write(DELETE, b"x")
    revision = rig.machine.revision
    rig.write(COMPACT, revision)
    rig.compact_physically()
    rig.reload()
    assert rig.machine.revision == revision
    assert rig.machine.compact_revision == revision
    assert rig.put(b"a").revision == revision + 1


def test_metadata_rows_survive_a_restart() -> None:
    rig = Rig(max_clients=5)
    rig.apply(encode_version(3))
    member = Member(8, "n2", ("http://n2:7380",), (), True, 5, True)
    rig.apply(encode_members(Membership((member,), frozenset({7, 8}), frozenset({7, 4}))))
    assert rig.last.members_changed
    rig.apply(encode_entry(EntryKind.NOOP, None, b""))
    rig.term = 4
    rig.write(ALARM, 1, 8, 2)
    rig.reload()
    machine = rig.machine
    assert (machine.cluster_id, machine.version, machine.alarms) == (99, 3, {(8, 2)})
    assert machine.members == {8: member}
    assert (machine.outgoing, machine.removed) == (frozenset({7, 8}), frozenset({7, 4}))
    assert (machine.applied_index, machine.applied_term) == (5, 4)


def test_a_membership_change_replaces_the_whole_member_list() -> None:
    """S15: a change replaces the whole list, so that it gives the same result on every member."""
    rig = Rig()
    old = Member(8, "n2", ("http://n2:7380",), ())
    new = Member(9, "", ("http://n3:7380",), (), True)
    for membership in (Membership((old, new), frozenset({7}), frozenset({7})), Membership((new,))):
        rig.apply(encode_members(membership))
        for _ in range(2):
            assert tuple(rig.machine.members.values()) == membership.members
            assert (rig.machine.outgoing, rig.machine.removed) == (membership.outgoing, membership.removed)
            rig.reload()


def test_member_rows_without_incarnations_are_read() -> None:
    rig = Rig()
    row = [7, "n1", ["http://n1:7380"], [], False]
    rig.machine.flush_rows()
    rig.backend.tables[Table.MEMBERS] = {(7).to_bytes(8, "big"): encode(row)}
    rig.reload()
    assert rig.machine.members == {7: Member(7, "n1", ("http://n1:7380",), ())}
    assert not rig.machine.outgoing | rig.machine.removed


def test_only_the_first_cluster_entry_counts() -> None:
    rig = Rig()
    rig.apply(encode_cluster(5, 1, []))
    assert not rig.last.members_changed
    assert rig.machine.cluster_id == 99
    assert set(rig.machine.members) == {7}


# ---- alarms (S16)


def test_the_nospace_alarm_refuses_only_writes_that_grow_the_store() -> None:
    rig = filled()
    rig.apply(encode_entry(EntryKind.ALARM, None, encode([1, 7, 1])))
    assert rig.last.alarms_changed
    assert rig.put(b"a").result == NO_SPACE
    assert rig.write(GRANT, 10, 9).result == NO_SPACE
    assert rig.txn([], [[3, [[], [], [[1, [b"a", b""]]]]]]).result == NO_SPACE
    assert rig.txn([], [[2, [b"k0"]], [20, [b"k1"]]]).ok
    assert rig.write(DELETE, b"k1").ok
    assert rig.write(REVOKE, 2).ok
    assert rig.write(COMPACT, rig.machine.revision).ok
    assert rig.register()
    rig.reload()
    assert rig.put(b"a").result == NO_SPACE
    assert rig.write(ALARM, 2, 0, 0).result == [[7, 1]]
    assert rig.put(b"a").ok


def test_the_corrupt_alarm_refuses_every_write_except_alarm_changes() -> None:
    rig = filled()
    assert rig.write(ALARM, 1, 7, 2).result == [[7, 2]]
    for op, arguments in ((PUT, [b"a", b""]), (DELETE, [b"k0"]), (TXN, [[], [], []]), (COMPACT, [3]), (REVOKE, [1])):
        assert rig.write(op, *arguments).result == CORRUPT
    expired = rig.expire(1)
    assert (expired.leases_revoked, expired.leases_kept) == ([], [1])
    assert rig.write(ALARM, 2, 7, 2).result == [[7, 2]]
    assert rig.put(b"a").ok


def test_repeated_alarm_changes_are_idempotent() -> None:
    rig = Rig()
    assert rig.write(ALARM, 1, 7, 1).result == [[7, 1]]
    assert rig.write(ALARM, 1, 8, 1).result == [[8, 1]]
    assert rig.write(ALARM, 2, 9, 1).result == []
    assert rig.write(ALARM, 2, 7, 1).result == [[7, 1]]
    assert rig.machine.alarms == {(8, 1)}
    assert rig.put(b"a").result == NO_SPACE


# ---- expiry (S22)


def expiry_of_another_term_is_void() -> None:
    rig = filled()
    assert rig.expire(1, term=rig.term - 1).leases_revoked == []
    assert rig.machine.lease_ttl(1) == 60
    applied = rig.expire(1, 55, 2)
    assert applied.leases_revoked == [1, 2]
    assert rig.keys() == []
    # The keys of each lease are deleted in a revision of their own, in order.
    assert [[event[0] for event in events] for _, events in applied.events] == [[b"k0", b"k2"], [b"k1"]]


def test_an_expiry_from_another_term_is_ignored() -> None:
    expiry_of_another_term_is_void()


def test_expiry_skips_a_lease_granted_again_since_it_was_proposed() -> None:
    """S22: a new lease does not expire early when an expired lease had the same id."""
    rig = Rig()
    rig.write(GRANT, 10, 7)
    seen = rig.machine.applied_index
    rig.write(REVOKE, 7)
    rig.write(GRANT, 10, 7)

    assert rig.expire(7, seen=seen).leases_revoked == []
    rig.reload()
    assert rig.expire(7, seen=seen).leases_revoked == []
    assert rig.expire(7).leases_revoked == [7]


def test_planted_expiry_without_its_term_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    def apply_expiry(self: StateMachine, applied: Any, term: int, header: Any, body: Any) -> Any:
        return self._writes.expire(applied, *decode(body)[1:])

    monkeypatch.setattr(StateMachine, "_apply_expiry", apply_expiry)
    with pytest.raises(AssertionError):
        expiry_of_another_term_is_void()


# ---- the fence (S27)


def lost_fence_runs_no_branch() -> None:
    rig = Rig()
    created = rig.put(b"lock").revision
    other = [[], [[1, [b"then", b""]]], [[1, [b"else", b""]]]]
    assert rig.write(TXN, *other, guard=[b"lock", created]).ok
    for guard in ([b"lock", created - 1], [b"lock", created + 1], [b"absent", created]):
        for op, arguments in ((TXN, other), (PUT, [b"then", b"x"]), (DELETE, [b"lock"]), (GRANT, [5, 5])):
            answer = rig.write(op, *arguments, guard=guard)
            assert answer.result[0] == "Aborted"
    assert rig.keys() == [b"lock", b"then"]
    assert rig.get(b"then")[3] == 1
    rig.write(DELETE, b"lock")
    rig.put(b"lock")
    assert rig.write(PUT, b"then", b"", guard=[b"lock", created]).result[0] == "Aborted"


def test_lost_fence_runs_no_branch() -> None:
    lost_fence_runs_no_branch()


def test_planted_fence_as_a_plain_compare_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = WriteApplier._apply_write

    def apply_write(self: WriteApplier, frame: Any, write: list[Any]) -> Any:
        number, op, guard, arguments = write
        if guard is not None and op == TXN:
            compare = [1, 0, guard[0], guard[1]]
            write = [number, op, None, [[*arguments[0], compare], *arguments[1:]]]
        return honest(self, frame, write)

    monkeypatch.setattr(WriteApplier, "_apply_write", apply_write)
    with pytest.raises(AssertionError):
        lost_fence_runs_no_branch()


def test_a_lost_fence_is_a_recorded_answer() -> None:
    rig = Rig()
    client = rig.register()
    write = [1, PUT, [b"lock", 2], [b"a", b""]]
    lost = rig.entry(write, client=client, low=1)
    assert lost[0].result[0] == "Aborted"
    rig.put(b"lock")
    assert rig.get(b"lock")[1] == 2
    assert rig.entry(write, client=client, low=1) == lost
