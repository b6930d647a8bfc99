"""Hashes the replicated state other than key-value records: cluster state, leases, client records and users.

The corruption check compares these hashes between members at one log index, together with the hash of the records. A
false alarm stops the whole cluster, so the hashes must depend neither on a member's history nor on its release. That is
why the hashed fields are listed explicitly. State that a later release adds needs a hash of its own, after these.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b
from itertools import islice
from struct import Struct
from typing import Final

from attrs import frozen

from coord.codec import encode
from coord.mvcc.auth.rows import StoredAuth
from coord.mvcc.auth.store import AuthStore
from coord.mvcc.cluster import ClusterState
from coord.mvcc.leases.table import LeaseTable, LockNote
from coord.mvcc.quotas import Quotas
from coord.mvcc.slicing import SliceBudget, Steps
from coord.mvcc.writes.exactly_once import ClientTable
from coord.types import Holder

PARTS: Final = ("cluster", "leases", "clients", "keys", "users")
"""The names of the hashes that a member reports, in order. "keys" is computed by `StateMachine.hash_kv`, "users" by
`hash_users`, and the others by `digest_steps`."""
_SLICE_ROWS: Final = 1_000
_MODULUS: Final = 1 << 64
_HASHER: Final = blake2b(digest_size=8)
"""An empty hasher to copy, because copying takes a third of the time of constructing a new one."""
_LEASE: Final = Struct(">4Q")
_CLIENT: Final = Struct(">5Q")


@frozen
class StateCopy:
    """A copy of the state at one moment, so that it can be hashed in steps while entries are applied.

    Copying 100 000 leases takes 3 ms.
    """

    cluster: bytes
    leases: Iterable[tuple[int, int, int, int]]
    clients: Iterable[tuple[int, int, int, int, int]]
    users: StoredAuth
    holders: dict[int, Holder]
    """The client that holds each lease. This is empty below cluster version 3, so the hash of leases then matches that
    of older releases."""
    sessions: dict[int, str]
    """The user of each lease that is a client session. This is empty below cluster version 4, so the hash then matches
    that of older releases."""
    spilled: dict[bytes, LockNote]
    """By lock key, the metadata that did not fit into the stored row of the key's lease. This is empty below cluster
    version 6, so the hash then matches that of older releases."""


def copy_state(
    revision: int, cluster: ClusterState, leases: LeaseTable, clients: ClientTable, auth: AuthStore, quotas: Quotas
) -> StateCopy:
    """Return a copy of the state.

    It leaves out the cluster version, because the first release does not apply the entry that sets it.
    """
    members = [
        [
            member.id,
            member.name,
            list(member.peer_urls),
            list(member.client_urls),
            member.is_learner,
            member.incarnation,
            member.becomes_voter,
        ]
        for _, member in sorted(cluster.members.items())
    ]
    hashed = [
        revision,
        cluster.compact_revision,
        cluster.cluster_id,
        clients.maximum,
        [list(alarm) for alarm in sorted(cluster.alarms)],
        members,
        sorted(cluster.outgoing),
        sorted(cluster.removed),
    ]
    # Members have no registered keys below cluster version 4, so the hash then matches that of older releases.
    if keys := [[member.id, member.key] for _, member in sorted(cluster.members.items()) if member.key]:
        hashed += keys, cluster.requires_keys
    hashed += quotas.copy()
    if cluster.restored_ms:
        hashed.append(cluster.restored_ms)
    return StateCopy(
        encode(hashed),
        leases.copy(),
        clients.copy(),
        auth.stored(),
        leases.holders.copy(),
        leases.sessions.copy(),
        leases.spilled.copy(),
    )


def digest_steps(state: StateCopy) -> Steps[list[int]]:
    """Return the hashes "cluster", "leases" and "clients" of `state`, in that order. Yields between slices."""
    leases = yield from _hash_rows(state.leases, _LEASE)
    for count, (lease, holder) in enumerate(state.holders.items(), 1):
        leases = (leases + _hash(encode([lease, *holder._to_wire()])) + (lease in state.sessions)) % _MODULUS
        if not count % _SLICE_ROWS:
            yield
    budget = SliceBudget()
    for key, note in state.spilled.items():
        leases = (leases + _hash(encode([key, note.fence, note.permits, note.is_election]))) % _MODULUS
        if budget.should_yield(1 + (len(key) >> 10)):
            yield
    clients = yield from _hash_rows(state.clients, _CLIENT)
    return [_hash(state.cluster), leases, clients]


def hash_users(state: StateCopy) -> Steps[int]:
    """Return the hash of users and roles. Yields between slices."""
    hasher = _HASHER.copy()
    budget = SliceBudget()
    for part in state.users.parts():
        hasher.update(part)
        if budget.should_yield(1 + (len(part) >> 7)):
            yield
    return int.from_bytes(hasher.digest(), "big")


def _hash_rows(rows: Iterable[tuple[int, ...]], layout: Struct) -> Steps[int]:
    """Return a hash that does not depend on the order of the rows, because a restart changes that."""
    rest = iter(rows)
    value = 0
    while found := list(islice(rest, _SLICE_ROWS)):
        value = (value + sum([_hash(layout.pack(*row)) for row in found])) % _MODULUS
        yield
    return value


def _hash(data: bytes) -> int:
    hasher = _HASHER.copy()
    hasher.update(data)
    return int.from_bytes(hasher.digest(), "big")
