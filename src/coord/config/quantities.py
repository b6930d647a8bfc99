"""The durations of settings, as people write them: `150ms`, `1h30m`."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from coord.text.durations import UNITS_NS, duration_ns

_MS_NS: Final = UNITS_NS["ms"]


def duration_ms(text: str, *, plain_ms: int) -> int:
    """Parse a duration into whole milliseconds. A number without a unit is multiplied by `plain_ms`.

    Raises ValueError saying what is allowed. A duration above zero is at least one millisecond.
    """
    if text.isascii() and text.isdigit() and len(text) <= 18:
        return int(text) * plain_ms
    with suppress(ValueError):
        if not text.startswith(("-", "+")):
            exact_ns = duration_ns(text)
            return max(exact_ns // _MS_NS, 1) if exact_ns else 0
    raise ValueError("a duration such as 150ms, 10s or 1h30m")
