"""Turns the members' archives of the log into the persisted requests, as the JSON of etcd's `model.EtcdRequest`.

The validator replays these requests to learn which events each watch should have seen, and what old revisions held.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from coord.errors import DamageError
from coord.protocol.entries import decode_entry, read_writes
from coord.protocol.ops import EntryKind, Op, Resolved
from coord.protocol.requests import SHAPES
from coord.protocol.write_batches import writes_of
from coord.testing.checks.ledger import Ledger
from coord.wal.archive.file import ArchiveFile

Json = dict[str, Any]
SKIPPED_KINDS = (EntryKind.CLUSTER, EntryKind.MEMBERS, EntryKind.NOOP, EntryKind.CHECKPOINT)
"""These are about membership, terms, versions and the remaining time of leases. etcd's model knows none of that."""
_COMPARED = {0: "ExpectedVersion", 2: "ExpectedRevision"}
"""The targets of a compare that etcd's model has: the version, and the revision of the last change."""


class UnusableLog(Exception):
    """The archives lack an entry, or have one that the recorded traffic cannot have written."""


def read_archives(directory: Path) -> Ledger:
    """Merge the files of all members. Raises `LogDivergence` if two members have applied different entries."""
    ledger = Ledger()
    for path in directory.glob("*.archive"):
        # A killed member may leave a torn end. If no other member has those entries, they show as a gap.
        with path.open("rb") as file, suppress(DamageError):
            archive = ArchiveFile(file.read, str(path))
            archive.origin()
            for chunk in archive.chunks():
                for index, term, data in chunk.entries:
                    ledger.commit(path.name, index, term, data, chunk.time_ms / 1000)
    return ledger


def persisted_requests(ledger: Ledger, last_index: int) -> list[Json]:
    """Return the writes of the log up to `last_index`, in their order."""
    requests: list[Json] = []
    for index in range(1, last_index + 1):
        if index not in ledger.entries:
            raise UnusableLog(f"the archives have a gap: no member has entry {index} of {last_index}")
        try:
            requests += _requests_in(ledger.entries[index][1])
        except UnusableLog as error:
            raise UnusableLog(f"entry {index} is not from the recorded traffic: {error}") from None
    return requests


def _requests_in(entry: bytes) -> Iterator[Json]:
    kind, header, body = decode_entry(entry)
    if kind in SKIPPED_KINDS:
        return
    if kind != EntryKind.WRITES:
        raise UnusableLog(f"its kind is {EntryKind(kind).name}")
    for frame in read_writes(header, body)[1]:
        for position, (_, op, guard, arguments) in enumerate(writes_of(frame.decoded)):
            resolved = frame.resolved.get(position)
            if resolved and resolved[0] == Resolved.REFUSED:
                continue
            if guard is not None:
                raise UnusableLog("a write has a fence")
            yield _request(op, arguments, resolved)


def _request(op: int, arguments: list[Any], resolved: tuple[Any, ...] | None) -> Json:
    match op:
        case Op.PUT | Op.DELETE_RANGE:
            return _transaction([], [(op, arguments)], [])
        case Op.TXN:
            return _transaction(*arguments)
        case Op.COMPACT:
            return {"Type": "compact", "Compact": {"Revision": arguments[0]}}
        case Op.LEASE_GRANT:
            return {"Type": "leaseGrant", "LeaseGrant": {"LeaseID": (resolved or arguments)[1]}}
        case Op.LEASE_REVOKE:
            return {"Type": "leaseRevoke", "LeaseRevoke": {"LeaseID": arguments[0]}}
    raise UnusableLog(f"etcd's model has no {Op(op).name}")


def _transaction(compares: list[Any], success: list[Any], failure: list[Any]) -> Json:
    parts = {
        "Conditions": [_condition(*compare) for compare in compares],
        "OperationsOnSuccess": [_operation(*operation) for operation in success],
        "OperationsOnFailure": [_operation(*operation) for operation in failure],
    }
    return {"Type": "txn", "Txn": parts}


def _condition(target: int, result: int, key: bytes, operand: int = 0, range_end: bytes = b"") -> Json:
    if target not in _COMPARED or result or range_end:
        raise UnusableLog("etcd's model only compares the version or the revision of one key for equality")
    return {"Key": key.decode(), _COMPARED[target]: operand}


def _operation(op: int, arguments: list[Any]) -> Json:
    match op:
        case Op.PUT:
            key, value, lease = _only(op, arguments, key=b"", value=b"", lease=0)
            return {"Type": "put-operation", "Put": {"Key": key, "Value": {"Value": value}, "LeaseID": lease}}
        case Op.DELETE_RANGE:
            (key,) = _only(op, arguments, key=b"")
            return {"Type": "delete-operation", "Delete": {"Key": key}}
        case Op.RANGE:
            key, end, limit, keys_only = _only(op, arguments, key=b"", range_end=b"", limit=0, keys_only=False)
            return {
                "Type": "range-operation",
                "Range": {"Start": key, "End": end, "Limit": limit, "KeysOnly": keys_only},
            }
    raise UnusableLog(f"etcd's model has no {Op(op).name} in a transaction")


def _only(op: int, arguments: list[Any], **defaults: object) -> list[Any]:
    """Return the named arguments, with bytes as text. The model knows no others, so those must be unset."""
    given = {field.name: value for field, value in zip(SHAPES[op].fields, arguments, strict=False)}
    if others := [name for name, value in given.items() if value and name not in defaults]:
        raise UnusableLog(f"etcd's model has no {Op(op).name} with {', '.join(others)}")
    values = [given.get(name, default) for name, default in defaults.items()]
    return [value.decode() if isinstance(value, bytes) else value for value in values]
