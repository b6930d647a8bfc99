"""Parses durations for all of coord: Go's syntax, as in etcd, plus days and words (`1h30m`, `1d`, `2 h 5 min`)."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

_WORDS_S: Final = {"second": 1, "sec": 1, "minute": 60, "min": 60, "hour": 3600, "day": 86_400, "week": 604_800}
UNITS_NS: Final = {
    "ns": 1,
    "us": 10**3,
    "µs": 10**3,
    "μs": 10**3,
    "ms": 10**6,
    **{name: seconds * 10**9 for word, seconds in _WORDS_S.items() for name in (word[0], word, f"{word}s")},
}
_PART: Final = re.compile(r"([0-9]*)\.?([0-9]*)([^0-9.]*)")
_DIGITS_MAX: Final = 18


def duration_ns(text: str, quote: Callable[[str], str] = repr) -> int:
    """Parse a duration, which may have a sign, and return it in nanoseconds.

    Raises `ValueError` with the same message as Go's parser. `quote` is used to quote the input in that message.
    """
    rest = text[1:] if text.startswith(("-", "+")) else text
    if rest == "0":
        return 0
    total_ns = 0
    # `_PART` matches each number with its unit, but also yields an empty match at the end of the text. Skip that match,
    # unless the whole text is empty and must be rejected.
    for whole, fraction, name in (part.groups() for part in _PART.finditer(rest) if part[0] or not rest):
        if not (whole or fraction) or len(whole) > _DIGITS_MAX:
            raise ValueError(f"time: invalid duration {quote(text)}")
        if not (unit := name.strip(" ")):
            raise ValueError(f"time: missing unit in duration {quote(text)}")
        if unit not in UNITS_NS:
            raise ValueError(f"time: unknown unit {quote(unit)} in duration {quote(text)}")
        fraction = fraction[:_DIGITS_MAX]
        total_ns += int(whole + fraction) * UNITS_NS[unit] // 10 ** len(fraction)
    return -total_ns if text.startswith("-") else total_ns
