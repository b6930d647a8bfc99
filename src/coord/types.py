"""The types of coord's data model.

`docs/internals/glossary.md` defines all words.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, IntEnum
from typing import Any, Final, NamedTuple, NewType, NoReturn
lazy import json

from attrs import frozen

Revision = NewType("Revision", int)
"""A state of the store. An empty store is at revision 1; the first write makes revision 2."""
LeaseId = NewType("LeaseId", int)
"""The id of a lease, from 1 to 2⁶³−1."""

FIRST_REVISION = Revision(1)
"""The revision of an empty store."""
NEVER_COMPACTED = Revision(-1)
"""The compacted revision of a store that was never compacted."""
LEASE_ID_MAX = 2**63 - 1


class EventType(IntEnum):
    """What happened to a key (etcd's `mvccpb.Event.EventType`)."""

    PUT = 0
    DELETE = 1


class CompareResult(IntEnum):
    """The relation that a compare tests (etcd's `Compare.CompareResult`)."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


class CompareTarget(IntEnum):
    """The field that a compare reads (etcd's `Compare.CompareTarget`)."""

    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class UsageKind(IntEnum):
    """Which keys a row of a `disk_usage` response sums up: one key, a folder, or a group with a common prefix."""

    KEY = 0
    FOLDER = 1
    GROUP = 2
    """This row of a `disk_usage` response sums up the keys that begin with the row's name and have no further `/` after
    it."""


class SortOrder(IntEnum):
    """etcd's `RangeRequest.SortOrder`."""

    NONE = 0
    ASCEND = 1
    DESCEND = 2


class SortTarget(IntEnum):
    """etcd's `RangeRequest.SortTarget`."""

    KEY = 0
    VERSION = 1
    CREATE = 2
    MOD = 3
    VALUE = 4


class PermissionType(IntEnum):
    """What a permission allows."""

    READ = 0
    WRITE = 1
    READWRITE = 2


class AlarmType(IntEnum):
    """etcd's `AlarmType`."""

    NONE = 0
    NOSPACE = 1
    CORRUPT = 2


class Role(IntEnum):
    """A member's Raft role."""

    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3
    LEARNER = 4


class KeyValue(NamedTuple):
    """A key at a revision (etcd's `mvccpb.KeyValue`).

    `version` is 1 when the key is created, and each put adds 1. After a delete it starts again. `lease` is 0 for a key
    without a lease.
    """

    # This is a named tuple because a range can return ten thousand of them, and other immutable classes take three
    # times as long to create.

    key: bytes
    create_revision: Revision
    mod_revision: Revision
    version: int
    lease: LeaseId
    value: bytes

    def json(self) -> Any:
        """Parse the value as JSON and return the result.

        Raises `ValueError`, which names the key, if it is not JSON.
        """
        try:
            return json.loads(self.value, parse_constant=_refuse_constant)
        except (ValueError, RecursionError) as error:
            key = self.key.decode(errors="backslashreplace")
            raise ValueError(f"the value of {key} is not valid JSON: {error}") from None


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a valid JSON number")


def to_json(value: Any) -> bytes:
    """Encode `value` as JSON for a put: `client.put("cfg/limits", coord.to_json({"rate": 10}))`.

    `KeyValue.json` decodes it again. Raises `TypeError` or `ValueError` if `value` cannot be represented in JSON.
    """
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


@frozen
class Event:
    """A change of one key. For a DELETE, `kv` has only `key` and `mod_revision`.

    `prev_kv` is the pair before the change. It is None if the watch did not ask for it, or if it was absent or
    compacted.
    """

    type: EventType
    kv: KeyValue
    prev_kv: KeyValue | None = None

    @property
    def is_create(self) -> bool:
        """True if this event created the key."""
        return self.type is EventType.PUT and self.kv.create_revision == self.kv.mod_revision


def prefix_end(prefix: bytes) -> bytes:
    r"""Return the `range_end` for all keys that start with `prefix`.

    That is `prefix` without trailing 0xff bytes, its last byte plus one. For an empty prefix, or one of 0xff bytes
    only, it is `b"\0"`: the end of the keyspace. etcd's clients do the same.
    """
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return b"\0"
    return stripped[:-1] + bytes([stripped[-1] + 1])


@frozen
class Holder:
    """The client that asked for a lease, and the Unix time at which it was granted.

    For a client of etcd, `name` is its user agent. `user` is empty without a login.
    """

    name: str
    user: str
    address: str
    granted_ms: int

    def __str__(self) -> str:
        who = f"{self.name or 'a client'} (user {self.user})" if self.user else self.name or "a client"
        return f"{who} from {self.address}" if self.address else who

    def _to_wire(self) -> list[Any]:
        """Return the wire form, which is the rule `holder` in coord.cddl."""
        return [self.name, self.user, self.address, self.granted_ms]

    @staticmethod
    def from_wire(wire: Sequence[Any] | None) -> Holder | None:
        """Build a `Holder` from its wire form (the rule `holder` in coord.cddl), or return None for null."""
        return Holder(*wire[: len(Holder.__match_args__)]) if wire else None


class Deletion(Enum):
    """The type of `coord.DELETE`, which the function of an `update` returns to delete the key."""

    DELETE = "DELETE"


DELETE: Final = Deletion.DELETE


def host_of(address: str) -> str:
    """Return a client's address without its port.

    The addresses of connections have a port, but those of logins do not.
    """
    host, _, port = address.rpartition(":")
    return host if host and port.isdigit() else address


def program_of(client_name: str) -> str:
    """Return `program` from a default client name, `program[pid]@host`. Any other name is returned unchanged."""
    process, is_default, _ = client_name.rpartition("]@")
    program, _, pid = process.rpartition("[")
    return program if is_default and program and pid.isdigit() else client_name
