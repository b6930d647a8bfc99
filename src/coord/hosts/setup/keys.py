"""Requests, made as root, about registered keys: the public keys whose certificates a cluster accepts."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from attrs import frozen

from coord.client.requests import Request, auth_change
from coord.client.sync import for_commands
from coord.errors import UNREGISTERED_KEY, ApiError, ClientError, ConnectionFailed, Unimplemented
from coord.protocol.fields import from_items
from coord.protocol.ops import Method, Op

if TYPE_CHECKING:
    from coord.client.responses import AuthResponse
    from coord.client.sync.client import BlockingClient

_STAYS_OPEN: Final = (
    "Warning: a {} host can still use its profile or the CA's key to log in as root and pose as a member. "
    "Run 'coord cert require' to prevent that."
)
STAYS_OPEN: Final = _STAYS_OPEN.format("removed")
STAYS_OPEN_TO_LOST: Final = _STAYS_OPEN.format("lost")


@frozen
class KeyStatus:
    """The response to a key status request. `key-status-result` in coord.cddl describes its fields."""

    requires_keys: bool
    key: bytes
    unregistered: list[list[Any]]


def key_status(client: BlockingClient) -> KeyStatus | None:
    """Return the key status from the connected member, or None if that member has no host key.

    That is the case if it was configured with an externally issued certificate.
    """
    try:
        request = Request(Method.KEY_STATUS, [], lambda _, wire: from_items(KeyStatus, *wire))
        return for_commands.send(client, request)
    except Unimplemented:
        return None


def requires_keys(client: BlockingClient) -> bool | None:
    """Return whether the cluster only accepts certificates with registered keys.

    Returns None if that is unknown, for example because the cluster was not created by `coord init`.
    """
    try:
        status = key_status(client)
    except ApiError, ClientError:
        return None
    return None if status is None else status.requires_keys


def is_key_refused(error: Exception) -> bool:
    """Return True if a member has rejected the client's key as unregistered, which it confirms by ReadIndex first.

    This checks the message, because the error's causes are ambiguous: a certificate is also rejected for a wrong clock
    or a different CA.
    """
    return isinstance(error, ConnectionFailed) and UNREGISTERED_KEY in str(error)


def require_keys(client: BlockingClient) -> None:
    """Make the cluster reject all certificates whose keys are not registered. This is idempotent."""
    for_commands.send(client, Request(Method.REQUIRE_KEYS, [], lambda *_: None))


def set_user_key(client: BlockingClient, user: str, key: bytes, *, is_registered: bool) -> AuthResponse:
    """Register or revoke a certificate key for a user. Revoking an empty `key` revokes all of the user's keys."""
    return for_commands.send(client, auth_change(Op.USER_KEY, user, key, is_registered))
