"""The names of the backups in a folder: how `save` makes one, which is the newest, and which may go."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final

from attrs import frozen

from coord.protocol.cluster_ids import is_related
from coord.tools.errors import CommandError

_TIME: Final = "%Y%m%dT%H%M%SZ"
_NAME: Final = re.compile(r"coord-([0-9a-f]{16})-([^/]+-)?(\d{8}T\d{6}Z)-(\d{1,19})\.snapshot", re.ASCII)
"""A node puts its own name after the cluster. People copy such files into the same folder."""
_REVISION_MAX: Final = 2**53
"""No restore leads higher."""
_CLUSTERS_SHOWN: Final = 5
_SAME_ROUND: Final = timedelta(hours=1)
"""How far apart the names of simultaneous saves can be. S3 refuses a host whose clock is off by over 15 minutes."""


@frozen(order=True)
class Named:
    """What the name of a backup says. The time is not the object's own, which a copy would change."""

    made_at: datetime
    revision: int
    name: str
    cluster_id: int
    is_of_node: bool

    def is_kin(self, other: Named) -> bool:
        """Return True for the same cluster, also before or after a restore or a recovery."""
        return self.cluster_id == other.cluster_id or is_related(self.cluster_id, other.cluster_id)


def name_for(cluster_id: int, revision: int, now: datetime) -> str:
    """Return the name of a backup that begins now."""
    return f"coord-{cluster_id:016x}-{now.astimezone(UTC).strftime(_TIME)}-{revision}.snapshot"


def backups_among(names: Iterable[str]) -> list[Named]:
    """Return the backups that `save` or a node has named, the oldest first."""
    found = []
    for match in filter(None, map(_NAME.fullmatch, names)):
        with suppress(ValueError):  # no date
            made_at = datetime.strptime(match[3], _TIME).replace(tzinfo=UTC)
            found.append(Named(made_at, int(match[4]), match[0], int(match[1], 16), bool(match[2])))
    return sorted(found)


def newest(backups: Sequence[Named], folder: str) -> Named:
    """Return the last of `backups_among`. Raises `CommandError` if there is none, or a doubt whose to take."""
    if not backups:
        raise CommandError(f"{folder} has no backup that coord has named", hint="give the whole URL of another file")
    of_each: list[Named] = []
    for one in reversed(backups):
        if not any(map(one.is_kin, of_each)):
            of_each.append(one)
    if len(of_each) > 1:
        listed = ", ".join(folder + one.name for one in of_each[:_CLUSTERS_SHOWN])
        text = f"{folder} has backups of {len(of_each)} unrelated clusters, so name one"
        raise CommandError(text, hint=f"their newest are {listed}")
    return backups[-1]


def highest(backups: Sequence[Named], name: str) -> Named | None:
    """Return the backup whose revision a restore of `name` must exceed (S55). Unrelated clusters do not count."""
    own = backups_among([name])
    kin = (one for one in backups if all(map(one.is_kin, own)) and one.revision < _REVISION_MAX)
    return max(kin, key=lambda one: (one.revision, one.made_at), default=None)


def surplus(backups: Sequence[Named], saved: str, keep: int) -> list[str]:
    """Return what `--keep` removes. Other hosts may be saving and removing at the same moment.

    The last `keep` names stay, so all hosts spare the same backups, whichever of them each has seen. `saved` stays
    too, but if its clock is behind, it takes none of those places, because another host may remove it.

    Backups from just after `saved` are left to the hosts that made them. Otherwise, if the last places are taken by
    names from a clock that was far ahead, two hosts would remove each other's new backup.

    The backups from before a restore stay too, as those of a node do. Otherwise the timer of a practice restore would
    remove those of the real cluster.
    """
    (new,) = backups_among([saved])
    own = sorted({new, *(one for one in backups if one.cluster_id == new.cluster_id and not one.is_of_node)})
    return [one.name for one in own[:-keep] if one < new or one.made_at - new.made_at > _SAME_ROUND]
