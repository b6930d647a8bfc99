"""How far members are from each other, and from a quorum. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from math import inf
from typing import Final

from attrs import define, field

from coord.raft.quorum import complete_quorum
from coord.raft.types import Configuration

FAR_S: Final = 0.02
"""Round trips that differ by less count as the same distance in the log."""
_SAMPLES: Final = 4

RoundTrips = Mapping[int, Mapping[int, float]]
"""By member: the seconds that it has measured to each member with which it has a link."""


@define
class Distance:
    """The least of the latest round trips of one link. Load and queues only add to a round trip."""

    _samples_s: deque[float] = field(factory=lambda: deque(maxlen=_SAMPLES))
    _logged_s: float = 0.0

    @property
    def least_s(self) -> float | None:
        """It is None before the first sample."""
        return min(self._samples_s, default=None)

    def add(self, sample_s: float) -> float | None:
        """Note a round trip. Return the distance if it has changed enough for a line in the log."""
        self._samples_s.append(sample_s)
        least_s = min(self._samples_s)
        low_s, high_s = sorted((least_s, self._logged_s))
        # The first answer on a link often waits for a process that starts.
        if len(self._samples_s) < 2 or high_s < max(low_s + FAR_S, 1.25 * low_s):
            return None
        self._logged_s = least_s
        return least_s


def to_quorum_s(member: int, measured: RoundTrips, configuration: Configuration) -> float:
    """Return the round trip of `member` to its nearest quorum, or infinity if it has links to none.

    Each pair counts with the shorter of its two measurements. A ping of the leader may wait behind its entries.
    """
    own = measured.get(member, {})
    seconds = {other: min(own[other], measured.get(other, {}).get(member, inf)) for other in own} | {member: 0.0}
    nearest = complete_quorum(configuration, {member}, sorted(seconds, key=seconds.__getitem__))
    return max(seconds[one] for one in nearest) if configuration.has_quorum(nearest) else inf
