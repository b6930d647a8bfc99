"""Detects Windows, where only coord's Python client works.

Other entry points raise a clear error there, instead of failing later on a POSIX function that Python lacks on Windows.
"""

from __future__ import annotations

import sys
from typing import Final

IS_WINDOWS: Final = sys.platform == "win32"
ONLY_THE_CLIENT: Final = "on Windows, only coord's Python client works: run its commands and nodes under WSL"


def refuse_windows() -> None:
    """Raise `RuntimeError` on Windows."""
    if IS_WINDOWS:
        raise RuntimeError(ONLY_THE_CLIENT)
