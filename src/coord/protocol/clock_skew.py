"""The warning in a cluster's overview about a member whose clock differs from that of the node that answers.

Jobs read the members' clock offsets from this warning, and so do those of released clients. Do not reword it.
"""

from __future__ import annotations

import re
from typing import Final

AHEAD: Final = "ahead of"
BEHIND: Final = "behind"
_START: Final = "its clock is "
_WARNING: Final = re.compile(rf"{_START}(\d+) s ({AHEAD}|{BEHIND}) ")


def skew_warning(skew_ms: float, side: str, node: str) -> str:
    """Return the warning that a member's clock is `AHEAD` of or `BEHIND` that of `node`."""
    return f"{_START}{skew_ms / 1000:.0f} s {side} that of {node}"


def offset_s_in(warning: str) -> int | None:
    """Return by how many seconds a member's clock is ahead (negative if behind), or None for any other warning."""
    if (found := _WARNING.match(warning)) is None:
        return None
    return -int(found[1]) if found[2] == BEHIND else int(found[1])
