"""Whom a contender waits for: those of its own kind of lock, and those of other kinds with the same name.

S25: a key alone does not show its kind. `x/write/<lease>` can be the writer of `x`, or the holder of the plain lock
`x/write`. The key of a semaphore looks like that of a lock. So a node notes the permits of such plain contenders, and
of no others (`protocol.locks.needs_note`).
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from coord.mvcc.index.key_index import CREATE, LEASE
from coord.mvcc.sessions.locks import Locks
from coord.protocol.features import LEASE_HOLDERS
from coord.protocol.locks import READ, SIDES, WRITE, LockKind, contender_key, name_of, rivals_of


class Counted(Enum):
    """Which keys below a prefix count."""

    KEYS = auto()
    """All of them, as in etcd's services."""
    CONTENDERS = auto()
    READ_WRITE = auto()
    """The contenders without a note."""
    PLAIN = auto()
    """The contenders with a note."""
    EXCLUSIVE = auto()
    """The contenders that are not those of a semaphore."""
    PLAIN_EXCLUSIVE = auto()
    """Those of them with a note."""


class Rivals(NamedTuple):
    """Keys that go first if they came first."""

    prefix: bytes
    counted: Counted

    def create_revision(self, locks: Locks, key: bytes) -> int:
        """Return the create revision of a key below the prefix, or 0 if it does not count."""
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
        """Return how many of these keys keep a contender waiting, if it has asked for so many permits."""
        return asked if self.counted in (Counted.KEYS, Counted.CONTENDERS) else 1


def own_kind(prefix: bytes, kind: int) -> tuple[Rivals, ...]:
    """Return the rivals that a contender below `prefix` has in its own kind of lock."""
    counted = Counted.KEYS if kind == LockKind.ETCD else Counted.CONTENDERS
    return tuple(Rivals(one, counted) for one in rivals_of(prefix, kind))


def other_kinds(locks: Locks, prefix: bytes, kind: int, permits: int) -> tuple[Rivals, ...]:
    """Return its other rivals. Below the cluster version of notes, kinds cannot be told apart, so there are none."""
    if kind == LockKind.ETCD or not LEASE_HOLDERS.is_on(locks.cluster.version):
        return ()
    name = name_of(prefix, kind)
    # Below `x/read/` or `x/write/`, a key without a note belongs to `x`, which is another name.
    is_side = name.endswith(SIDES)
    if kind in (LockKind.READ, LockKind.WRITE):
        return (Rivals(name, Counted.PLAIN if is_side else Counted.CONTENDERS),)
    sides = Rivals(name + READ, Counted.READ_WRITE), Rivals(name + WRITE, Counted.READ_WRITE)
    if permits <= 1:
        return sides
    return (*sides, Rivals(name, Counted.PLAIN_EXCLUSIVE if is_side else Counted.EXCLUSIVE))
