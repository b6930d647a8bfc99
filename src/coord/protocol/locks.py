"""The rules about locks that clients and nodes share: which keys contend for a lock (S25), and `lock-wait`'s codes."""

from __future__ import annotations

import re
from enum import IntEnum
from typing import Any, Final, NamedTuple

from coord.errors import InvalidArgument
from coord.types import KeyValue

READ: Final = b"read/"
WRITE: Final = b"write/"
SIDES: Final = (b"/" + READ, b"/" + WRITE)
"""The endings of the two key prefixes of a read-write lock: one for its readers, and one for its writers."""
IF_PASSED: Final = b"if-passed-"
IF_BROKEN: Final = b"if-broken-"
"""Below `name/party/`, these begin the two keys of a party that waits at the end of a double barrier."""


class LockKind(IntEnum):
    """The kind of a lock.

    Each client queues with a key, and the kind determines which older keys it has to wait for.
    """

    PLAIN = 0
    """An ordinary lock or a semaphore. The key waits for older contenders that have the same prefix."""
    READ = 1
    """A reader of a read-write lock. Its key is below `name/read/`, and waits for older keys below `name/write/`."""
    WRITE = 2
    """A writer of a read-write lock. Its key is below `name/write/`, and waits for older readers and writers."""
    ETCD = 3
    """The key waits for all older keys that begin with `name/`, as in etcd's Lock and Election services."""
    ELECTION = 4
    """This waits like `PLAIN`. The difference is that `coord locks` and the node's log call it an election."""


class LockState(IntEnum):
    """The result of a `lock-wait` request, which asks a node to reply when a queued key owns its lock."""

    OWNED = 0
    QUEUED = 1
    """Other contenders are ahead in the queue. The node waits, and sends a second reply when the wait ends."""
    BEHIND = 2
    """Other contenders are ahead in the queue, and the node does not wait because the request had `tries_once`."""
    DELETED = 3
    """The contender's key was deleted while it was waiting for the lock."""
    ABSENT = 4
    """The contender's key did not exist with the requested create revision when the wait began."""


class LockWait(NamedTuple):
    """The arguments of a `lock-wait` request, which asks a node to reply when `key` owns its lock."""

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
    """Return the key with which the holder of `lease` queues for the lock at `prefix`.

    It is the prefix followed by the lease id in hex, the same form that etcd's clients use (S25).
    """
    return prefix + b"%x" % lease


def is_contender(prefix: bytes, kv: KeyValue) -> bool:
    """Return whether a key is queued for the lock at `prefix`: it is `prefix` plus its own lease id in hex (S25)."""
    return kv.lease > 0 and kv.key == contender_key(prefix, kv.lease)


def is_named_after(key: bytes, lease: int) -> bool:
    """Return whether `key` ends in a slash and `lease` in hex, so that with this lease it contends for a lock (S25)."""
    return lease > 0 and key.endswith(b"/%x" % lease)


def lease_in_name(key: bytes) -> int:
    """Return the lease id that the last segment of `key` spells in hex, as in a lock's key, or 0 if it is no id."""
    found = _ID_AT_END.search(key[-17:])
    return int(found[1], 16) if found else 0


def interval_of(prefix: bytes, kind: int = LockKind.PLAIN) -> tuple[bytes, bytes]:
    """Return a key range that covers all contenders for the lock at `prefix`. It may cover other keys too."""
    if kind == LockKind.ETCD:
        return prefix, prefix[:-1] + b"0"
    # A lease id in lower-case hex without leading zeros starts with 1 to f. Narrowing the range to these characters
    # skips many keys of other locks whose names are nested below `prefix`.
    return prefix + b"1", prefix + b"g"


def rivals_of(prefix: bytes, kind: int) -> tuple[bytes, ...]:
    """Return the key prefixes of the contenders that can block a contender of this `kind` below `prefix`.

    A reader waits for writers, a writer for readers and writers, and any other kind for keys with its own prefix.
    """
    if kind in _PLAIN_KINDS:
        return (prefix,)
    name = name_of(prefix, kind)
    return (name + WRITE,) if kind == _READ_KIND else (name + READ, name + WRITE)


def name_of(prefix: bytes, kind: int) -> bytes:
    """Return the name of the lock whose contenders are below `prefix`, with a trailing slash.

    For a read-write lock, this strips `read/` or `write/` from the prefix.
    """
    return prefix if kind in _PLAIN_KINDS else prefix_of(prefix[:-1])


def prefix_of(key: bytes) -> bytes:
    """Return the part of `key` up to and including its last slash."""
    return key[: key.rfind(b"/") + 1]


def needs_note(key: bytes, kind: int, permits: int) -> bool:
    """Return True if the kind of lock cannot be told from the contender's key, so that the node has to record it.

    That is the case for an election, a semaphore, and a plain lock whose key looks like that of another recipe.
    """
    if kind:
        return kind == LockKind.ELECTION
    return permits > 1 or _OTHER_RECIPES_KEY.search(key) is not None


def check_lock(key: Any, kind: Any, permits: Any) -> None:
    """Raise `InvalidArgument` unless these are a valid key, kind and number of permits for a `lock-wait` request."""
    if type(key) is not bytes or b"/" not in key:
        raise InvalidArgument("coord: the key in a request to wait for a lock must have the form NAME/LEASE_ID")
    if type(kind) is not int or not 0 <= kind <= _KIND_MAX:
        raise InvalidArgument(f"coord: the lock kind in a request to wait for a lock must be 0 to {_KIND_MAX}")
    if type(permits) is not int or permits < 1:
        raise InvalidArgument("coord: the number of permits in a request to wait for a lock must be at least 1")
