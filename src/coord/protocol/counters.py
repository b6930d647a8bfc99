"""The numbers that a put with the flag `add` works on: signed 64-bit integers, written as decimal text."""

from __future__ import annotations

import re
from typing import Final

COUNTER_BYTES_MAX: Final = 20
"""The length of the longest counter, which is a minus sign and 19 digits."""
_DECIMAL: Final = re.compile(rb"-?[0-9]{1,19}")


def fits(number: int) -> bool:
    """Return True if `number` can be the amount of an add, or its result."""
    return -(1 << 63) <= number < 1 << 63


def counter_of(text: bytes) -> int | None:
    """Return the number that `text` spells, or None if the cluster cannot add with it."""
    # `int` alone would also accept spaces, underscores and a plus sign.
    return number if _DECIMAL.fullmatch(text) and fits(number := int(text)) else None
