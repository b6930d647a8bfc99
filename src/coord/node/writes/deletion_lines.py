"""Builds the log lines for a delete or a lease revoke: one per holder that lost something, and one for the keys.

The same rule holds for all operations and APIs: the end of a lock or of a service registration is logged, unless its
own holder released it cleanly.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any, Final, NamedTuple

from attrs import define, field

from coord.limits import EXPIRY_CONTENDERS_EXAMINED, LARGE_DELETE_KEYS
from coord.mvcc.apply_result import Note
from coord.mvcc.index.key_index import CREATE, LEASE
from coord.mvcc.leases.owners import Deletion, OwnedName, Victim
from coord.mvcc.leases.table import LockNote
from coord.mvcc.locks.holders import PARTIES
from coord.mvcc.locks.lock_rules import is_user_agent
from coord.mvcc.machine import StateMachine
from coord.node.core.permits import allowed_by
from coord.node.leases.losses import Losses
from coord.protocol.intervals import Interval
from coord.protocol.locks import IF_BROKEN, IF_PASSED, prefix_of
from coord.protocol.ops import Op
from coord.protocol.requests import SHAPES
from coord.types import host_of, prefix_end

KEYS_DELETED: Final = "client.keys.deleted"
_VERDICTS: Final = tuple(PARTIES + one.rstrip(b"-") for one in (IF_PASSED, IF_BROKEN))


class WritingClient(NamedTuple):
    """The client that made a write.

    `id` is 0 for a client that has not registered. `name` and `address` can be empty if the client has disconnected.
    """

    id: int
    name: str
    user: str
    address: str


def _is_verdict(deleted: Interval) -> bool:
    """Return True for the range that a double barrier deletes at the end of each round, which is routine."""
    start, end = deleted
    return start.rstrip(b"0123456789-").endswith(_VERDICTS) and end == prefix_end(start)


@define
class DeletionLines:
    """Builds the log lines for one write that deleted keys, after its entry was applied."""

    machine: StateMachine
    deletion: Deletion
    _contenders_left: int = EXPIRY_CONTENDERS_EXAMINED
    _deleted: dict[bytes, list[LockNote]] = field(factory=dict)
    """The notes of the lock contenders that this write deleted, by the lock's prefix."""

    def lines(self, writer: WritingClient) -> Iterator[Note]:
        """Yield the log events for this deletion. The caller adds the fields that identify `writer`."""
        deletion = self.deletion
        taken = [victim for victim in deletion.victims if not self._is_clean_release(writer, victim)]
        if self._concerns_others(writer, taken):
            yield self.range_line()
        for lost in chain.from_iterable(self.fields_of(writer, victim) for victim in taken):
            if deletion.revoked is not None:
                yield "client.lease.revoked", lost
            else:
                fields = {"operation": SHAPES[deletion.op].name, "revision": deletion.revision}
                yield "client.lock.deleted", fields | lost

    def range_line(self) -> Note:
        """Return the log event that summarizes all the deleted keys: their number, prefix and range."""
        deletion = self.deletion
        ends = [end for _, end in deletion.ranges if end is not None]
        return KEYS_DELETED, {
            "operation": SHAPES[deletion.op].name,
            "keys": deletion.keys,
            "revision": deletion.revision,
            "prefix": deletion.prefix,
            "start": min((start for start, _ in deletion.ranges), default=None),
            "end": max(ends) if ends and len(ends) == len(deletion.ranges) else None,
            "lease": deletion.revoked and deletion.revoked.lease,
        }

    def fields_of(self, writer: WritingClient, victim: Victim) -> Iterator[dict[str, Any]]:
        """Yield the log fields that name a lease's holder and what it lost. Long lists take several lines."""
        losses = Losses(unexamined=victim.unexamined)
        for owned in victim.owned.values():
            losses.add(owned, is_held=self._has_held(owned))
        holder = victim.holder
        for part in losses.split():
            yield part.fields(self.machine.locks.leases.named) | {
                "locks": part.held + part.awaited,
                "lease": victim.lease,
                "holder": holder and holder.name,
                "holder_user": (holder and holder.user) or None,
                "holder_peer": holder and holder.address,
                "ids_differ": (self._knows_id(victim) and writer.id != victim.client) or None,
            }

    def _concerns_others(self, writer: WritingClient, taken: list[Victim]) -> bool:
        deletion = self.deletion
        if deletion.keys >= LARGE_DELETE_KEYS or deletion.op == Op.REVERT:
            return True
        if (revoked := deletion.revoked) is not None:
            return deletion.keys > len(revoked.owned) and not self._is_holder(writer, revoked)
        if deletion.ranges and all(map(_is_verdict, deletion.ranges)):
            return False
        # A range delete that removed only the client's own lock key is not logged, because some etcd clients release a
        # lock by deleting its key as a prefix.
        return bool(deletion.ranges) and not (deletion.keys == 1 and deletion.victims and not taken)

    def _is_clean_release(self, writer: WritingClient, victim: Victim) -> bool:
        deletion = self.deletion
        if deletion.revoked is None and deletion.keys > 1:
            # A delete of several keys is a clean release only if a registered client (one with an id) names the keys
            # one by one. Such a client may release several locks in one transaction, but never by a range.
            is_in_range = any(
                start <= key and (end is None or key < end) for start, end in deletion.ranges for key in victim.owned
            )
            if is_in_range or not writer.id:
                return False
        return self._is_holder(writer, victim)

    def _knows_id(self, victim: Victim) -> bool:
        # Compare client ids only while the holder's id is still registered. A client whose record was evicted registers
        # under a new id, but keeps its leases.
        return bool(victim.client) and self.machine.has_client(victim.client)

    def _is_holder(self, writer: WritingClient, victim: Victim) -> bool:
        if self._knows_id(victim):
            return writer.id == victim.client
        if (holder := victim.holder) is None:
            # Older cluster versions do not record which client holds a lease, so assume that the client that requested
            # the delete is the holder.
            return True
        is_alike = writer.name in ("", holder.name) or (is_user_agent(writer.name) and is_user_agent(holder.name))
        is_near = not writer.address or host_of(writer.address) == host_of(holder.address)
        return is_alike and is_near and holder.user in ("", writer.user)

    def _has_held(self, owned: OwnedName) -> bool:
        """Return True if a deleted contender held its lock, and False if older contenders were ahead of it.

        S47: only a limited number of contenders is examined for the whole write. Beyond that, the lock is assumed to
        have been held.
        """
        if not self._deleted:
            for key, one in chain.from_iterable(victim.owned.items() for victim in self.deletion.victims):
                self._deleted.setdefault(prefix_of(key), []).append(one.note)
        ahead = 0
        permits = max(owned.note.permits, 1)
        for note in chain.from_iterable(map(self._notes_below, owned.rivals)):
            self._contenders_left -= 1
            if self._contenders_left < 0:
                break
            if note.fence < owned.note.fence:
                ahead += 1
                permits = min(permits, allowed_by(owned.rivals[0], note.permits))
            if ahead >= permits:
                return False
        return True

    def _notes_below(self, prefix: bytes) -> Iterator[LockNote]:
        locks = self.machine.locks
        yield from self._deleted.get(prefix, ())
        for key in locks.leases.named.get(prefix, ()):
            if (state := locks.index.state(key)) is not None:
                yield locks.leases.note_of(state[LEASE], key, state[CREATE])
