"""Describes deletes that may affect other clients, so that they can be logged. Nothing here changes any state.

Every member applies the same deletes, but only the member that a client is connected to knows its name and address. So
apply records what was deleted and whose it was, and that member decides whether a holder merely released its own lock.
"""

from __future__ import annotations

from itertools import takewhile
from typing import Final

from coord.limits import DELETED_OWNERS_EXAMINED, LARGE_DELETE_KEYS
from coord.mvcc.index.key_index import CREATE, LEASE, unpack_state
from coord.mvcc.leases.owners import Deletion, Victim, owned_by
from coord.mvcc.leases.table import LeaseTable, LockNote
from coord.mvcc.slicing import Steps
from coord.mvcc.writes.writer import Writer
from coord.protocol.ops import Op
from coord.types import EventType

_DELETE: Final = int(EventType.DELETE)
_SLICE_KEYS: Final = 200
_PREFIX_BYTES_MAX: Final = 128


def may_concern_others(writer: Writer, op: int, client: int) -> bool:
    """Return True if the uncommitted write may delete other clients' keys, and so should be described for the log.

    This must be cheap. Except for single puts, it runs for every write that changes keys, including each release of a
    lock.
    """
    draft = writer.draft
    if writer.ranges or op in (Op.LEASE_REVOKE, Op.REVERT) or len(draft) >= 4 * LARGE_DELETE_KEYS:
        return True
    granted_to = writer.leases.granted_to
    for place in range(1, len(draft), 4):
        if draft[place] == _DELETE:
            lease = unpack_state(draft[place + 2])[LEASE]
            if lease and granted_to.get(lease) != client:
                return True
    return False


def deletion_of(writer: Writer, op: int, revoked: Victim | None) -> Steps[Deletion | None]:
    """Describe the deletes in the writer's uncommitted changes, or return None if there are none."""
    draft = writer.draft
    victims = {} if revoked is None else {revoked.lease: revoked}
    count = 0
    examined = 0
    ends: list[bytes] = []
    for begin in range(0, len(draft), 4 * _SLICE_KEYS):
        items = draft[begin : begin + 4 * _SLICE_KEYS]
        deleted = {items[at]: items[at + 3] for at in range(0, len(items), 4) if items[at + 1] == _DELETE}
        if deleted:
            count += len(deleted)
            ends = [min([*deleted, *ends])[:_PREFIX_BYTES_MAX], max([*deleted, *ends])[:_PREFIX_BYTES_MAX]]
        for key, packed in deleted.items():
            state = unpack_state(packed)
            if lease := state[LEASE]:
                examined += _add_owned(writer.leases, victims, key, lease, state[CREATE], examined)
        if writer.budget.should_yield(len(items) >> 3):
            yield
    if not count:
        return None
    losers = [victim for victim in victims.values() if victim.owned]
    return Deletion(op, writer.revision + 1, count, common_prefix(*ends), list(writer.ranges), revoked, losers)


def common_prefix(first: bytes, last: bytes) -> bytes:
    """Return the start that two keys share, and so all keys between them, as far as a log line shows it."""
    pairs = zip(first[:_PREFIX_BYTES_MAX], last, strict=False)
    return bytes(low for low, _ in takewhile(lambda pair: pair[0] == pair[1], pairs))


def _add_owned(
    leases: LeaseTable, victims: dict[int, Victim], key: bytes, lease: int, fence: int, examined: int
) -> bool:
    """Add a deleted `key` to the losses of its lease in `victims`, if it stands for something that a client held.

    That is a lock, a worker's hold on a queue item or partition, or a service instance. Return True if the key was
    added. Beyond `DELETED_OWNERS_EXAMINED` such keys, no more are added.
    """
    victim = victims.get(lease)
    note = (leases.notes_of(lease) if victim is None else victim.notes).get(key)
    if (owned := owned_by(key, lease, note if note and note.fence == fence else LockNote(fence))) is None:
        return False
    if examined >= DELETED_OWNERS_EXAMINED:
        if victim is not None:
            victim.unexamined += 1
        return False
    if victim is None:
        victim = victims[lease] = Victim.of(leases, lease)
    victim.owned[key] = owned
    return True
