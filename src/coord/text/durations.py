"""Parses and formats durations for all of coord.

The syntax is Go's, as in etcd, plus days and words (`1h30m`, `1d`, `2 h 5 min`). The parser is coord's own, because it
must accept what etcdctl accepts, and refuse the rest in etcdctl's words.

There are several formats, because each has its reader: a parser, a script for etcdctl, a column or a sentence. Use one
of them before you add another.
"""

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
_GO_UNITS: Final = ((1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "µs"))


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


def iso_duration_s(text: str) -> float:
    """Parse a duration of ISO 8601, such as `PT30S` or `P1DT12H`. As in pydantic, a month is 30 days, and a year 365.

    Raises `ValueError`.
    """
    date, time = ("".join(f"(?:([0-9]+(?:[.][0-9]+)?){unit})?" for unit in units) for units in ("YMWD", "HMS"))
    found = re.fullmatch(f"([-+]?)P(?=.){date}(?:T(?=.){time})?", text)
    if found is None:
        raise ValueError(f"{text!r} is no duration of ISO 8601")
    sign, *counts = found.groups(default="0")
    units_s = *(86_400 * days for days in (365, 30, 7, 1)), 3600, 60, 1
    seconds = sum(float(count) * unit_s for count, unit_s in zip(counts, units_s, strict=True))
    return -seconds if sign == "-" else seconds


def duration_text(ms: int) -> str:
    """Format a setting exactly, so that it can be parsed back: in the largest unit that leaves a whole number."""
    for unit in ("h", "m", "s"):
        count, rest = divmod(ms, UNITS_NS[unit] // UNITS_NS["ms"])
        if count and not rest:
            return f"{count}{unit}"
    return f"{ms}ms" if ms else "0"


def go_duration(seconds: float) -> str:
    """Format a duration as Go does, because scripts read that from etcdctl: `1.734999ms`, `2.5s`, `1m0.5s`."""
    nanoseconds = round(seconds * 1e9)
    unit_ns, unit = next((each for each in _GO_UNITS if nanoseconds >= each[0]), (1, "ns" if nanoseconds else "s"))
    minutes, nanoseconds = divmod(nanoseconds, 60_000_000_000)
    whole, part = divmod(nanoseconds, unit_ns)
    digits = f"{part:0{len(str(unit_ns)) - 1}d}".rstrip("0")
    amount = f"{whole}.{digits}{unit}" if digits else f"{whole}{unit}"
    if not minutes:
        return amount
    hours, minutes = divmod(minutes, 60)
    return f"{hours}h{minutes}m{amount}" if hours else f"{minutes}m{amount}"


def age_text(age_ms: int) -> str:
    """Format a duration for a narrow column, with its two largest units: `3d4h`, `5m07s`."""
    minutes, seconds = divmod(max(age_ms, 0) // 1000, 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days or hours:
        return f"{days}d{hours}h" if days else f"{hours}h{minutes:02}m"
    return f"{minutes}m{seconds:02}s" if minutes else f"{seconds}s"


def span(seconds: float) -> str:
    """Format a measured duration for a sentence, where fractions of a second matter: `250 ms`, `1.5 s`, `3 min`."""
    if round(seconds, 3) < 1:
        return f"{max(seconds, 0.001) * 1000:.0f} ms"
    if seconds < 120:
        return f"{seconds:.1f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"


def rough_duration(seconds: int) -> str:
    """Format the time until an event, rounded down to one unit, as a flag would take it: `23h`, `5m`, `40s`."""
    if seconds >= 7200:
        return f"{seconds // 3600}h"
    return f"{seconds // 60}m" if seconds >= 120 else f"{seconds}s"


def rough_age(seconds: int) -> str:
    """Format an age for a lasting warning, whose text should not change every second: `26 h`, `5 min`."""
    return f"{seconds // 3600} h" if seconds >= 7200 else f"{seconds // 60} min"
