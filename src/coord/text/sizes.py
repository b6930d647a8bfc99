"""Parses and formats sizes for all of coord: `64MiB`, `100Mi`, `10MB`.

There are three formats: an exact one for limits, etcdctl's in units of 1000, and a rounded one in units of 1024.
"""

from __future__ import annotations

import math
import re
from typing import Final

_UNITS_BYTES: Final = {
    "": 1,
    **{f"{letter}i": 1024**power for power, letter in enumerate("KMGT", 1)},
    **{letter: 1000**power for power, letter in enumerate("KMGT", 1)},
}
_SIZE: Final = r"(?ai)(\d{1,18})(?:\.(\d{1,9}))? ?([KMGT]i?|)B?"
"""Not compiled here, because most commands import this module only to format sizes."""


def size_bytes(text: str) -> int:
    """Parse a size such as `1536KiB`, `8Gi` or `10MB` into bytes. A number without a unit is in bytes.

    Raises `ValueError`, with examples of valid input.
    """
    match = re.fullmatch(_SIZE, text)
    if match is None:
        raise ValueError("a size such as 1572864, 64MiB or 2GiB")
    whole, fraction, unit = match.groups("")
    size: int = int(whole + fraction) * _UNITS_BYTES[unit.capitalize()] // 10 ** len(fraction)
    return size


def size_text(size: int, gap: str = "") -> str:
    """Format a size in the largest binary unit that divides it evenly, so that `size_bytes` can parse it back."""
    for unit in ("Ti", "Gi", "Mi", "Ki"):
        count, rest = divmod(size, _UNITS_BYTES[unit])
        if count and not rest:
            return f"{count}{gap}{unit}B"
    return str(size)


def human_bytes(size: int) -> str:
    """Format the size of a store or a backup as etcdctl does, in units of 1000: `20 kB`, `1.5 MB`."""
    if size < 10:
        return f"{size} B"
    power = min(int(math.log(size, 1000) + 1e-12), 6)
    amount = math.floor(size / 1000**power * 10 + 0.5) / 10
    unit = ("B", "kB", "MB", "GB", "TB", "PB", "EB")[power]
    return f"{amount:.1f} {unit}" if amount < 10 else f"{amount:.0f} {unit}"


def show_size(size_bytes: float) -> str:
    """Format a measured size in units of 1024, as quotas are given: `512 B`, `1.5 MiB`."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size_bytes < 1024 or unit == "GiB":
            break
        size_bytes /= 1024
    return f"{size_bytes:.{0 if unit == 'B' else 1}f} {unit}"
