"""The auth store: users, roles and permissions. Every check depends only on these replicated rows (S15).

etcd once had a bug in which members checked writes against their own stale caches, and their data diverged. Here, a
user's permissions are merged from the rows when they are first needed, and the result is updated or dropped with each
change that affects the user.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence, Sized
from functools import partial
from heapq import merge
from typing import Any, Final

from attrs import define, evolve, field, frozen

from coord.codec import encode
from coord.errors import (
    NEEDS_ROLE,
    SESSION_OF_OTHER_USER,
    UNREGISTERED_KEY,
    ApiError,
    Code,
    FailedPrecondition,
    InvalidArgument,
    Kind,
    PermissionDenied,
    ResourceExhausted,
    Unauthenticated,
    Unavailable,
)
from coord.limits import PERMISSIONS_MAX, TOKENS_RECORDED_MAX, USER_KEYS_MAX, USERS_MAX
from coord.mvcc.auth.permissions import MergedPermissions
from coord.mvcc.auth.rows import (
    Permissions,
    RowWriter,
    StoredAuth,
    User,
    issued_key,
    permission_list,
    role_key,
    role_row,
    state_row,
    user_key,
    user_row,
)
from coord.mvcc.backend import Backend, Table
from coord.mvcc.leases.table import LeaseTable
from coord.mvcc.slicing import SliceBudget, Steps, run, slice_keys
from coord.protocol.access.user_limits import NO_LIMITS, Limits
from coord.protocol.intervals import IntervalSet, interval
from coord.protocol.ops import Method, OldPassword, Op
from coord.protocol.requests import SHAPES, Access, Privilege, accessed, leased
from coord.types import PermissionType

ROOT: Final = "root"
"""The name of both the user that must exist before authentication is enabled, and the role that may do everything."""
BACKUP: Final = "backup"
"""The built-in role that may read all keys and take snapshots, but change nothing. If users have created a role with
this name, theirs is used instead."""
_HIGH_KEY: Final = b"\xff" * 8
_KEY_BYTES_SHOWN: Final = 64
_FOR_ANY_NAME: Final = (Method.MEMBER_LIST, Method.ALARM_LIST)
"""As in etcd, these requests are allowed for any certificate, even if its name is not that of a user. Health checks use
such certificates."""
_WIDENED_MAX: Final = 1_000
"""When a role gains a permission for a new range, the cached permissions of its users can be updated in place if at
most this many users are affected. Otherwise their cached permissions are dropped."""


@frozen
class Login:
    """The identity behind a request. `name` is empty for a client that has not logged in.

    `generation` identifies the password that was used. It is 0 if a certificate or another member vouches for the user.
    """

    name: str = ""
    generation: int = 0
    address: str = ""
    key: bytes = field(default=b"", eq=False)
    """The SHA-256 of the public key of the certificate that authenticated the user. The login ends when that key is no
    longer registered (S52)."""


ANONYMOUS: Final = Login()
SYSTEM: Final = Login("\0")
"""The identity of the node's own requests. No user can have this name."""


def _failed(text: str) -> ApiError:
    return FailedPrecondition(f"etcdserver: {text}")


def user_empty() -> ApiError:
    """Return the error for an anonymous request while authentication is enabled."""
    return InvalidArgument("etcdserver: user name is empty")


def is_auth_error(error: ApiError) -> bool:
    """Return True if somebody is refused because of who they are, and not because of what they ask."""
    return error.code in (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED) or error.kind is Kind.NO_LOGIN


def invalid_token() -> ApiError:
    """Return the error for a login token that is no longer valid."""
    return Unauthenticated("etcdserver: invalid auth token: log in again, with the current password")


def unregistered_key(name: str) -> ApiError:
    """Return the error for a certificate with an unregistered key. Clients match on "takes no certificate"."""
    return Unauthenticated(
        f"coord: the cluster {UNREGISTERED_KEY}, and the key of this certificate for {name!r} is not "
        "registered: run 'coord cert register FILE'; a removed host must join again"
    )


