"""Finds how each holding has ended, and what other clients have done, from the committed entries and the model.

In a fault, no client knows whether its write or an expiry came first. The order of the entries tells.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from coord.protocol.entries import decode_entry, read_writes
from coord.protocol.features import LEASE_HOLDERS
from coord.protocol.ops import EntryKind, Op
from coord.protocol.write_batches import writes_of
from coord.testing.checks.ledger import Ledger
from coord.types import EventType
from simulators.explain.holders import Case
from simulators.explain.hosts import EPOCH_S
from simulators.explain.record import Action
from simulators.model.replay import Replay, ReplayedWrite


def endings(cases: Sequence[Case], ledger: Ledger, played: Replay) -> Iterator[Action]:
    """Yield the actions for one cluster's entries. Each has the time of its commit."""
    # A write that changes no key has the revision of the one before it, and a repeat that of its first copy.
    by_revision = {one.answer.revision: one for one in reversed(played.writes) if one.answer.ok}
    for revision, index in played.made_by.items():
        deleted = [before for kind, _, before in played.model.events[revision] if kind == EventType.DELETE]
        if not deleted:
            continue
        write = by_revision.get(revision)
        write = write if write and write.index == index else None
        entry = _entry(ledger, index) | {"revision": revision, "keys": len(deleted), "is_expiry": write is None}
        case = next((one for one in cases if deleted[0][0].startswith(one.prefix.encode())), None)
        is_other = bool(case and write and _is_of_other(case, write))
        actor = _actor(case, write, is_other=is_other)
        is_range = write and is_other and write.op == Op.DELETE_RANGE and b"/set/" in write.arguments[0]
        yield entry | actor | {"what": "keys end", "name": is_range and case and f"{case.prefix}set/"}
        for key, _, _, _, lease, _ in deleted:
            if case is not None and key == case.key(lease) and (is_other or write is None):
                yield entry | actor | {
                    "what": "holding ends",
                    "how": "expiry" if write is None else _how(ledger, write),
                    "name": case.name,
                    "thing": case.what,
                    "lease": f"{lease:x}",
                    "holder": case.holder,
                    "holder_user": case.user,
                    "is_calm": case.is_calm,
                    "is_holder_stored": lease in played.model.holders and LEASE_HOLDERS.is_on(played.versions[index]),
                }  # fmt: skip
    yield from _other_writes(cases, ledger, played)


def _other_writes(cases: Sequence[Case], ledger: Ledger, played: Replay) -> Iterator[Action]:
    seen = set()
    for write in played.writes:
        if not write.answer.ok or write.is_automatic or (write.client and (write.client, write.number) in seen):
            continue
        seen.add((write.client, write.number))
        subject = write.arguments[0] if write.arguments else None
        for case in cases:
            action: Action
            if write.op == Op.USER_REVOKE and subject == case.user:
                action = {"what": "role ends", "name": case.user}
            elif write.op == Op.QUOTA_SET and subject == f"{case.prefix}set/".encode():
                action = {"what": "quota is set", "name": f"{case.prefix}set/"}
            elif write.op == Op.COMPACT and write.client in case.other_ids and subject == case.compacts_to:
                action = {"what": "history ends", "name": str(subject)}
            else:
                continue
            yield _entry(ledger, write.index) | _actor(case, write, is_other=True) | action


def _is_of_other(case: Case, write: ReplayedWrite) -> bool:
    is_release = case.is_etcd_holder and case.fate == "ends" and b"/set/" not in repr(write.arguments).encode()
    return write.client in case.other_ids and not is_release


def _actor(case: Case | None, write: ReplayedWrite | None, *, is_other: bool) -> dict[str, Any]:
    if case is None or write is None:
        return {"actor": None, "user": ""}
    return {"actor": case.other if is_other else case.holder, "user": write.user}


def _entry(ledger: Ledger, index: int) -> Action:
    """`origin` is the id of the member that took a write, and 0 for an entry of the leader."""
    term, data = ledger.entries[index]
    kind, header, body = decode_entry(data)
    origin = read_writes(header, body)[0].origin if kind == EntryKind.WRITES else 0
    return {"at": EPOCH_S + ledger.committed_at[index], "index": index, "term": term, "origin": origin}


def _how(ledger: Ledger, write: ReplayedWrite) -> str:
    if write.op == Op.LEASE_REVOKE:
        frames = read_writes(*decode_entry(ledger.entries[write.index][1])[1:])[1]
        own = (one for frame in frames if frame.client == write.client for one in writes_of(frame.decoded))
        return "break" if any(one[1] == Op.LEASE_REVOKE and one[2] for one in own) else "revoke"
    return "transaction" if write.op == Op.TXN else "range" if write.arguments[1:] else "delete"
