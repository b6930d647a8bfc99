"""What clients and nodes agree on about locks: which keys contend (S25), and the codes of `lock-wait`."""

from __future__ import annotations

import re
from enum import IntEnum
from typing import Any, Final, NamedTuple

from coord.errors import InvalidArgument
from coord.types import KeyValue

READ: Final = b"read/"
WRITE: Final = b"write/"
SIDES: Final = (b"/" + READ, b"/" + WRITE)
"""How the prefixes of the readers and of the writers end."""


class LockKind(IntEnum):
    """Which keys go first if they came first."""

    PLAIN = 0
    """The contenders beside the key: a lock or a semaphore."""
    READ = 1
    """The key is below `name/read/`, and waits for the contenders below `name/write/`."""
    WRITE = 2
    """The key is below `name/write/`, and waits for the contenders below both."""
    ETCD = 3
    """All keys that begin with `name/`, as in etcd's Lock and Election services."""
    ELECTION = 4
    """As `PLAIN`. It only makes `coord locks` call it an election."""


class LockState(IntEnum):
    """The result of a `lock-wait`."""

    OWNED = 0
    QUEUED = 1
    """Others are ahead. A second reply follows."""
    BEHIND = 2
    """Others are ahead, and the node does not wait."""
    DELETED = 3
    """The key was deleted while it waited."""
    ABSENT = 4
    """When the wait began, there was no such key with this create revision."""


class LockWait(NamedTuple):
    """The arguments of a `lock-wait`."""

    key: bytes
    create_revision: int
    kind: int
    permits: int
    tries_once: bool = False
    is_serializable: bool = False


_PLAIN_KINDS: Final = (int(LockKind.PLAIN), int(LockKind.ETCD), int(LockKind.ELECTION))
_READ_KIND: Final = int(LockKind.READ)
_KIND_MAX: Final = int(max(LockKind))
_ID_AT_END: Final = re.compile(rb"/([1-7][0-9a-f]{15}|[1-9a-f][0-9a-f]{0,14})\Z")
_OTHER_RECIPES_KEY: Final = re.compile(rb"/(?:read|write|instance|party)/[^/]*+\Z")


def contender_key(prefix: bytes, lease: int) -> bytes:
    """Return the key of a lease's contender below `prefix`. etcd's clients use the same form (S25)."""
    return prefix + b"%x" % lease


def is_contender(prefix: bytes, kv: KeyValue) -> bool:
    """Return whether a key below `prefix` is a contender: its name is the id of its own lease (S25)."""
    return kv.lease > 0 and kv.key == contender_key(prefix, kv.lease)


def is_named_after(key: bytes, lease: int) -> bool:
    """Return whether a key is a contender while it has this lease (S25)."""
    return lease > 0 and key.endswith(b"/%x" % lease)


def lease_in_name(key: bytes) -> int:
    """Return the lease with which a key would be a contender, or 0."""
    found = _ID_AT_END.search(key[-17:])
    return int(found[1], 16) if found else 0


def interval_of(prefix: bytes, kind: int = LockKind.PLAIN) -> tuple[bytes, bytes]:
    """Return a key range that has all contenders below `prefix`, and perhaps other keys."""
    if kind == LockKind.ETCD:
        return prefix, prefix[:-1] + b"0"
    # Lower-case hex without leading zeros starts with 1 to f. This leaves out many keys of locks below `prefix`.
    return prefix + b"1", prefix + b"g"


def rivals_of(prefix: bytes, kind: int) -> tuple[bytes, ...]:
    """Return the prefixes of the keys that a contender below `prefix` waits for, in its own kind of lock."""
    if kind in _PLAIN_KINDS:
        return (prefix,)
    name = name_of(prefix, kind)
    return (name + WRITE,) if kind == _READ_KIND else (name + READ, name + WRITE)


def name_of(prefix: bytes, kind: int) -> bytes:
    """Return the name of the lock that has contenders below `prefix`, with its slash."""
    return prefix if kind in _PLAIN_KINDS else prefix_of(prefix[:-1])


def prefix_of(key: bytes) -> bytes:
    """Return a key up to its last slash."""
    return key[: key.rfind(b"/") + 1]


def needs_note(key: bytes, kind: int, permits: int) -> bool:
    """Return True if a contender's key alone would be taken for something else than it is."""
    if kind:
        return kind == LockKind.ELECTION
    return permits > 1 or _OTHER_RECIPES_KEY.search(key) is not None


def check_lock(key: Any, kind: Any, permits: Any) -> None:
    """Raise `InvalidArgument` unless a node can wait with these arguments."""
    if type(key) is not bytes or b"/" not in key:
        raise InvalidArgument("coord: the key of a lock-wait must be a name, a slash and a lease id")
    if type(kind) is not int or not 0 <= kind <= _KIND_MAX:
        raise InvalidArgument(f"coord: the kind of a lock-wait must be 0 … {_KIND_MAX}")
    if type(permits) is not int or permits < 1:
        raise InvalidArgument("coord: a lock-wait needs at least one permit")
