"""Ids of clusters that were restored from a backup.

A restored cluster is another one: its members and those of the old one refuse each other. But its clients belong to it
too, and should go on. So an id is a family (32 bits), which a restore keeps, and a generation above it, which rises.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

_FAMILY_BITS: Final = 32
_FAMILY: Final = (1 << _FAMILY_BITS) - 1
_STEP_MAX: Final = 1 << 23
"""The first id of a cluster is below 2⁶³. So there is room for 256 restores and more."""


def restored_id(cluster_id: int, random: int, skipped: int = 0) -> int:
    """Return the id of a cluster that is restored from a backup of `cluster_id`.

    `random` is a random number. Two restores of one backup are two clusters. The id is above those that
    `skipped` restores in a row can have got.
    """
    generation = (cluster_id >> _FAMILY_BITS) + skipped * _STEP_MAX + 1 + random % _STEP_MAX
    return (generation & _FAMILY) << _FAMILY_BITS | cluster_id & _FAMILY


def is_successor(known: int, found: int) -> bool:
    """Return whether cluster `found` was restored from a backup of `known`, or of one that came before or after it."""
    return is_related(known, found) and found > known


def replaces(
    found: int,
    found_choices: Mapping[int, int],
    known: int,
    known_choices: Mapping[int, int],
    *,
    found_first: int = 0,
    known_first: int = 0,
) -> bool:
    """Return whether a client of cluster `known` goes on with cluster `found` (S49).

    The choices of a cluster are the clusters over which it was chosen, each with the number of that choice. The highest
    holds. A successor counts as chosen once.

    An id is above only those that its backup knew of. So a restore of Monday's backup may get a lower id than the
    earlier one of Tuesday's. First revisions follow the clock (S55), so they decide if both are known.
    """
    is_later = is_successor(known, found)
    if found_first and known_first:
        is_later = is_related(known, found) and (found_first, found) > (known_first, known)
    return max(found_choices.get(known, 0), is_later) > known_choices.get(found, 0)


def is_related(one: int, other: int) -> bool:
    """Return whether two clusters go back to the same first one."""
    return one & _FAMILY == other & _FAMILY and 0 not in (one, other) and one != other
