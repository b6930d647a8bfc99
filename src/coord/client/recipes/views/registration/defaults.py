"""The defaults of a health check. A session names them without loading the recipe."""

from __future__ import annotations

from typing import Final

CHECK_INTERVAL_S: Final = 2.0
"""The default of `check_interval`: a sick instance leaves the list sooner than a dead one."""
FAIL_AFTER: Final = 2
PASS_AFTER: Final = 1
