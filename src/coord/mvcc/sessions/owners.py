"""Describes what clients hold through leases, such as locks and service instances, and what a delete took away."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from attrs import define, field

from coord.mvcc.sessions.leases import LeaseTable, LockNote
from coord.mvcc.sessions.locks import INSTANCES, PARTIES
from coord.protocol.intervals import Interval
from coord.protocol.locks import READ, SIDES, WRITE, is_named_after, prefix_of
from coord.types import Holder

_OF_WORKERS: Final = re.compile(
    rb"(.+/partitions/worker)-[0-9a-f]+|(.+/partitions/owner/.+)|(.+/held/owner)-[0-9a-f]{16}", re.DOTALL
)
"""Matches the leased keys of workers: membership in a worker group, ownership of a partition, and the claim on a queue
item."""


class OwnedName(NamedTuple):
    """The lock, claim or service instance that a leased key stands for.

    `name` is the key without its trailing id, if it has one.
    """

    name: bytes
    note: LockNote
    rivals: tuple[bytes, ...] = ()
    """The key prefixes of the lock's competing holders and waiters. An older key under one of them is ahead of this key
    in the queue."""
    is_service: bool = False


@define
class Victim:
    """A lease that lost keys in a delete. `client` is the id of the client that requested the lease, or 0."""

    lease: int
    holder: Holder | None
    client: int
    notes: dict[bytes, LockNote]
    owned: dict[bytes, OwnedName] = field(factory=dict)
    unexamined: int = 0

    @staticmethod
    def of(leases: LeaseTable, lease: int) -> Victim:
        """Build a `Victim` from the lease table. The lease must not have been removed from it yet."""
        return Victim(lease, leases.holders.get(lease), leases.granted_to.get(lease, 0), leases.notes_of(lease))


class Deletion(NamedTuple):
    """A summary of what one write deleted. `keys` is the number of keys, and `prefix` is their common prefix."""

    op: int
    revision: int
    keys: int
    prefix: bytes
    ranges: list[Interval]
    revoked: Victim | None
    victims: list[Victim]
    """The leases that have lost locks, leaderships or instances."""


def owned_by(key: bytes, lease: int, note: LockNote) -> OwnedName | None:
    """Return the lock, claim or service instance that a leased key stands for, or None for other keys."""
    if not is_named_after(key, lease):
        found = _OF_WORKERS.fullmatch(key) if b"/partitions/" in key or b"/held/" in key else None
        return found and OwnedName(found[found.lastindex or 0], note)
    prefix = prefix_of(key)
    # A plain lock may be named `x/read` or `x/instance`. Only the permits in its note distinguish its key from that of
    # a read-write lock or a service.
    if note.permits or not prefix.endswith((*SIDES, INSTANCES, PARTIES)):
        return OwnedName(prefix[:-1], note, (prefix,))
    if prefix.endswith(PARTIES):
        return None
    name = prefix_of(prefix[:-1])
    if prefix.endswith(INSTANCES):
        return OwnedName(name[:-1], note, is_service=True)
    return OwnedName(name[:-1], note, (name + WRITE,) if prefix == name + READ else (name + READ, name + WRITE))
