"""Sizes as people write them: `64MiB`, `100Mi`, `10MB`."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

_UNITS_BYTES: Final = {
    "": 1,
    **{f"{letter}i": 1024**power for power, letter in enumerate("KMGT", 1)},
    **{letter: 1000**power for power, letter in enumerate("KMGT", 1)},
}
_SIZE: Final = re.compile(r"(\d{1,18}(?:\.\d{1,9})?) ?([KMGT]i?|)B?", re.ASCII | re.IGNORECASE)


def size_bytes(text: str) -> int:
    """Parse a size such as `1536KiB`, `8Gi` or `10MB` into bytes. A number without a unit is in bytes.

    Raises `ValueError`, with examples of valid input.
    """
    match = _SIZE.fullmatch(text)
    if match is None:
        raise ValueError("a size such as 1572864, 64MiB or 2GiB")
    return int(Decimal(match[1]) * _UNITS_BYTES[match[2].capitalize()])


def size_text(size: int) -> str:
    """Format a size in the largest binary unit that divides it evenly, so that `size_bytes` can parse it back."""
    for unit in ("Ti", "Gi", "Mi", "Ki"):
        count, rest = divmod(size, _UNITS_BYTES[unit])
        if count and not rest:
            return f"{count}{unit}B"
    return str(size)
