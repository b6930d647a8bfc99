"""Shows users and roles."""

from __future__ import annotations

from typing import Any, Final

from coord.codec import encode
from coord.mvcc.auth.store import AuthStore
from coord.protocol.ops import Method

SHOWING: Final = (Method.AUTH_STATUS, Method.USER_LIST, Method.USER_GET, Method.ROLE_LIST, Method.ROLE_GET)


def show(auth: AuthStore, method: int, arguments: list[Any]) -> bytes:
    """Return the result of one of the methods above. Raises `ApiError` if there is no such user or role."""
    if method == Method.AUTH_STATUS:
        return encode([auth.is_enabled, auth.revision])
    if method == Method.USER_LIST:
        return encode(sorted(auth.users))
    if method == Method.ROLE_LIST:
        return encode(sorted(auth.roles))
    name = arguments[0]
    return encode(auth.roles_of(name) if method == Method.USER_GET else auth.permissions(name))
