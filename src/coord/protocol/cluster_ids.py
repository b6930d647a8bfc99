"""The ids of clusters that were restored from a backup.

A restored cluster needs a new id, so that its members and the old cluster's members refuse each other. Yet clients of
the old cluster should recognize the restored one, and continue with it. So an id has two parts: the low 32 bits are the
family, which a restore keeps, and the high bits are the generation, which a restore raises.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

_FAMILY_BITS: Final = 32
_FAMILY: Final = (1 << _FAMILY_BITS) - 1
_STEP_MAX: Final = 1 << 23
"""The most by which one restore raises the generation in a cluster id. A cluster's original id is below 2⁶³, which
leaves room for at least 256 restores."""


def restored_id(cluster_id: int, random: int, skipped: int = 0) -> int:
    """Return the id for a cluster that is restored from a backup of the cluster `cluster_id`.

    `random` is a random number, so that two restores of the same backup get different ids. The result is higher than
    any id that `skipped` successive restores could have produced.
    """
    generation = (cluster_id >> _FAMILY_BITS) + skipped * _STEP_MAX + 1 + random % _STEP_MAX
    return (generation & _FAMILY) << _FAMILY_BITS | cluster_id & _FAMILY


def is_successor(known: int, found: int) -> bool:
    """Return whether the cluster id `found` belongs to the same family as `known`, and has a higher generation.

    Cluster `found` was then restored from a backup of `known`, or of an ancestor or a descendant of `known`.
    """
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
    """Return whether a client of the cluster `known` should switch to the cluster `found` (S49).

    When two related clusters meet, a numbered choice decides which of them keeps serving. `found_choices` and
    `known_choices` map the ids of the clusters that each has won against to the number of that choice. The higher
    number wins, and being the newer cluster counts as number 1.

    Ids do not always show which cluster is newer, because a restored id is only above the id in its backup. A restore
    of Monday's backup may get a lower id than an earlier restore of Tuesday's. The clusters' first revisions are
    derived from the clock (S55), so they decide instead if both are known.
    """
    is_later = is_successor(known, found)
    if found_first and known_first:
        is_later = is_related(known, found) and (found_first, found) > (known_first, known)
    return max(found_choices.get(known, 0), is_later) > known_choices.get(found, 0)


def is_related(one: int, other: int) -> bool:
    """Return whether two different clusters descend from the same original cluster, through restores or recoveries."""
    return one & _FAMILY == other & _FAMILY and 0 not in (one, other) and one != other
