"""What commands ask about registered keys, as root."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from attrs import frozen

from coord.client.requests import Request, auth_change
from coord.client.sync import for_commands
from coord.errors import ApiError, ClientError, ConnectionFailed, Unimplemented
from coord.protocol.ops import Method, Op

if TYPE_CHECKING:
    from coord.client.responses import AuthResponse
    from coord.client.sync.client import BlockingClient

STAYS_OPEN: Final = (
    "Warning: with its profile or the CA's key, a removed host can still log in as root and pose as a member. "
    "'coord cert require' ends that."
)


@frozen
class KeyStatus:
    """coord.cddl's `key-status-result`."""

    requires_keys: bool
    key: bytes
    unregistered: list[list[Any]]


def key_status(client: BlockingClient) -> KeyStatus | None:
    """Ask the member that answers. Return None if it has no key of a host: it is older, or was given a certificate."""
    try:
        request = Request(False, Method.KEY_STATUS, [], lambda _, wire: KeyStatus(*wire[:3]))
        return for_commands.send(client, request)
    except Unimplemented:
        return None


def requires_keys(client: BlockingClient) -> bool | None:
    """Return whether only registered keys count. None is for clusters that are not known to be from `coord init`."""
    try:
        status = key_status(client)
    except (ApiError, ClientError):
        return None
    return None if status is None else status.requires_keys


def is_key_refused(error: Exception) -> bool:
    """Return True if a member has said, after a ReadIndex round, that the client's key is not registered.

    The error's causes do not tell: a certificate is also refused for a wrong clock, or for another CA.
    """
    return isinstance(error, ConnectionFailed) and "no certificate with an unregistered key" in str(error)


def require_keys(client: BlockingClient) -> None:
    """End all unregistered certificates. It may be repeated."""
    for_commands.send(client, Request(False, Method.REQUIRE_KEYS, [], lambda *_: None))


def set_user_key(client: BlockingClient, user: str, key: bytes, *, is_registered: bool) -> AuthResponse:
    """Register a key for a user, or end it. Without a key, all keys of the user end."""
    return for_commands.send(client, auth_change(Op.USER_KEY, user, key, is_registered))
