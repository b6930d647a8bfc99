"""Quorum calculations, for both simple and joint configurations."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set

from coord.raft.types import Configuration


def quorum_value(configuration: Configuration, reached: Mapping[int, int]) -> int:
    """Return the highest value that a quorum has reached. `reached` maps each member to its value, such as an index.

    This decides which entries are committed (thesis §3.5). S12: joint configurations need a majority of each side
    (§4.3). S1: a blank voter, whose data directory is not yet registered in the log, counts as 0 whatever it reports.
    """
    blank = configuration.blank
    lowest = -1
    for side in configuration.sides():
        values = sorted([0 if member in blank else reached.get(member, 0) for member in side])
        if not values:
            return 0
        value = values[(len(values) - 1) // 2]
        if lowest < 0 or value < lowest:
            lowest = value
    return lowest


def complete_quorum(configuration: Configuration, having: Set[int], order: Iterable[int]) -> set[int]:
    """Return `having` plus as many members from the start of `order` as a quorum needs, or all of them if too few."""
    members = set(having)
    for member in order:
        if configuration.has_quorum(members):
            break
        members.add(member)
    return members


def majority(configuration: Configuration) -> int:
    """Return how many of the (new) voters are a quorum, for log events."""
    return len(configuration.voters) // 2 + 1
