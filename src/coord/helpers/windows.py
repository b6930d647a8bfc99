"""On Windows, only the client works. All else says so, before it fails for a name that Python lacks there."""

from __future__ import annotations

import sys
from typing import Final

IS_WINDOWS: Final = sys.platform == "win32"
ONLY_THE_CLIENT: Final = "on Windows, only coord's Python client works: run its commands and nodes under WSL"


def refuse_windows() -> None:
    """Raise `RuntimeError` on Windows."""
    if IS_WINDOWS:
        raise RuntimeError(ONLY_THE_CLIENT)
