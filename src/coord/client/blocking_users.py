"""The methods of the blocking client for users and roles."""

from __future__ import annotations

from typing import TypeVar

from coord.client import responses as r
from coord.client import user_verbs as verbs
from coord.client.fence import Fence
from coord.client.requests import Request
from coord.client.txn import Key
from coord.protocol.ops import Method, Op

Answer = TypeVar("Answer")


class BlockingUserVerbs:
    """The methods of `coord.BlockingClient` for users and roles. All but the first need the role `root`."""

    def _call(self, request: Request[Answer], timeout: float | None, fence: Fence | None = None) -> Answer:
        raise NotImplementedError

    def auth_status(self, *, timeout: float | None = None) -> r.AuthStatusResponse:
        """Tell whether users count. Their revision rises with each change."""
        return self._call(verbs.status(), timeout)

    def auth_enable(self, *, insecure: bool = False, timeout: float | None = None) -> r.AuthResponse:
        """Let only users in, each with the rights of its roles. The user `root` must exist, with the role `root`.

        With `insecure`, also if members speak without TLS. Then somebody in their network can do everything.
        """
        return self._call(verbs.change(Op.AUTH_ENABLE, *([True] if insecure else [])), timeout)

    def auth_disable(self, *, timeout: float | None = None) -> r.AuthResponse:
        """Let everybody in again. Users and roles stay."""
        return self._call(verbs.change(Op.AUTH_DISABLE), timeout)

    def user_add(self, name: str, password: str = "", *, timeout: float | None = None) -> r.AuthResponse:
        """Add a user. Without a password, it can only come with a certificate of this name."""
        return self._call(verbs.change(Op.USER_ADD, name, verbs.hashed(password)), timeout)

    def user_delete(self, name: str, *, timeout: float | None = None) -> r.AuthResponse:
        """Delete a user. Its logins and watches end."""
        return self._call(verbs.change(Op.USER_DELETE, name), timeout)

    def user_password(
        self, name: str, password: str, *, keep_old: bool = False, timeout: float | None = None
    ) -> r.AuthResponse:
        """Set the password of a user. Its logins with the old one end.

        With `keep_old`, both passwords count until `user_end_old_password`, so that programs can change one by one.
        """
        return self._call(verbs.password(name, password, keep_old), timeout)

    def user_end_old_password(self, name: str, *, timeout: float | None = None) -> r.AuthResponse:
        """End the password that `keep_old` has kept, and the logins with it."""
        return self._call(verbs.end_old_password(name), timeout)

    def user_grant(self, name: str, role: str, *, timeout: float | None = None) -> r.AuthResponse:
        """Give a role to a user."""
        return self._call(verbs.change(Op.USER_GRANT, name, role), timeout)

    def user_revoke(self, name: str, role: str, *, timeout: float | None = None) -> r.AuthResponse:
        """Take a role from a user."""
        return self._call(verbs.change(Op.USER_REVOKE, name, role), timeout)

    def user_get(self, name: str, *, timeout: float | None = None) -> r.NamesResponse:
        """Return the roles of a user. Each user may ask for its own."""
        return self._call(verbs.names(Method.USER_GET, name), timeout)

    def user_list(self, *, timeout: float | None = None) -> r.NamesResponse:
        """Return the names of all users."""
        return self._call(verbs.names(Method.USER_LIST), timeout)

    def role_add(self, name: str, *, timeout: float | None = None) -> r.AuthResponse:
        """Add a role, which allows nothing yet."""
        return self._call(verbs.change(Op.ROLE_ADD, name), timeout)

    def role_delete(self, name: str, *, timeout: float | None = None) -> r.AuthResponse:
        """Delete a role, and take it from all users."""
        return self._call(verbs.change(Op.ROLE_DELETE, name), timeout)

    def role_grant(
        self,
        name: str,
        allows: str,
        key: Key,
        *,
        prefix: bool = False,
        range_end: Key | None = None,
        timeout: float | None = None,
    ) -> r.AuthResponse:
        """Let a role do something with a key or an interval. `allows` is `read`, `write` or `readwrite`."""
        return self._call(verbs.grant(name, allows, key, prefix, range_end), timeout)

    def role_revoke(
        self, name: str, key: Key, *, prefix: bool = False, range_end: Key | None = None, timeout: float | None = None
    ) -> r.AuthResponse:
        """Take from a role what was granted for this key or interval."""
        return self._call(verbs.revoke(name, key, prefix, range_end), timeout)

    def role_get(self, name: str, *, timeout: float | None = None) -> r.RoleResponse:
        """Return the permissions of a role. Each user may ask for its own roles."""
        return self._call(verbs.role(name), timeout)

    def role_list(self, *, timeout: float | None = None) -> r.NamesResponse:
        """Return the names of all roles."""
        return self._call(verbs.names(Method.ROLE_LIST), timeout)
