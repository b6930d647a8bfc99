"""Durations and sizes as people write them: `150ms`, `1h30m`, `64MiB`."""

from __future__ import annotations

import re
from contextlib import suppress
from decimal import Decimal
from typing import Final

from coord.durations import UNITS_NS, duration_ns

_MS_NS: Final = UNITS_NS["ms"]
_UNITS_BYTES: Final = {
    "": 1,
    **{f"{letter}i": 1024**power for power, letter in enumerate("KMGT", 1)},
    **{letter: 1000**power for power, letter in enumerate("KMGT", 1)},
}
_SIZE: Final = re.compile(r"(\d{1,18}(?:\.\d{1,9})?) ?([KMGT]i?|)B?", re.ASCII | re.IGNORECASE)


def duration_ms(text: str, *, plain_ms: int) -> int:
    """Return whole milliseconds of a duration. `plain_ms` is the unit of a plain number.

    Raises ValueError saying what is allowed. A duration above zero is at least one millisecond.
    """
    if text.isascii() and text.isdigit() and len(text) <= 18:
        return int(text) * plain_ms
    with suppress(ValueError):
        if not text.startswith(("-", "+")):
            exact_ns = duration_ns(text)
            return max(exact_ns // _MS_NS, 1) if exact_ns else 0
    raise ValueError("a duration such as 150ms, 10s or 1h30m")


def size_bytes(text: str) -> int:
    """Return the bytes of a size such as `1536KiB`, `8Gi` or `10MB`; a number without a unit is bytes.

    Raises ValueError saying what is allowed.
    """
    match = _SIZE.fullmatch(text)
    if match is None:
        raise ValueError("a size such as 1572864, 64MiB or 2GiB")
    return int(Decimal(match[1]) * _UNITS_BYTES[match[2].capitalize()])


def duration_text(ms: int) -> str:
    """Return a duration as `duration_ms` reads it, in the largest unit that leaves a whole number."""
    for unit in ("h", "m", "s"):
        count, rest = divmod(ms, UNITS_NS[unit] // _MS_NS)
        if count and not rest:
            return f"{count}{unit}"
    return f"{ms}ms" if ms else "0"


def size_text(size: int) -> str:
    """Return a size as `size_bytes` reads it, in the largest unit that leaves a whole number."""
    for unit in ("Ti", "Gi", "Mi", "Ki"):
        count, rest = divmod(size, _UNITS_BYTES[unit])
        if count and not rest:
            return f"{count}{unit}B"
    return str(size)
