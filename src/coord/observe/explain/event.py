"""One line of a log, as the rules read it. Any field may be missing or of the wrong type."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final

from attrs import define

_YEAR_3000_S: Final = 32_503_680_000


@define(eq=False)
class Event:
    """`logged_s` is the time by the clock of `node`. `at_s` is the same moment by the clock that all nodes share."""

    name: str
    node: str
    logged_s: float
    at_s: float
    line: Mapping[str, object]


def parse_time(text: object) -> float | None:
    """Return the seconds since 1970 of an RFC 3339 time, or None if it is none."""
    if not isinstance(text, str):
        return None
    try:
        moment = datetime.fromisoformat(text)
        at_s = (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
    except (ValueError, OverflowError):
        return None
    return at_s if 0 <= at_s < _YEAR_3000_S else None


def show_time(at_s: float) -> str:
    """Return a time as the log writes it."""
    return datetime.fromtimestamp(max(at_s, 0), UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
