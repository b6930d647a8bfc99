"""Defines how users, roles and the other authentication state are encoded as rows of the backend's auth table."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from attrs import define, field, frozen

from coord.codec import array_head, decode_trusted, encode
from coord.mvcc.backend import Backend, Table
from coord.mvcc.slicing import SliceBudget
from coord.protocol.access.invites import parse_record
from coord.protocol.access.user_limits import NO_LIMITS, Limits

Permissions = dict[tuple[bytes, bytes], int]
"""The type of each permission of a role, by `(key, range_end)`."""
Row = tuple[bytes, bytes]

_STATE: Final = b"state"
_USER: Final = b"user/"
_ROLE: Final = b"role/"
_ISSUED: Final = b"issued/"
_FEW_ITEMS: Final = 16
_DEFERRED_ITEMS_MAX: Final = 64_000
"""The most permissions or other items that may wait in deferred rows. It bounds the time of a flush, which encodes this
many in about 80 ms."""


@frozen
class User:
    """A user. `generation` is the auth revision that set the password, so a new password ends older logins."""

    generation: int
    password: str
    """The password's hash, or empty for a user who can only log in by certificate."""
    roles: tuple[str, ...] = ()
    old_generation: int = 0
    """The auth revision that set the previous password, or 0 if there is none. During a password rotation, the previous
    password stays valid beside the new one."""
    old_password: str = ""
    keys: frozenset[bytes] = frozenset()
    """The SHA-256 of the public key of each certificate that is registered for this user (S52)."""
    limits: Limits = NO_LIMITS

    @property
    def passwords(self) -> dict[int, str]:
        """The hashes of the user's valid passwords, by generation."""
        now = {self.generation: self.password}
        return {**now, self.old_generation: self.old_password} if self.old_generation else now


@define
class StoredAuth:
    """The complete state of authentication, as it is stored in the auth table."""

    is_enabled: bool = False
    revision: int = 1
    token_key: bytes = field(default=b"", repr=False)
    users: dict[str, User] = field(factory=dict)
    roles: dict[str, Permissions] = field(factory=dict)
    issued: dict[bytes, int] = field(factory=dict)

    @property
    def is_empty(self) -> bool:
        """True if authentication is off and has no users or roles, so a release without users can take over."""
        return not (self.is_enabled or self.users or self.roles)

    def load(self, rows: Iterable[Row]) -> None:
        """Load stored rows."""
        for key, row in rows:
            value = decode_trusted(row)
            if key == _STATE:
                self.is_enabled, self.revision, self.token_key = value
            elif key.startswith(_ISSUED):
                self.issued[key.removeprefix(_ISSUED)] = value
            elif key.startswith(_USER):
                generation, password, roles, *rest = value
                rest[2:] = *map(frozenset, rest[2:3]), *map(Limits._make, rest[3:])
                self.users[key.removeprefix(_USER).decode()] = User(generation, password, tuple(roles), *rest)
            else:
                name = key.removeprefix(_ROLE).decode()
                self.roles[name] = {(start, end): kind for start, end, kind in value}

    def rows(self) -> list[Row]:
        """Return the rows in key order, except those that record issued login tokens."""
        users = [(user_key(name), user_row(user)) for name, user in self.users.items()]
        roles = [(role_key(name), role_row(role)) for name, role in self.roles.items()]
        return sorted([state_row(self.is_enabled, self.revision, self.token_key), *users, *roles])

    def parts(self) -> Iterator[bytes]:
        """Yield the whole auth state as chunks of bytes for hashing. All members produce the same bytes."""
        yield array_head(5) + b"".join(map(encode, (self.is_enabled, self.revision, self.token_key)))
        yield array_head(len(self.users))
        for name in sorted(self.users):
            yield encode([name, user_row(self.users[name])])
        yield array_head(len(self.roles))
        for name in sorted(self.roles):
            yield encode([name, permission_list(self.roles[name])])
        if self.issued:
            yield encode(sorted(self.issued.items()))


@define
class RowWriter:
    """Writes the rows of users and roles to the backend. Large rows are deferred until the next flush.

    S39: a row holds all permissions of a role, or all roles of a user. Encoding it again for each grant would take
    quadratic time.
    """

    backend: Backend
    budget: SliceBudget
    _deferred: dict[bytes, tuple[int, Callable[[], bytes]]] = field(factory=dict)
    _deferred_items: int = 0

    def put(self, key: bytes, items: int, make: Callable[[], bytes]) -> None:
        """Store the result of `make()` as the row `key`. `items` is the number of permissions or roles in the row.

        A row with many items is slow to encode, so it is written later, at the next `flush` at the latest.
        """
        self._cancel(key)
        self._deferred[key] = items, make
        self._deferred_items += items
        self.budget.work += 1 + (items >> 7)
        if items <= _FEW_ITEMS:
            self._write(key)
        while self._deferred_items > _DEFERRED_ITEMS_MAX and len(self._deferred) > 1:
            self._write(next(iter(self._deferred)))

    def delete(self, key: bytes) -> None:
        """Delete a row."""
        self._cancel(key)
        self.backend.put_row(Table.AUTH, key, None)

    def flush(self) -> None:
        """Write the large rows whose encoding `put` has deferred."""
        for key in list(self._deferred):
            self._write(key)

    def _write(self, key: bytes) -> None:
        items, make = self._deferred[key]
        self._cancel(key)
        self.budget.work += items >> 2
        self.backend.put_row(Table.AUTH, key, make())

    def _cancel(self, key: bytes) -> None:
        if key in self._deferred:
            self._deferred_items -= self._deferred.pop(key)[0]


def state_row(is_enabled: bool, revision: int, token_key: bytes) -> Row:
    """Return the key and the row of the global auth state."""
    return _STATE, encode([is_enabled, revision, token_key])


def issued_key(digest: bytes) -> bytes:
    """Return the key of the row with the expiry of a token."""
    return _ISSUED + digest


def user_key(name: str) -> bytes:
    """Return the key of a user's row."""
    return _USER + name.encode()


def user_row(user: User) -> bytes:
    """Return the row of a user."""
    limits = [list(user.limits)] if any(user.limits) else []
    keys = [sorted(user.keys)] if user.keys or limits else []
    old = [user.old_generation, user.old_password] if user.old_generation or keys else []
    return encode([user.generation, user.password, list(user.roles), *old, *keys, *limits])


def role_key(name: str) -> bytes:
    """Return the key of a role's row."""
    return _ROLE + name.encode()


def role_row(role: Permissions) -> bytes:
    """Return the row of a role."""
    return encode(permission_list(role))


def permission_list(role: Permissions) -> list[list[Any]]:
    """Return the permissions of a role, as `[key, range_end, type]`, by key."""
    return [[key, range_end, kind] for (key, range_end), kind in sorted(role.items())]


def outlasts_restore(key: bytes) -> bool:
    """Return True if an auth row is kept by a restore. Those of login tokens and join tokens are not.

    S52: hosts of the old cluster may know these tokens.
    """
    name = key.partition(b"/")[2].decode(errors="replace")
    return not key.startswith(_ISSUED) and parse_record(name) is None


def with_token_key(key: bytes, row: bytes, token_key: bytes) -> bytes:
    """Replace the token signing key in the auth state row, and return any other row unchanged."""
    if key != _STATE:
        return row
    is_enabled, revision, _ = decode_trusted(row)
    return encode([is_enabled, revision, token_key])
