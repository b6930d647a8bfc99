"""The methods of the async client for users and roles."""

from __future__ import annotations

from typing import TypeVar

from coord.client import responses as r
from coord.client import user_verbs as verbs
from coord.client.requests import Request
from coord.client.txn import Key
from coord.protocol.ops import Method, Op

Answer = TypeVar("Answer")


class UserVerbs:
    """The methods of `coord.Client` for users and roles. All but the first need the role `root`."""

    async def _run(self, request: Request[Answer], timeout: float | None) -> Answer:
        raise NotImplementedError

    async def auth_status(self, *, timeout: float | None = None) -> r.AuthStatusResponse:
        """Tell whether users count. Their revision rises with each change."""
        return await self._run(verbs.status(), timeout)

    async def auth_enable(self, *, insecure: bool = False, timeout: float | None = None) -> r.AuthResponse:
        """Let only users in, each with the rights of its roles. The user `root` must exist, with the role `root`.

        With `insecure`, also if members speak without TLS. Then somebody in their network can do everything.
        """
        return await self._run(verbs.change(Op.AUTH_ENABLE, *([True] if insecure else [])), timeout)

    async def auth_disable(self, *, timeout: float | None = None) -> r.AuthResponse:
        """Let everybody in again. Users and roles stay."""
        return await self._run(verbs.change(Op.AUTH_DISABLE), timeout)

    async def user_add(self, name: str, password: str = "", *, timeout: float | None = None) -> r.AuthResponse:
        """Add a user. Without a password, it can only come with a certificate of this name."""
        return await self._run(verbs.change(Op.USER_ADD, name, verbs.hashed(password)), timeout)

    async def user_delete(self, name: str, *, timeout: float | None = None) -> r.AuthResponse:
        """Delete a user. Its logins and watches end."""
        return await self._run(verbs.change(Op.USER_DELETE, name), timeout)

    async def user_password(
        self, name: str, password: str, *, keep_old: bool = False, timeout: float | None = None
    ) -> r.AuthResponse:
        """Set the password of a user. Its logins with the old one end.

        With `keep_old`, both passwords count until `user_end_old_password`, so that programs can change one by one.
        """
        return await self._run(verbs.password(name, password, keep_old), timeout)

    async def user_end_old_password(self, name: str, *, timeout: float | None = None) -> r.AuthResponse:
        """End the password that `keep_old` has kept, and the logins with it."""
        return await self._run(verbs.end_old_password(name), timeout)

    async def user_grant(self, name: str, role: str, *, timeout: float | None = None) -> r.AuthResponse:
        """Give a role to a user."""
        return await self._run(verbs.change(Op.USER_GRANT, name, role), timeout)

    async def user_revoke(self, name: str, role: str, *, timeout: float | None = None) -> r.AuthResponse:
        """Take a role from a user."""
        return await self._run(verbs.change(Op.USER_REVOKE, name, role), timeout)

    async def user_get(self, name: str, *, timeout: float | None = None) -> r.NamesResponse:
        """Return the roles of a user. Each user may ask for its own."""
        return await self._run(verbs.names(Method.USER_GET, name), timeout)

    async def user_list(self, *, timeout: float | None = None) -> r.NamesResponse:
        """Return the names of all users."""
        return await self._run(verbs.names(Method.USER_LIST), timeout)

    async def role_add(self, name: str, *, timeout: float | None = None) -> r.AuthResponse:
        """Add a role, which allows nothing yet."""
        return await self._run(verbs.change(Op.ROLE_ADD, name), timeout)

    async def role_delete(self, name: str, *, timeout: float | None = None) -> r.AuthResponse:
        """Delete a role, and take it from all users."""
        return await self._run(verbs.change(Op.ROLE_DELETE, name), timeout)

    async def role_grant(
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
        return await self._run(verbs.grant(name, allows, key, prefix, range_end), timeout)

    async def role_revoke(
        self, name: str, key: Key, *, prefix: bool = False, range_end: Key | None = None, timeout: float | None = None
    ) -> r.AuthResponse:
        """Take from a role what was granted for this key or interval."""
        return await self._run(verbs.revoke(name, key, prefix, range_end), timeout)

    async def role_get(self, name: str, *, timeout: float | None = None) -> r.RoleResponse:
        """Return the permissions of a role. Each user may ask for its own roles."""
        return await self._run(verbs.role(name), timeout)

    async def role_list(self, *, timeout: float | None = None) -> r.NamesResponse:
        """Return the names of all roles."""
        return await self._run(verbs.names(Method.ROLE_LIST), timeout)
