"""Formats the usage and the limits of a quota, for `coord quota`, `coord du` and `coord top`."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, Final

from coord.client.admin.quotas import Quota
from coord.text.sizes import show_size

QUOTA_HEADER: Final = ("quota", ">bytes", ">keys", "state")


def share_of(one: Quota) -> float:
    """Return the used fraction of the quota's byte limit or key limit, whichever is higher."""
    return max(used / limit for used, limit in ((one.size_bytes, one.bytes_max), (one.keys, one.keys_max)) if limit)


def quota_row(one: Quota) -> list[str]:
    """Return a quota's table row, with the columns of `QUOTA_HEADER`."""
    state = "counting" if one.is_counting else f"{int(100 * share_of(one))} % used"
    size = _of(one.size_bytes, one.bytes_max, show_size)
    keys = _of(one.keys, one.keys_max, "{:,}".format)
    return [os.fsdecode(one.prefix), size, keys, state]


def quota_sentence(one: Quota) -> str:
    """Return a quota's prefix, usage and limits as one sentence."""
    prefix, size, keys, state = quota_row(one)
    return f"Quota of {prefix}: {size}, {keys} keys ({state})."


def quota_object(one: Quota) -> dict[str, Any]:
    """Return a quota's usage and limits as an object for JSON output."""
    use = {"bytes": one.size_bytes, "bytes_max": one.bytes_max, "keys": one.keys, "keys_max": one.keys_max}
    return {"prefix": one.prefix.decode(errors="backslashreplace"), **use, "is_counting": one.is_counting}


def _of(used: int, limit: int | None, shown: Callable[[int], str]) -> str:
    return shown(used) if limit is None else f"{shown(used)} of {shown(limit)}"
