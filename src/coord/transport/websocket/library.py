"""Loads `websockets` late, because that takes a sixth of the time of `coord get`.

A link needs it only for long messages, and for frames that are no whole messages.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Final

_SHORT_BYTES_MAX: Final = 16 * 1024
"""Python masks so many in about 50 µs."""


@cache
def load() -> None:
    """Load it now. Do so before a program's client has a thread: a fork in the middle of an import hangs the child."""
    global apply_mask  # noqa: PLW0603
    import_module("websockets.protocol")
    try:
        apply_mask = import_module("websockets.speedups").apply_mask
    except ImportError:  # no wheel for this platform
        apply_mask = import_module("websockets.utils").apply_mask


def _apply_mask_at_first(data: bytes, mask: bytes) -> bytes:
    size = len(data)
    if size > _SHORT_BYTES_MAX or "websockets" in sys.modules:
        load()
        return apply_mask(data, mask)
    return (int.from_bytes(data) ^ int.from_bytes((mask * (size // 4 + 1))[:size])).to_bytes(size)


apply_mask: Callable[[bytes, bytes], bytes] = _apply_mask_at_first
"""Masks or unmasks a payload (RFC 6455 §5.3). `load` replaces it, so do not import it by name."""
