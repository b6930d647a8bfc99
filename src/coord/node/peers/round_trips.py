"""Computes the network round-trip times between members, and from a member to a quorum. It does no I/O."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from math import inf
from typing import Final

from attrs import define, field

from coord.raft.quorum import complete_quorum
from coord.raft.types import Configuration

FAR_S: Final = 0.02
"""A link's round-trip time is logged again only if it has changed by at least this much."""
_SAMPLES: Final = 4

RoundTrips = Mapping[int, Mapping[int, float]]
"""The round-trip times in seconds, by the member that measured them and then by the connected member."""


@define
class Distance:
    """Estimates a link's network latency as the minimum of its last few round trips.

    The minimum is used because load and queueing can only make a round trip longer.
    """

    _samples_s: deque[float] = field(factory=lambda: deque(maxlen=_SAMPLES))
    _logged_s: float = 0.0

    @property
    def least_s(self) -> float | None:
        """The shortest of the recent round trips in seconds, or None before the first sample."""
        return min(self._samples_s, default=None)

    def add(self, sample_s: float) -> float | None:
        """Record a round trip. Return the new minimum if it has changed enough to be worth logging, or else None."""
        self._samples_s.append(sample_s)
        least_s = min(self._samples_s)
        low_s, high_s = sorted((least_s, self._logged_s))
        # Wait for a second sample, because the first answer on a link is often delayed by a process that is still
        # starting.
        if len(self._samples_s) < 2 or high_s < max(low_s + FAR_S, 1.25 * low_s):
            return None
        self._logged_s = least_s
        return least_s


def to_quorum_s(member: int, measured: RoundTrips, configuration: Configuration) -> float:
    """Return the round-trip time from `member` to its nearest quorum, or infinity if it cannot reach a quorum.

    For each pair of members, the shorter of their two measurements is used, because the leader's pings may queue behind
    the entries that it sends.
    """
    own = measured.get(member, {})
    seconds = {other: min(own[other], measured.get(other, {}).get(member, inf)) for other in own} | {member: 0.0}
    nearest = complete_quorum(configuration, {member}, sorted(seconds, key=seconds.__getitem__))
    return max(seconds[one] for one in nearest) if configuration.has_quorum(nearest) else inf
