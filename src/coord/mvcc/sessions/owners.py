"""What programs hold through their leases, such as locks and instances of services, and what a delete took of that."""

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
"""A worker's membership of a group, a partition, and the claim of a queue's item."""


class Owned(NamedTuple):
    """What a key holds or awaits. `name` is the key without its last part, as far as that is an id."""

    name: bytes
    note: LockNote
    rivals: tuple[bytes, ...] = ()
    """The prefixes of the contenders that go first if they came first."""
    is_service: bool = False


@define
class Victim:
    """A lease that has lost keys. `client` is the id of the client that has asked for it, or 0 if that is unknown."""

    lease: int
    holder: Holder | None
    client: int
    notes: dict[bytes, LockNote]
    owned: dict[bytes, Owned] = field(factory=dict)
    unexamined: int = 0

    @staticmethod
    def of(leases: LeaseTable, lease: int) -> Victim:
        """Describe a lease that still exists."""
        return Victim(lease, leases.holders.get(lease), leases.granted_to.get(lease, 0), leases.notes_of(lease))


class Deletion(NamedTuple):
    """What one write has deleted. `prefix` is common to all its `keys`."""

    op: int
    revision: int
    keys: int
    prefix: bytes
    ranges: list[Interval]
    revoked: Victim | None
    victims: list[Victim]
    """The leases that have lost locks, leaderships or instances."""


def owned_by(key: bytes, lease: int, note: LockNote) -> Owned | None:
    """Return what a key of this lease stands for, or None for an ordinary key."""
    if not is_named_after(key, lease):
        found = _OF_WORKERS.fullmatch(key) if b"/partitions/" in key or b"/held/" in key else None
        return found and Owned(found[found.lastindex or 0], note)
    prefix = prefix_of(key)
    # Only a note tells a lock named `x/read` or `x/instance` from the recipes that have such keys.
    if note.permits or not prefix.endswith((*SIDES, INSTANCES, PARTIES)):
        return Owned(prefix[:-1], note, (prefix,))
    if prefix.endswith(PARTIES):
        return None
    name = prefix_of(prefix[:-1])
    if prefix.endswith(INSTANCES):
        return Owned(name[:-1], note, is_service=True)
    return Owned(name[:-1], note, (name + WRITE,) if prefix == name + READ else (name + READ, name + WRITE))
