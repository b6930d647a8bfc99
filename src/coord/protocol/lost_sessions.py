"""The report that a client sends to a node after it has lost a session, and with it its locks (S57)."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Final

from coord.errors import InvalidArgument

KEYS_MAX: Final = 64
KEY_BYTES_MAX: Final = 512
REASON_CHARACTERS_MAX: Final = 1_000
"""The longest reason in a lost-session report. Both client and node truncate a report to this limit, and to the two
limits on its keys above."""


class LossCause(StrEnum):
    """Why a session was lost, as far as its client knows."""

    PAUSED = "paused"
    BLOCKED = "blocked"
    REFUSED = "refused"
    UNANSWERED = "unanswered"
    ENDED = "ended"
    """The cluster answered that the lease no longer exists, before the client had noticed any other problem."""


def checked_cause(cause: str) -> str:
    """Return `cause` unchanged if it is a `LossCause`, and otherwise raise `InvalidArgument`."""
    if cause not in tuple(LossCause):
        raise InvalidArgument(f"coord: the cause in a session_lost request must be one of {', '.join(LossCause)}")
    return cause


def bounded_keys(keys: list[Any]) -> list[bytes]:
    """Truncate the keys of a lost-session report to the allowed number and length.

    Raises `InvalidArgument` if a key is not a byte string.
    """
    if not all(type(key) is bytes for key in keys[:KEYS_MAX]):
        raise InvalidArgument("coord: the keys in a session_lost request must be byte strings")
    return [key[:KEY_BYTES_MAX] for key in keys[:KEYS_MAX]]