def check_permission_range(key: bytes, range_end: bytes = b"") -> None:
    """Raise `InvalidArgument` for a permission whose key range is empty (S42).

    This is checked only before a grant is proposed. Apply accepts such grants, because old logs can contain them.
    """
    start, end = interval(key, range_end)
    if not (key or range_end) or (end is not None and end <= start):
        raise InvalidArgument(
            "etcdserver: invalid auth management: the key range is empty; the range end must be greater than the key"
        )


@define
class AuthStore:
    """All users and roles. With `is_enabled`, each request is checked."""

    backend: Backend
    leases: LeaseTable
    budget: SliceBudget = field(factory=SliceBudget, kw_only=True)
    accepts_key: Callable[[str, bytes], bool] = field(default=lambda name, key: True, kw_only=True)
    is_enabled: bool = False
    revision: int = 1
    """The auth revision, which rises with each change of users or roles, as in etcd."""
    token_key: bytes = field(default=b"", repr=False)
    """The secret that signs login tokens. It is replicated, so that every member can verify them."""
    users: dict[str, User] = field(factory=dict)
    roles: dict[str, Permissions] = field(factory=dict)
    issued: dict[bytes, int] = field(factory=dict)
    """Maps the hash of each recorded login token to its expiry time. A recorded token stays valid when the signing key
    is replaced."""
    limits: dict[str, Limits] = field(factory=dict)
    """The resource limits by user name, for the users that have any."""
    last_valid_login: Login | None = None
    """A cache of the last login that passed `check_login` with the user's current password. Requests arrive in batches
    from one client, so most have this same login."""
    gets: dict[str, tuple[bytes, bytes]] = field(factory=dict)
    """For each user, one interval `start <= key < end` that the user may read, as a fast path for gets. For other keys,
    `check` decides."""
    rows: RowWriter = field(init=False)
    merged: dict[str, MergedPermissions] = field(factory=dict)
    """A cache of each user's permissions, merged from all of the user's roles."""
    _merging: dict[str, Steps[None]] = field(factory=dict)
    _holders: dict[str, dict[str, None]] = field(factory=dict)
    """By role, the users that have it."""

    def __attrs_post_init__(self) -> None:
        self.rows = RowWriter(self.backend, self.budget)

    @property
    def is_empty(self) -> bool:
        """True if authentication is off and has no users or roles, so a release without users can take over."""
        return not (self.is_enabled or self.users or self.roles)

    def load(self) -> None:
        """Load the users, the roles and the other authentication state from the backend."""
        stored = StoredAuth(self.is_enabled, self.revision, self.token_key, self.users, self.roles, self.issued)
        stored.load(self.backend.rows(Table.AUTH))
        self.is_enabled = stored.is_enabled
        self.revision = stored.revision
        self.token_key = stored.token_key
        for name, user in self.users.items():
            if any(user.limits):
                self.limits[name] = user.limits
            for role in user.roles:
                self._holders.setdefault(role, {})[name] = None

    def holders(self, role: str) -> Iterable[str]:
        """Return the users that have a role."""
        return self._holders.get(role, ())

    def copy(self) -> bytes:
        """Return all state as bytes that are equal on all members."""
        return b"".join(self.stored().parts())

    def stored(self) -> StoredAuth:
        """Return a copy of all state."""
        roles = {name: role.copy() for name, role in self.roles.items()}
        return StoredAuth(self.is_enabled, self.revision, self.token_key, self.users.copy(), roles, self.issued.copy())

    # The following methods check whether a login is valid, and whether its user may make a request.

    def check_login(self, login: Login) -> None:
        """Check that a login is still valid. Raises `ApiError`."""
        user = self.users.get(login.name)
        if user is not None and user.generation == login.generation:
            self.last_valid_login = login
            return
        if not login.name:
            raise user_empty()
        if login.key and not self.accepts_key(login.name, login.key):
            raise unregistered_key(login.name)
        if login.generation:
            if login.generation > self.revision:
                raise Unavailable(
                    "etcdserver: this member is behind the member that issued this auth token, and cannot check it yet"
                )
            if user is None or login.generation not in (user.generation, user.old_generation):
                raise invalid_token()

    def check(self, name: str, code: int, arguments: list[Any], guard: list[Any] | None = None) -> None:
        """Check that a user may make a well-formed request or write. Raises `ApiError`, which names what is missing."""
        known = self.merged.get(name)
        if known is not None and (guard is None or known.may_get(guard[0])) and known.allows(code, arguments):
            return
        shape = SHAPES.get(code)
        # Only root may make a request of an unknown type.
        privilege = Privilege.ROOT if shape is None else shape.privilege
        if privilege is Privilege.KEYS:
            self._check_access(name, code, arguments, guard)
        elif privilege is Privilege.ANYBODY or (name and code in _FOR_ANY_NAME) or self._is_root(name):
            return
        elif privilege is Privilege.COPY and not self._has_builtin_backup(name):
            raise _denied(name, f"a {SHAPES[code].name.replace('_', ' ')}{NEEDS_ROLE}{BACKUP}")
        elif privilege is Privilege.ROOT:
            what = f"request {code}" if shape is None else shape.name.replace("_", " ")
            raise _denied(name, f"{what}{NEEDS_ROLE}{ROOT}")
        elif privilege is Privilege.OWN:
            own = self.users[name].roles if code == Method.ROLE_GET else (name,)
            if not arguments or arguments[0] not in own:
                raise _denied(
                    name,
                    f"viewing other users, or roles that this user does not have,{NEEDS_ROLE}{ROOT}",
                )

    def _check_access(self, name: str, code: int, arguments: list[Any], guard: list[Any] | None) -> None:
        permissions = self._permissions_of(name)
        if permissions.is_root:
            return
        if guard is not None:
            _check_keys(name, permissions, Access.READ, *interval(guard[0], b""))
        for access, (start, end) in accessed(code, arguments):
            _check_keys(name, permissions, access, start, end)
        for access, lease in leased(code, arguments):
            if access is Access.WRITE:
                is_allowed = permissions.may_write_lease(lease)
            else:
                is_allowed = all(key in permissions.reads for key in self.leases.attached(lease))
            if not is_allowed:
                raise _lease_denied(name, access, lease)

    def check_sessions(self, name: str, op: int, arguments: list[Any]) -> None:
        """Refuse a write that revokes, or attaches a key to, another user's session lease that has no keys.

        etcd protects a lease only through the permissions on its keys. But a session has no keys while it holds no
        lock. Root is exempt.
        """
        leases = self.leases
        for _, lease in leased(op, arguments) if leases.sessions else ():
            if leases.sessions.get(lease, name) != name and not leases.key_count(lease) and not self._is_root(name):
                raise _denied(name, f"lease {lease:x}{SESSION_OF_OTHER_USER}")

    def prepare(self, name: str, code: int, arguments: list[Any], budget: SliceBudget) -> Steps[None]:
        """Do the slow parts of a request's permission check ahead of `check`, yielding to the event loop (S39).

        They are merging the permissions of the user's roles, and verifying that the user may write all keys attached to
        the leases that the request names.
        """
        while not self.merge_slice(name):
            yield
        if (permissions := self.merged.get(name)) is not None:
            for _, lease in leased(code, arguments):
                if permissions.unverified_keys(lease) and not (yield from permissions.verify_lease(lease, budget)):
                    return

    def is_prepared(self, name: str, leases: Iterable[int]) -> bool:
        """Return True if `check` for a keep-alive of `leases` is cheap enough to run without `prepare`."""
        permissions = self.merged.get(name)
        return permissions is not None and sum(map(permissions.unverified_keys, leases)) <= slice_keys()

    def merge_slice(self, name: str) -> bool:
        """Merge one more slice of a user's permissions. Return True if nothing is left to merge.

        S39: a user can have millions of permissions. If `check` runs before the merge is complete, it finishes the rest
        without yielding.
        """
        if name in self.merged or name not in self.users:
            return True
        if name not in self._merging:
            self._merging[name] = self._merge(name)
        if next(self._merging[name], self) is not self:
            return False
        del self._merging[name]
        return True

    def is_root(self, name: str) -> bool:
        """Return True if a user has the role `root`. Raises `ApiError` if there is no such user."""
        return self._is_root(name)

    def check_root(self, name: str, what: str) -> None:
        """Check that a user has the role `root`. Raises `ApiError`."""
        if not self._is_root(name):
            raise _denied(name, f"{what}{NEEDS_ROLE}{ROOT}")

    def check_reading(self, name: str, lease: int, keys: Sequence[bytes], budget: SliceBudget) -> Steps[None]:
        """Check in slices that a user may read `keys`, the keys of `lease`. Raises `PermissionDenied`."""
        while not self.merge_slice(name):
            yield
        permissions = self._permissions_of(name)
        at_once = slice_keys()
        for begin in range(0, 0 if permissions.is_root else len(keys), at_once):
            some = keys[begin : begin + at_once]
            if not all(key in permissions.reads for key in some):
                raise _lease_denied(name, Access.READ, lease)
            if budget.should_yield(len(some) >> 1):
                yield
        if budget.should_yield(1):
            yield

    def readable(self, name: str) -> Steps[IntervalSet]:
        """Return the key intervals that a user may read. The caller must not modify the returned set.

        Raises `ApiError` if there is no such user.
        """
        while self.is_enabled and not self.merge_slice(name):
            yield
        if self.is_enabled and not (permissions := self._permissions_of(name)).is_root:
            return permissions.reads
        return IntervalSet([b""], [None])

    def may_put(self, name: str, puts: Sequence[Any]) -> bool:
        """Return True if the user's cached permissions allow a whole batch of plain puts.

        If not, the caller must `check` each put.
        """
        permissions = self.merged.get(name)
        if permissions is None:
            return False
        if len(puts) == 3:
            return permissions.may_put(puts[1], puts[1]) or puts[1] in permissions.writes
        keys = puts[1::2]
        return permissions.may_put(min(keys), max(keys)) or all(key in permissions.writes for key in keys)

    def _is_root(self, name: str) -> bool:
        """Return True if a user has the role `root`. Raises `ApiError` if there is no such user."""
        if name == SYSTEM.name:
            return True
        if not name:
            raise user_empty()
        if name not in self.users:
            raise _denied(name, "there is no such user")
        return ROOT in self.users[name].roles

    def _has_builtin_backup(self, name: str) -> bool:
        return BACKUP not in self.roles and BACKUP in self.users[name].roles

    def permissions_of(self, name: str) -> MergedPermissions:
        """Return what a user may do. Raises `ApiError` if there is no such user."""
        return self._permissions_of(name)

    def _permissions_of(self, name: str) -> MergedPermissions:
        if name not in self.merged:
            run(self._merging.pop(name) if name in self._merging else self._merge(name))
        return self.merged[name]

    def _merge(self, name: str) -> Steps[None]:
        """Merge the permissions of a user's roles, and cache the result.

        They are added in key order, because inserting them in random order would take quadratic time.
        """
        permissions = MergedPermissions(self.leases, is_root=self._is_root(name))
        if not permissions.is_root:
            if self._has_builtin_backup(name):
                permissions.reads.add(b"", None)
            sorted_roles = []
            for role in [self.roles[one] for one in self.users[name].roles if one in self.roles]:
                intervals = sorted(role)
                sorted_roles.append(zip(intervals, map(role.__getitem__, intervals), strict=True))
                if self.budget.should_yield(1 + (len(role) >> 2)):
                    yield
            for (key, range_end), kind in merge(*sorted_roles):
                permissions.add(kind, *interval(key, range_end))
                if self.budget.should_yield(1):
                    yield
        self._cache(name, permissions)

    def _cache(self, name: str, permissions: MergedPermissions) -> None:
        self.merged[name] = permissions.finish()
        start, end = permissions.gets
        self.gets[name] = start or b"\0", _HIGH_KEY if end is None else end

    def _cached_holders(self, role: str) -> set[str]:
        """Return the users with this role whose permissions are merged, or are being merged."""
        holders = self._holders.get(role, {}).keys()
        return (holders & self.merged.keys()) | (holders & self._merging.keys())

    def _invalidate(self, names: Iterable[str]) -> None:
        for name in names:
            for cache in (self.merged, self._merging, self.gets):
                cache.pop(name, None)

    # The following methods apply changes to users, roles and login tokens.

    def change(self, op: int, arguments: list[Any], token_key: bytes = b"") -> Steps[None]:
        """Apply a write that has passed `check_write`. Raises `ApiError` if the state forbids it; nothing changes then.

        The conditions and texts are etcd's.
        """
        awaited = list(self._merging)
        if op == Op.AUTH_ENABLE:
            self._enable(token_key)
        elif op == Op.AUTH_DISABLE:
            self.revision += self.is_enabled
            self.is_enabled = False
            self.forget_tokens()
        elif op == Op.ROLE_DELETE:
            yield from self._delete_role(*arguments)
            self.revision += 1
        elif _CHANGES[op](self, *arguments):
            self.revision += 1
        self.last_valid_login = None
        self.backend.put_row(Table.AUTH, *state_row(self.is_enabled, self.revision, self.token_key))
        # S47: finish the merges of permissions that this change invalidated, because a request is waiting for each.
        # Under a steady stream of changes, they would otherwise restart forever.
        for name in [one for one in awaited if one not in self._merging]:
            while not self.merge_slice(name):
                yield

    def reset(self, revision: int) -> None:
        """Set the auth revision and clear the signing key, when an upgrade turns the users feature on.

        Logins refer to an auth revision, so `revision` must be above any that was used before an earlier downgrade.
        """
        self.revision = revision
        self.set_token_key(b"")

    def set_token_key(self, token_key: bytes) -> None:
        """Replace the key that signs login tokens. While it is empty, no tokens are signed."""
        self.token_key = token_key
        self.backend.put_row(Table.AUTH, *state_row(self.is_enabled, self.revision, self.token_key))

    def record_tokens(self, issued: Iterable[tuple[bytes, int]]) -> None:
        """Record the hashes and the expiries of tokens."""
        for digest, expires_at in issued:
            if self.issued.get(digest, 0) < expires_at:
                self.issued[digest] = expires_at
                self.backend.put_row(Table.AUTH, issued_key(digest), encode(expires_at))
        if len(self.issued) > TOKENS_RECORDED_MAX:
            # Evict an eighth of the tokens at once, because each eviction sorts all of them.
            self.forget_tokens(kept=TOKENS_RECORDED_MAX * 7 // 8)

    def forget_tokens(self, kept: int = 0) -> None:
        """Drop the records of issued tokens, except for the `kept` tokens that expire last."""
        for _, digest in sorted(zip(self.issued.values(), self.issued, strict=True), reverse=True)[kept:]:
            del self.issued[digest]
            self.backend.put_row(Table.AUTH, issued_key(digest), None)

    def _enable(self, token_key: bytes) -> None:
        root = self.users.get(ROOT)
        if root is None:
            raise _failed("root user does not exist")
        if ROOT not in root.roles:
            raise _failed("root user does not have root role")
        if not self.is_enabled:
            if not token_key:
                raise InvalidArgument("coord: the key for tokens is missing")
            self.is_enabled = True
            self.token_key = token_key

    def _add_user(self, name: str, password: str) -> bool:
        if name in self.users:
            raise _failed("user name already exists")
        _check_limit(self.users, USERS_MAX, "users")
        self._set_user(name, User(self.revision + 1, password))
        return True

    def _delete_user(self, name: str) -> bool:
        user = self._user(name)
        self._protect_root(name == ROOT)
        for role in dict.fromkeys(user.roles):
            self._remove_holder(name, role)
        del self.users[name]
        self.limits.pop(name, None)
        self._invalidate([name])
        self.rows.delete(user_key(name))
        return True

    def _set_password(self, name: str, password: str, old: int = OldPassword.ENDS) -> bool:
        user = self._user(name)
        if old == OldPassword.ENDS_ALONE:
            if not user.old_generation:
                raise FailedPrecondition(f"coord: user {name!r} has no old password")
            self._set_user(name, evolve(user, old_generation=0, old_password=""))
            return True
        kept = (user.generation, user.password) if old == OldPassword.STAYS and user.password else (0, "")
        if kept[0] and user.old_generation:
            # Only one old password can be kept. Refuse instead of replacing it, because some programs may still use it.
            remedy = f"end it with 'coord user passwd {name} --end-old'"
            raise FailedPrecondition(f"coord: user {name!r} has an old password already: {remedy}")
        self._set_user(name, User(self.revision + 1, password, user.roles, *kept, user.keys, user.limits))
        return True

    def _set_key(self, name: str, key: bytes, is_registered: bool) -> bool:
        user = self._user(name)
        if key and (key in user.keys) == is_registered:
            if is_registered:
                return False
            raise FailedPrecondition(f"coord: this certificate is not registered for user {name!r}")
        if is_registered:
            _check_limit(user.keys, USER_KEYS_MAX, "certificates of a user")
        self._set_user(name, evolve(user, keys=user.keys ^ {key} if key else frozenset()))
        return True

    def forget_keys(self) -> Steps[None]:
        """Drop all users' registered certificate keys, for a downgrade to a release that cannot read them."""
        for name in [name for name, user in self.users.items() if user.keys]:
            self._set_key(name, b"", is_registered=False)
            if self.budget.should_yield(1):
                yield

    def _set_limits(self, name: str, *values: int) -> bool:
        user = self._user(name)
        limits = user.limits.changed(*values)
        if name == ROOT and any(limits):
            raise FailedPrecondition("coord: the user root has no limits, so that it can always change those of others")
        self.limits[name] = limits
        if not any(limits):
            del self.limits[name]
        self._set_user(name, evolve(user, limits=limits))
        return limits != user.limits

    def forget_limits(self) -> Steps[None]:
        """Drop the limits of all users, because an older release cannot read them."""
        for name in sorted(self.limits):
            self._set_limits(name, *NO_LIMITS)
            if self.budget.should_yield(1):
                yield

    def _grant_role(self, name: str, role: str) -> bool:
        user = self._user(name)
        if role not in (ROOT, BACKUP):
            self._role(role)
        if name in self._holders.get(role, ()):
            return False
        self._set_user(name, evolve(user, roles=tuple(sorted((*user.roles, role)))))
        self._holders.setdefault(role, {})[name] = None
        return True

    def _revoke_role(self, name: str, role: str) -> bool:
        user = self._user(name)
        self._protect_root(name == role == ROOT)
        if name not in self._holders.get(role, ()):
            raise _failed("role is not granted to the user")
        self._remove_role(name, user, role)
        return True

    def _remove_role(self, name: str, user: User, role: str) -> None:
        self._set_user(name, evolve(user, roles=tuple(one for one in user.roles if one != role)))
        self._remove_holder(name, role)

    def _remove_holder(self, name: str, role: str) -> None:
        del self._holders[role][name]
        if not self._holders[role]:
            del self._holders[role]

    def _add_role(self, name: str) -> bool:
        if name in self.roles:
            raise _failed("role name already exists")
        _check_limit(self.roles, USERS_MAX, "roles")
        self.roles[name] = {}
        self._save_role(name)
        self._invalidate(self._cached_holders(name))  # A new role named `backup` replaces the built-in one.
        return True

    def _delete_role(self, name: str) -> Steps[None]:
        self._protect_root(name == ROOT)
        self._role(name)
        # Remove the role from its users before deleting it. If a custom role `backup` were deleted first, its remaining
        # users would have the built-in role between two slices.
        for holder in list(self._holders.get(name, ())):
            self._remove_role(holder, self.users[holder], name)
            if self.budget.should_yield(2):
                yield
        del self.roles[name]
        self.rows.delete(role_key(name))

    def _grant_permission(self, name: str, kind: int, key: bytes, range_end: bytes = b"") -> bool:
        role = self._role(name)
        before = role.get((key, range_end))
        if before == kind:
            return False
        if before is None:
            _check_limit(role, PERMISSIONS_MAX, "permissions in a role")
        role[key, range_end] = kind
        self._save_role(name)
        holders = self._cached_holders(name)
        self.budget.work += len(holders)
        if before is not None or len(holders) > _WIDENED_MAX or not holders.isdisjoint(self._merging):
            self._invalidate(holders)
            return True
        # S39: add the permission to the cached permissions in place. Merging a large role again after each grant would
        # take quadratic time.
        for holder in holders:
            permissions = self.merged[holder]
            permissions.add(kind, *interval(key, range_end))
            self._cache(holder, permissions)
        return True

    def _revoke_permission(self, name: str, key: bytes, range_end: bytes = b"") -> bool:
        if self._role(name).pop((key, range_end), None) is None:
            raise _failed("permission is not granted to the role")
        self._save_role(name)
        self._invalidate(self._cached_holders(name))
        return True

    def _user(self, name: str) -> User:
        if name not in self.users:
            raise _failed("user name not found")
        return self.users[name]

    def _role(self, name: str) -> Permissions:
        if name not in self.roles:
            raise _failed("role name not found")
        return self.roles[name]

    def _protect_root(self, concerns_root: bool) -> None:
        if self.is_enabled and concerns_root:
            raise InvalidArgument("etcdserver: invalid auth management")

    def _set_user(self, name: str, user: User) -> None:
        self.users[name] = user
        self._invalidate([name])
        self.rows.put(user_key(name), len(user.roles) + len(user.keys), partial(user_row, user))

    def _save_role(self, name: str) -> None:
        role = self.roles[name]
        self.rows.put(role_key(name), len(role), partial(role_row, role))

    def permissions(self, name: str) -> list[list[Any]]:
        """Return the permissions of a role, as `[key, range_end, type]`, by key. Raises `ApiError`.

        `root` has none, because it needs none.
        """
        if name == BACKUP and name not in self.roles:
            return permission_list({(b"\0", b"\0"): PermissionType.READ})
        return permission_list({} if name == ROOT else self._role(name))

    def roles_of(self, name: str) -> list[str]:
        """Return the roles of a user. Raises `ApiError`."""
        return list(self._user(name).roles)

    def details_of(self, name: str) -> list[Any]:
        """Return a user's roles, password hash and limits as coord.cddl's `user-details-result`.

        Raises `ApiError` if there is no such user.
        """
        user = self._user(name)
        return [list(user.roles), user.password, bool(user.old_generation), list(user.limits)]


_CHANGES: Final[dict[int, Callable[..., bool]]] = {
    Op.USER_ADD: AuthStore._add_user,
    Op.USER_DELETE: AuthStore._delete_user,
    Op.USER_PASSWORD: AuthStore._set_password,
    Op.USER_GRANT: AuthStore._grant_role,
    Op.USER_REVOKE: AuthStore._revoke_role,
    Op.USER_KEY: AuthStore._set_key,
    Op.USER_LIMIT: AuthStore._set_limits,
    Op.ROLE_ADD: AuthStore._add_role,
    Op.ROLE_GRANT: AuthStore._grant_permission,
    Op.ROLE_REVOKE: AuthStore._revoke_permission,
}
"""The handler of each op that changes users or roles, except `ROLE_DELETE`, which `AuthStore.change` runs in steps. A
handler returns True if it changed anything."""


def _check_limit(rows: Sized, limit: int, what: str) -> None:
    if len(rows) >= limit:
        raise ResourceExhausted(f"coord: there can be {limit} {what}: delete some first")


def _check_keys(name: str, permissions: MergedPermissions, access: Access, start: bytes, end: bytes | None) -> None:
    if not permissions.has(access, start, end):
        keys = (
            _format_key(start) if end == start + b"\0" else f"all keys from {_format_key(start)} to {_format_key(end)}"
        )
        raise _denied(name, f"it may not {access.name.lower()} {keys}")


def _denied(name: str, reason: str) -> ApiError:
    return PermissionDenied(f"etcdserver: permission denied: user {name!r}: {reason}")


def _lease_denied(name: str, access: Access, lease: int) -> ApiError:
    # S15: the error names no key, because the order of a lease's keys differs between members, and all must give the
    # same answer.
    return _denied(name, f"lease {lease:x} has keys that this user may not {access.name.lower()}")


def _format_key(key: bytes | None) -> str:
    return "the end" if key is None else repr(key[:_KEY_BYTES_SHOWN].decode("utf-8", "backslashreplace"))
