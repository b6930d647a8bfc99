"""Finds the followers that answer heartbeats but take no entries, as with a hung or full disk (S43). Pure."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import define, field


@define
class StuckFollowers:
    """A follower is stuck if it lacks committed entries, and has acknowledged none for `timeout_s`."""

    timeout_s: float
    _since: dict[tuple[int, int], float] = field(factory=dict)
    """When each `(member, match)` was first seen behind."""

    def sample(self, match: Mapping[int, int], committed: int, now: float) -> None:
        """Note how far each follower is."""
        self._since = {one: self._since.get(one, now) for one in match.items() if one[1] < committed}

    def find(self, match: Mapping[int, int], now: float) -> frozenset[int]:
        """Return those that are stuck now."""
        return frozenset(one[0] for one in match.items() if now - self._since.get(one, now) >= self.timeout_s)
