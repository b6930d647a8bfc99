"""Decides which keys a lock's waiter must wait for: those of its own lock, and of other kinds with the same name.

S25: a key alone does not show its kind. `x/write/<lease>` can be a writer of the read-write lock `x`, or the holder of
the plain lock `x/write`. The key of a semaphore or an election looks like that of a lock. So for such ambiguous keys, a
node records the number of permits in a lock note (`protocol.locks.needs_note`). It records none for the keys of a
read-write lock.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from coord.mvcc.index.key_index import CREATE, LEASE
from coord.mvcc.locks.holders import Locks
from coord.protocol.features import LEASE_HOLDERS
from coord.protocol.locks import READ, SIDES, WRITE, LockKind, contender_key, name_of, rivals_of


class Counted(Enum):
    """Selects which keys under a prefix can block a client that waits for a lock."""

    KEYS = auto()
    """Every key under the prefix counts, as in etcd's lock and election services."""
    CONTENDERS = auto()
    READ_WRITE = auto()
    """Selects the lock keys that have no recorded permits. Under `x/read/` or `x/write/`, these belong to the
    read-write lock `x`."""
    PLAIN = auto()
    """Selects the lock keys that have recorded permits. These belong to a plain lock or a semaphore, and not to a
    read-write lock."""
    EXCLUSIVE = auto()
    """Selects all lock keys except those of a semaphore, which have more than one permit."""
    PLAIN_EXCLUSIVE = auto()
    """Selects the lock keys that are recorded with exactly one permit. These belong to a plain lock, and not to a
    semaphore or a read-write lock."""


class Rivals(NamedTuple):
    """A group of keys under one prefix that block a lock's waiter if they were created before its own key."""

    prefix: bytes
    counted: Counted

    def create_revision(self, locks: Locks, key: bytes) -> int:
        """Return the create revision of `key`, or 0 if it does not exist or is not one of the blocking keys."""
        if (state := locks.index.state(key)) is None:
            return 0
        if self.counted is not Counted.KEYS and (not state[LEASE] or key != contender_key(self.prefix, state[LEASE])):
            return 0
        match self.counted:
            case Counted.READ_WRITE:
                counts = not locks.noted_permits(key)
            case Counted.PLAIN:
                counts = locks.noted_permits(key) > 0
            case Counted.EXCLUSIVE:
                counts = locks.noted_permits(key) <= 1
            case Counted.PLAIN_EXCLUSIVE:
                counts = locks.noted_permits(key) == 1
            case _:
                counts = True
        return state[CREATE] if counts else 0

    def permits(self, asked: int) -> int:
        """Return how many older keys of this group it takes to block a waiter that asked for `asked` permits."""
        return asked if self.counted in (Counted.KEYS, Counted.CONTENDERS) else 1


def own_kind(prefix: bytes, kind: int) -> tuple[Rivals, ...]:
    """Return the groups of keys in the same lock that can block a waiter whose key is under `prefix`."""
    counted = Counted.KEYS if kind == LockKind.ETCD else Counted.CONTENDERS
    return tuple(Rivals(one, counted) for one in rivals_of(prefix, kind))


def other_kinds(locks: Locks, prefix: bytes, kind: int, permits: int) -> tuple[Rivals, ...]:
    """Return the groups of keys that can block a waiter, but belong to other kinds of lock with the same name.

    At cluster versions that do not yet record the kind of a lock's key, kinds cannot be told apart, so the result is
    empty.
    """
    if kind == LockKind.ETCD or not LEASE_HOLDERS.is_on(locks.cluster.version):
        return ()
    name = name_of(prefix, kind)
    # If this lock is itself named `x/read` or `x/write`, the keys under that name that have no recorded number of
    # permits belong to the read-write lock `x`. That is a different lock, so they must not block this waiter.
    is_side = name.endswith(SIDES)
    if kind in (LockKind.READ, LockKind.WRITE):
        return (Rivals(name, Counted.PLAIN if is_side else Counted.CONTENDERS),)
    sides = Rivals(name + READ, Counted.READ_WRITE), Rivals(name + WRITE, Counted.READ_WRITE)
    if permits <= 1:
        return sides
    return (*sides, Rivals(name, Counted.PLAIN_EXCLUSIVE if is_side else Counted.EXCLUSIVE))
