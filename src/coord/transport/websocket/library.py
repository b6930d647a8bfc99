"""Imports the `websockets` library lazily, because the import would take a sixth of the run time of `coord get`.

A link needs the library only to mask long messages, and for control frames and fragmented messages.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Final

_SHORT_BYTES_MAX: Final = 16 * 1024
"""Payloads up to this size are masked in pure Python, which takes up to about 50 µs. A larger payload triggers the
import of `websockets`."""


@cache
def load() -> None:
    """Import `websockets` now, and switch to its faster masking function.

    Call this before a client starts its background thread. If the program forked while that thread was in the middle of
    the import, the child would hang.
    """
    global apply_mask  # noqa: PLW0603
    import_module("websockets.protocol")
    try:
        apply_mask = import_module("websockets.speedups").apply_mask
    except ImportError:  # the C extension is not built for this platform
        apply_mask = import_module("websockets.utils").apply_mask


def _apply_mask_at_first(data: bytes, mask: bytes) -> bytes:
    size = len(data)
    if size > _SHORT_BYTES_MAX or "websockets" in sys.modules:
        load()
        return apply_mask(data, mask)
    return (int.from_bytes(data) ^ int.from_bytes((mask * (size // 4 + 1))[:size])).to_bytes(size)


apply_mask: Callable[[bytes, bytes], bytes] = _apply_mask_at_first
"""Masks or unmasks a payload (RFC 6455 §5.3). `load` rebinds this name, so always call it as `library.apply_mask`."""
