"""The default settings of a health check, in their own module so that a session need not import the whole recipe."""

from __future__ import annotations

from typing import Final

CHECK_INTERVAL_S: Final = 2.0
"""The default of `check_interval`, in seconds. It is short enough that an unhealthy instance is deregistered sooner
than the lease of a crashed one would expire."""
FAIL_AFTER: Final = 2
PASS_AFTER: Final = 1
