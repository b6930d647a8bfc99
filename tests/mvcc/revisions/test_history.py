"""Events read from history equal those that apply returned. The index is rebuilt in slices."""

from __future__ import annotations

import pytest

from coord.codec import encode
from coord.errors import DamageError
from coord.mvcc.records import decode_record, encode_record, encode_tombstone
from coord.mvcc.revisions import history
from tests.mvcc.rig import DELETE, GRANT, TXN, Rig, run


@pytest.mark.parametrize("number", [0, 1, 23, 24, 255, 256, 65535, 65536, 2**32 - 1, 2**32, 2**63 - 1])
def test_records_are_deterministic_cbor(number: int) -> None:
    for length in (1, 23, 24, 255, 256, 1023, 1024, 70_000):
        fields = (b"k" * length, number, number + 1, number, number, b"v" * length)
        assert encode_record(*fields) == encode(fields)
        assert decode_record(encode(fields)) == fields
        for mod, version in ((number, 1), (number + 1, 24), (max(number, 70_000), 1023), (2**32, 1024)):
            usual = (b"k" * length, number, mod, version, 0, b"v")
            assert encode_record(*usual) == encode(usual)
    assert encode_tombstone(b"k", number) == encode([b"k", 0, number, 0, 0, b""])


def test_history_has_the_events_that_apply_returned() -> None:
    rig = Rig()
    rig.write(GRANT, 60, 5)
    returned = []
    for operations in (
        [[1, [b"a", b"1"]], [1, [b"b", b"1", 5]]],
        [[1, [b"a", b"2"]], [2, [b"b"]]],
        [[3, [[], [[1, [b"c", b"1"]]], []]], [3, [[], [[2, [b"c"]]], []]]],
        [[3, [[], [[1, [b"a", b"3"]]], []]], [3, [[], [[2, [b"a"]]], []]]],
        [[1, [b"b", b"2", 5]]],
    ):
        assert rig.write(TXN, [], operations, []).ok
        returned += rig.last.events
    rig.write(6, 5)
    returned += rig.last.events
    assert list(rig.machine.history(1, rig.machine.revision)) == returned
    rig.reload()
    assert list(rig.machine.history(1, rig.machine.revision)) == returned
    assert list(rig.machine.history(3, 4)) == returned[1:3]
    # `previous` is the pair before the revision: c did not exist, and a was at its second version.
    assert [event[3] for event in returned[2][1]] == [None, None]
    assert [event[3] for event in returned[3][1]] == [(3, 0), (3, 0)]


def test_a_restart_rebuilds_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "LOAD_SLICE_RECORDS", 10)
    rig = Rig()
    rig.write(GRANT, 60, 5)
    for number in range(60):
        rig.put(b"%d" % (number % 13), b"", 5 if number % 3 else 0)
    rig.write(DELETE, b"5")
    before = rig.hash(), rig.machine.lease_keys(5), rig.range(b"\0", b"\0")
    rig.machine.flush_rows()
    machine = type(rig.machine)(rig.backend)
    assert sum(1 for _ in machine.load()) == 7
    rig.machine = machine
    assert (rig.hash(), rig.machine.lease_keys(5), rig.range(b"\0", b"\0")) == before


def test_slices_end_within_revisions() -> None:
    rig = Rig()
    for _ in range(5):
        rig.txn([], [[1, [b"%d" % number, b""]] for number in range(7)])
    found = list(history.slices(rig.backend, 0, 99, 10))
    assert [len(part) for part in found] == [10, 10, 10, 5]
    assert [item for part in found for item in part] == list(rig.backend.scan(0, 99))
    assert list(history.slices(rig.backend, 90, 99, 10)) == [[]]


def test_an_empty_store_loads() -> None:
    rig = Rig()
    rig.reload()
    assert rig.machine.revision == 1
    run(type(rig.machine)(rig.backend).load())


def test_history_stops_at_a_revision_that_is_too_large() -> None:
    rig = Rig()
    for values in ([b""] * 3, [b""] * 3, [bytes(1024), b""], [bytes(1024), b"", b""], [b""]):
        assert rig.write(TXN, [], [[1, [b"%d" % number, value]] for number, value in enumerate(values)], []).ok
    found = list(rig.machine.history(1, rig.machine.revision, with_previous=False, count=3))
    assert [(revision, len(events)) for revision, events in found] == [(2, 3), (3, 3), (4, 2), (5, 0)]
    assert {previous for _, events in found for *_, previous in events} == {None}


def three_revisions_without(*lost: tuple[int, int]) -> Rig:
    rig = Rig()
    for count in (1, 3, 1):
        rig.txn([], [[1, [b"%d" % number, b""]] for number in range(count)])
    rig.backend.remove(lost)
    return rig


@pytest.mark.parametrize("lost", [[(2, 0)], [(3, 0)], [(3, 1)], [(3, 0), (3, 1), (3, 2)], [(4, 0)]])
def test_history_stops_before_a_revision_that_has_lost_a_record(lost: list[tuple[int, int]]) -> None:
    revision, sub = lost[0]
    seen: list[tuple[int, object]] = []
    with pytest.raises(DamageError, match=f"no record at {revision}/{sub}"):
        seen.extend(three_revisions_without(*lost).machine.history(1, 4))
    assert all(one < revision for one, _ in seen)


def test_a_scan_checks_from_its_start_and_only_above_the_compacted_revision() -> None:
    backend = three_revisions_without((3, 1)).backend

    def positions(start: tuple[int, int], last: int, compact_revision: int) -> list[tuple[int, int]]:
        return [item[:2] for item in history.scan_unbroken(backend, start, last, compact_revision)]

    assert positions((3, 2), 4, 0) == [(3, 2), (4, 0)]
    assert positions((1, 0), 4, 3) == [(2, 0), (3, 0), (3, 2), (4, 0)]
    assert positions((1, 0), 1, 0) == positions((99, 0), 99, 99) == []
    for start in ((3, 0), (3, 1)):
        with pytest.raises(DamageError, match="no record at 3/1"):
            positions(start, 3, 2)
