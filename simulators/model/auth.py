"""A naive model of users, roles and permissions.

It says whether a write is done or refused, but not with which error.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from copy import deepcopy
from typing import Any

from attrs import define, field

from coord.protocol.ops import OldPassword, Op
from coord.types import PermissionType
from simulators.model.store import Refused

ROOT = "root"
_END = b"\xff" * 256
"""Above all keys of a simulation."""
_FOR_ALL_USERS = (Op.LEASE_GRANT, Op.REGISTER, Op.IMPORT_PART, Op.IMPORT_SPARE, Op.IMPORT_COMMIT)
_OF_KEYS = (Op.PUT, Op.DELETE_RANGE, Op.TXN, Op.RANGE, Op.LEASE_REVOKE, Op.REVERT)
_READ = PermissionType.READ
_WRITE = PermissionType.WRITE

type Attached = Callable[[int], list[bytes]]
"""Returns the keys of a lease."""


def require(is_met: object, what: str) -> None:
    """Refuse the write unless a condition is met."""
    if not is_met:
        raise Refused("Refused", f"the model requires {what}")


@define
class Users:
    """All users and roles."""

    is_enabled: bool = False
    changes: int = 0
    """Counts what an open import does not survive."""
    roles_of: dict[str, set[str]] = field(factory=dict)
    hashes_of: dict[str, list[str]] = field(factory=dict)
    """The hash of each user's password, and that of the old one if it is still valid."""
    permissions: dict[str, dict[tuple[bytes, bytes], int]] = field(factory=dict)
    """For each role, the type of permission by key and range end."""
    limits_of: dict[str, list[int]] = field(factory=dict)
    """Of the users that have any."""

    @property
    def is_empty(self) -> bool:
        """True if a release without users would behave alike."""
        return not (self.is_enabled or self.roles_of or self.permissions)

    def allows(self, user: str, op: int, arguments: list[Any], attached: Attached = lambda lease: []) -> bool:
        """Return True if a user may make a write, or with `Op.RANGE` a read."""
        if not self.is_enabled or ROOT in self.roles_of.get(user, ()):
            return True
        if user not in self.roles_of or op not in _OF_KEYS:
            return user in self.roles_of and op in _FOR_ALL_USERS
        return all(self._has(user, *needed) for needed in _needs(op, arguments, attached))

    def _has(self, user: str, kind: int, key: bytes, range_end: bytes) -> bool:
        start, end = _bounds(key, range_end)
        granted = [one for role in self.roles_of[user] for one in self.permissions.get(role, {}).items()]
        for low, high in sorted(_bounds(*keys) for keys, has in granted if has in (kind, PermissionType.READWRITE)):
            if low <= start < high:
                start = high
        return start >= end

    def change(self, op: int, arguments: list[Any]) -> None:
        """Apply a change of users or roles. Raises `Refused`, and then changes nothing."""
        before = deepcopy(self)
        if op == Op.AUTH_ENABLE:
            require(ROOT in self.roles_of.get(ROOT, ()), "a user root with the role root")
            self.is_enabled = True
            return
        if op == Op.AUTH_DISABLE:
            self.is_enabled = False
        elif op < Op.ROLE_ADD or op == Op.USER_LIMIT:
            self._change_user(op, *arguments)
        else:
            self._change_role(op, *arguments)
        self.changes += op == Op.USER_PASSWORD or self != before

    def _change_user(self, op: int, name: str, *rest: Any) -> None:
        require((name in self.roles_of) != (op == Op.USER_ADD), "a new name to add a user, and else a known one")
        if op == Op.USER_ADD:
            self.roles_of[name] = set()
            self.hashes_of[name] = [rest[0]]
        elif op == Op.USER_DELETE:
            require(not self.is_enabled or name != ROOT, "that root stays")
            del self.roles_of[name], self.hashes_of[name]
            self.limits_of.pop(name, None)
        elif op == Op.USER_LIMIT:
            limits = [old if new < 0 else new for old, new in zip(self.limits_of.get(name, [0] * 5), rest, strict=True)]
            require(name != ROOT or not any(limits), "that root has no limits")
            self.limits_of = {user: one for user, one in (self.limits_of | {name: limits}).items() if any(one)}
        elif op == Op.USER_PASSWORD:
            self._change_password(name, *rest)
        elif op == Op.USER_GRANT:
            require(rest[0] == ROOT or rest[0] in self.permissions, "a known role")
            self.roles_of[name].add(rest[0])
        else:
            require(rest[0] in self.roles_of[name], "a granted role")
            require(not self.is_enabled or not name == rest[0] == ROOT, "that root stays")
            self.roles_of[name].remove(rest[0])

    def _change_password(self, name: str, hashed: str, old: int = OldPassword.ENDS) -> None:
        present, *older = self.hashes_of[name]
        if old == OldPassword.ENDS_ALONE:
            require(older, "an old password")
            self.hashes_of[name] = [present]
        elif old == OldPassword.STAYS and present:
            require(not older, "that there is no old password yet")
            self.hashes_of[name] = [hashed, present]
        else:
            self.hashes_of[name] = [hashed]

    def _change_role(self, op: int, name: str, *rest: Any) -> None:
        require((name in self.permissions) != (op == Op.ROLE_ADD), "a new name to add a role, and else a known one")
        if op == Op.ROLE_ADD:
            self.permissions[name] = {}
        elif op == Op.ROLE_DELETE:
            require(not self.is_enabled or name != ROOT, "that root stays")
            del self.permissions[name]
            for roles in self.roles_of.values():
                roles.discard(name)
        elif op == Op.ROLE_GRANT:
            key, range_end = (*rest, b"")[1:3]
            self.permissions[name][key, range_end] = rest[0]
        else:
            key, range_end = (*rest, b"")[:2]
            require((key, range_end) in self.permissions[name], "a granted permission")
            del self.permissions[name][key, range_end]


def leases_written(op: int, arguments: list[Any]) -> list[int]:
    """Return the leases that a write may end, or attach a key to."""
    if op == Op.TXN:
        return [lease for kind, inner in (*arguments[1], *arguments[2]) for lease in leases_written(kind, inner)]
    return arguments[:1] if op == Op.LEASE_REVOKE else arguments[2:3] if op == Op.PUT else []


def _bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    return key, {b"": key + b"\0", b"\0": _END}.get(range_end, range_end)


def _needs(op: int, arguments: list[Any], attached: Attached) -> Iterator[tuple[int, bytes, bytes]]:
    """Yield the permissions that a request needs, as type, key and range end. Both branches of a transaction count."""
    filled: list[Any] = [*arguments, b"", b"", b"", b""]
    first, second, third, fourth, fifth = filled[:5]
    if op == Op.TXN:
        for compare in first:
            yield _READ, compare[2], (*compare, b"")[4]
        for kind, inner in (*second, *third):
            yield from _needs(kind, inner, attached)
    elif op == Op.REVERT:
        yield _READ, first, second
        yield from ((_WRITE, change[0], b"") for change in fourth)
    elif op == Op.LEASE_REVOKE:
        yield from ((_WRITE, key, b"") for key in attached(first))
    elif op == Op.PUT:
        yield from ((_WRITE, key, b"") for key in (first, *(attached(third) if third else ())))
        if fourth or fifth or any(arguments[6:]):
            yield _READ, first, b""
    else:
        yield _READ if op == Op.RANGE else _WRITE, first, second
        if op == Op.DELETE_RANGE and third:
            yield _READ, first, second
