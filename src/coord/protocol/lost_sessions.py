"""What a holder tells a node about a session that it has lost (S57)."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Final

from coord.errors import InvalidArgument

KEYS_MAX: Final = 64
KEY_BYTES_MAX: Final = 512
REASON_CHARACTERS_MAX: Final = 1_000
"""Client and node both cut a report to these three bounds."""


class LossCause(StrEnum):
    """Why a session was lost, as far as its client knows."""

    PAUSED = "paused"
    BLOCKED = "blocked"
    REFUSED = "refused"
    UNANSWERED = "unanswered"
    ENDED = "ended"
    """The cluster said that the lease was gone, before any other cause applied."""


def checked_cause(cause: str) -> str:
    """Return a cause if this release knows it. Raises `InvalidArgument`."""
    if cause not in tuple(LossCause):
        raise InvalidArgument(f"coord: cause of session_lost must be one of {', '.join(LossCause)}")
    return cause


def bounded_keys(keys: list[Any]) -> list[bytes]:
    """Return as much of the keys as a report may have. Raises `InvalidArgument`."""
    if not all(type(key) is bytes for key in keys[:KEYS_MAX]):
        raise InvalidArgument("coord: keys of session_lost must be byte strings")
    return [key[:KEY_BYTES_MAX] for key in keys[:KEYS_MAX]]
