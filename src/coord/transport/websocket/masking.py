"""Masks short payloads without the `websockets` library, whose import would take a sixth of `coord get`'s run time."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Final

_SHORT_BYTES_MAX: Final = 16 * 1024
"""Payloads up to this size are masked in pure Python, which takes up to about 50 µs. A larger payload triggers the
import of `websockets`."""


def _apply_mask_at_first(data: bytes, mask: bytes) -> bytes:
    global apply_mask  # noqa: PLW0603
    size = len(data)
    if size <= _SHORT_BYTES_MAX and "websockets" not in sys.modules:
        return (int.from_bytes(data) ^ int.from_bytes((mask * (size // 4 + 1))[:size])).to_bytes(size)
    try:
        from websockets.speedups import apply_mask
    except ImportError:  # the C extension is not built for this platform
        from websockets.utils import apply_mask
    return apply_mask(data, mask)


apply_mask: Callable[[bytes, bytes], bytes] = _apply_mask_at_first
"""Masks or unmasks a payload (RFC 6455 §5.3). The library's faster function replaces this one once the library is
loaded, so always call it as `masking.apply_mask`."""
