"""Parses and adds to the value of a counter, which is stored as decimal text. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from coord.protocol.counters import counter_of, fits

DIGITS_MAX: Final = 4300
"""The most digits in a counter. This is Python's own limit for converting text to `int`, which takes quadratic time."""
_TOO_LARGE: Final[int] = 10**DIGITS_MAX
_DECIMAL: Final = re.compile(rb"-?[0-9]{1,%d}" % DIGITS_MAX)
"""The valid form of a counter's value. `int()` alone would also accept spaces, underscores and a plus sign."""


def running(key: bytes, value: bytes | None, amounts: Sequence[int]) -> list[int | ValueError]:
    """Add amounts to a counter one by one, and return for each the new number, or why it cannot be added."""
    if value is not None and not _DECIMAL.fullmatch(value):
        # The message leaves out the value, which may be a secret.
        text = f"the key {key!r} is not a counter: its value is not decimal text, such as 42 or -7"
        return [ValueError(text) for _ in amounts]
    number = int(value or b"0")
    outcomes: list[int | ValueError] = []
    for amount in amounts:
        if abs(number + amount) < _TOO_LARGE:
            number += amount
            outcomes.append(number)
        else:
            outcomes.append(
                ValueError(
                    f"the amount was not added, because the counter {key!r} would have more than {DIGITS_MAX} digits"
                )
            )
    return outcomes


def is_addable(value: bytes | None, amounts: Sequence[int]) -> bool:
    """Return whether the cluster can add all amounts to `value` in one write, which it can only within 64 bits."""
    number = 0 if value is None else counter_of(value)
    total = sum(amounts)
    return number is not None and fits(total) and fits(number + total) and all(map(fits, amounts))
