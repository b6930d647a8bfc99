"""The times that several rules share."""

from __future__ import annotations

from typing import Final

JUST_BEFORE_S: Final = 1e-6
"""The resolution of a line's time. It takes the line itself out of a search."""
ROUNDING_S: Final = 0.01
"""Two times of one moment differ by so much at most, if one is computed from a duration."""
REACTION_S: Final = 0.1
"""A node that runs logs the direct effect of a line or a message within this time."""
NEWS_S: Final = 0.5
"""All members that run have logged one fact within this time."""
LOADED_S: Final = 1.0
"""On a loaded host, the lines about one fact can be so far apart."""
SETTLING_S: Final = 5.0
"""The dials and refusals that follow a fault or a change have ended by then."""
RETRIES_S: Final = 70.0
"""Refusals that are no further apart are one incident. It outlasts the quiet time of their conditions."""
