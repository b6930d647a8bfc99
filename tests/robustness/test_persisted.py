"""The archives of the log become the requests that etcd's validator replays, or the run fails."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from coord.errors import LogDivergence
from coord.protocol.entries import (
    NOTHING,
    Frame,
    Membership,
    Resolutions,
    WritesHeader,
    encode_cluster,
    encode_entry,
    encode_members,
    encode_version,
    encode_writes,
)
from coord.protocol.ops import EntryKind, Op, Resolved
from coord.protocol.write_batches import encode_body
from coord.testing.checks.ledger import Ledger
from coord.wal.archive.file import EntryChunk, Origin, encode_chunk, encode_head

from .persisted import UnusableLog, persisted_requests, read_archives


def entry(*writes: tuple[Op, list[Any]], resolved: Resolutions = NOTHING, guard: Any = None) -> bytes:
    body = encode_body([(0, int(op), guard, arguments) for op, arguments in writes])
    return encode_writes(WritesHeader(1, 1, 128), [Frame(0, 0, "", resolved, body)])


def converted(*entries: bytes) -> list[dict[str, Any]]:
    ledger = Ledger({index: (1, data) for index, data in enumerate(entries, start=1)})
    return persisted_requests(ledger, len(entries))


def compaction(revision: int) -> dict[str, Any]:
    return {"Type": "compact", "Compact": {"Revision": revision}}


def archive(directory: Path, member: int, revisions: dict[int, int], end: bytes = b"") -> None:
    """Write a member's file, with a compaction to the given revision at each index."""
    entries = [(index, 1, entry((Op.COMPACT, [revision]))) for index, revision in revisions.items()]
    chunks = [encode_chunk(EntryChunk(0, 0, (0, 0), [one])) for one in entries]
    (directory / f"{member}.archive").write_bytes(b"".join([encode_head(Origin(1, member)), *chunks, end]))


def test_puts_deletes_and_transactions_become_transactions() -> None:
    put = {"Type": "put-operation", "Put": {"Key": "a", "Value": {"Value": "1"}, "LeaseID": 0}}
    leased = {"Type": "put-operation", "Put": {"Key": "a", "Value": {"Value": "1"}, "LeaseID": 7}}
    delete = {"Type": "delete-operation", "Delete": {"Key": "a"}}
    read = {"Type": "range-operation", "Range": {"Start": "a", "End": "b", "Limit": 2, "KeysOnly": False}}
    txn = [[[2, 0, b"a", 5], [0, 0, b"b"]], [[1, [b"a", b"1"]], [2, [b"a"]]], [[20, [b"a", b"b", 2]]]]
    requests = converted(
        entry((Op.PUT, [b"a", b"1"])), entry((Op.PUT, [b"a", b"1", 7]), (Op.DELETE_RANGE, [b"a"]), (Op.TXN, txn))
    )
    conditions = [{"Key": "a", "ExpectedRevision": 5}, {"Key": "b", "ExpectedVersion": 0}]
    assert {request["Type"] for request in requests} == {"txn"}
    assert [request["Txn"] for request in requests] == [
        *({"Conditions": [], "OperationsOnSuccess": [one], "OperationsOnFailure": []} for one in (put, leased, delete)),
        {"Conditions": conditions, "OperationsOnSuccess": [put, delete], "OperationsOnFailure": [read]},
    ]


def test_a_lease_has_the_id_that_the_member_chose_and_a_refused_write_is_left_out() -> None:
    writes = (Op.COMPACT, [3]), (Op.LEASE_GRANT, [60]), (Op.LEASE_REVOKE, [77])
    resolved = {0: (int(Resolved.REFUSED), ["NoSpace", "", []]), 1: (int(Resolved.LEASE), 77, 60)}
    assert converted(entry(*writes, resolved=resolved)) == [
        {"Type": "leaseGrant", "LeaseGrant": {"LeaseID": 77}},
        {"Type": "leaseRevoke", "LeaseRevoke": {"LeaseID": 77}},
    ]


def test_entries_about_the_cluster_and_checkpoints_of_leases_are_skipped() -> None:
    skipped = encode_cluster(1, 10, []), encode_version(2), encode_members(Membership())
    checkpoint = encode_entry(EntryKind.CHECKPOINT, [0], b"")
    assert converted(*skipped, checkpoint, entry((Op.COMPACT, [3]))) == [compaction(3)]


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(encode_entry(EntryKind.EXPIRY, [0], b""), id="expiry"),
        pytest.param(entry((Op.USER_DELETE, ["root"])), id="user"),
        pytest.param(entry((Op.PUT, [b"a", b"1"]), guard=[b"lock", 1]), id="fence"),
        pytest.param(entry((Op.DELETE_RANGE, [b"a", b"b"])), id="delete of a range"),
        pytest.param(entry((Op.TXN, [[[2, 1, b"a", 5]], [], []])), id="greater"),
        pytest.param(entry((Op.TXN, [[[3, 0, b"a", b"1"]], [], []])), id="value"),
        pytest.param(entry((Op.TXN, [[], [[3, [[], [], []]]], []])), id="nested"),
    ],
)
def test_a_write_that_the_traffic_cannot_have_made_fails(data: bytes) -> None:
    with pytest.raises(UnusableLog, match="entry 1 is not from the recorded traffic"):
        converted(data)


def test_members_fill_the_gaps_and_torn_ends_of_each_other(tmp_path: Path) -> None:
    archive(tmp_path, 1, {1: 10, 2: 20}, end=b"\0\0\0\x40torn")
    archive(tmp_path, 2, {1: 10, 3: 30, 4: 40})
    assert persisted_requests(read_archives(tmp_path), 3) == [compaction(10), compaction(20), compaction(30)]


@pytest.mark.parametrize("missing", [1, 2, 3])
def test_an_entry_that_no_member_has_fails(tmp_path: Path, missing: int) -> None:
    archive(tmp_path, 1, {index: index for index in (1, 2, 3) if index != missing})
    with pytest.raises(UnusableLog, match=f"no member has entry {missing} "):
        persisted_requests(read_archives(tmp_path), 3)


def test_members_with_different_entries_fail(tmp_path: Path) -> None:
    archive(tmp_path, 1, {1: 10})
    archive(tmp_path, 2, {1: 11})
    with pytest.raises(LogDivergence):
        read_archives(tmp_path)
