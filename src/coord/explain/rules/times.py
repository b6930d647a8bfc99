"""Time tolerances that several rules share."""

from __future__ import annotations

from typing import Final

JUST_BEFORE_S: Final = 1e-6
"""The resolution of log timestamps. Subtracting it from an event's time excludes that event from a search by time."""
ROUNDING_S: Final = 0.01
"""The largest rounding error between two values for the same moment, when one of them is computed from a logged
duration."""
REACTION_S: Final = 0.1
"""A running node logs its direct reaction to an event or a message within this time."""
NEWS_S: Final = 0.5
"""All running members log the same occurrence, such as a new leader, within this time of each other."""
LOADED_S: Final = 1.0
"""On a heavily loaded host, log lines about the same occurrence can be this far apart."""
SETTLING_S: Final = 5.0
"""The reconnection attempts and refusals that follow a fault or a change are over within this time."""
RETRIES_S: Final = 70.0
"""Refusals that are at most this far apart are merged into one incident. This is longer than the `quiet_s` after which
a node logs a repeated refusal anew."""
