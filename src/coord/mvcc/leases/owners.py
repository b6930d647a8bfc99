"""Describes what clients hold through leases, such as locks and service instances, and what a delete took away."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from attrs import define, field

from coord.mvcc.leases.table import LeaseTable, LockNote
from coord.mvcc.locks.holders import INSTANCES, PARTIES
from coord.protocol.intervals import Interval
from coord.protocol.locks import READ, SIDES, WRITE, is_named_after, prefix_of
from coord.types import Holder

_OF_WORKERS: Final = re.compile(
    rb"(.+/partitions/worker)-[0-9a-f]+|(.+/partitions/owner/.+)|(.+/held/owner)-[0-9a-f]{16}", re.DOTALL
)
"""Matches the leased keys of workers: membership in a worker group, ownership of a partition, and the claim on a queue
item."""


class OwnedName(NamedTuple):
    """What a leased key stands for: a lock, a worker's share of the work, or a service instance.

    `name` is the key without its trailing id, if it has one.
    """

    name: bytes
    note: LockNote
    rivals: tuple[bytes, ...] = ()
    """For a lock's key, the key prefixes under which its competitors queue. An older key under one of these prefixes is
    ahead of it in the queue."""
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
        """Start the record of what `lease` loses in a delete, with details of its client from the lease table.

        Call this before the lease is removed from that table.
        """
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
    """The leases whose lock keys, election keys, workers' shares or service instances this write has deleted."""


def owned_by(key: bytes, lease: int, note: LockNote) -> OwnedName | None:
    """Return the lock, worker's share or service instance that a leased key stands for, or None for other keys.

    A share is a worker's membership in a group, its ownership of a partition, or its claim on a queue item.
    """
    if not is_named_after(key, lease):
        found = _OF_WORKERS.fullmatch(key) if b"/partitions/" in key or b"/held/" in key else None
        return found and OwnedName(found[found.lastindex or 0], note)
    prefix = prefix_of(key)
    # A plain lock may be named `x/read` or `x/instance`, so that its key looks like that of a read-write lock or a
    # service. The only difference is that a number of permits is recorded in its metadata, `note`.
    if note.permits or not prefix.endswith((*SIDES, INSTANCES, PARTIES)):
        return OwnedName(prefix[:-1], note, (prefix,))
    if prefix.endswith(PARTIES):
        return None
    name = prefix_of(prefix[:-1])
    if prefix.endswith(INSTANCES):
        return OwnedName(name[:-1], note, is_service=True)
    return OwnedName(name[:-1], note, (name + WRITE,) if prefix == name + READ else (name + READ, name + WRITE))
