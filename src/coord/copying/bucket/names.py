"""Names the backups in a bucket folder, and uses those names to find the newest backup and the ones to delete."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final

from attrs import frozen

from coord.command_base.errors import CommandError
from coord.protocol.cluster_ids import is_related, is_successor

_TIME: Final = "%Y%m%dT%H%M%SZ"
_NAME: Final = re.compile(r"coord-([0-9a-f]{16})-([^/]+-)?(\d{8}T\d{6}Z)-(\d{1,19})\.snapshot", re.ASCII)
"""Matches the file name of a backup. The optional second group is the node's name, which a node's own backups have.
Those are recognized too, because people copy them into the same folder."""
_REVISION_MAX: Final = 2**53
"""A restore never raises the revision above this, so `highest` ignores backups whose names have a revision this
high."""
_CLUSTERS_SHOWN: Final = 5
_DAILY_GAP: Final = timedelta(hours=26)
"""The longest time between two backups of the daily timer, with its random delay and a change of daylight saving."""
_SAME_ROUND: Final = timedelta(hours=1)
"""Backups whose timestamps are at most this far apart may have been saved at the same moment by hosts with skewed
clocks. S3 rejects a host whose clock is off by more than 15 minutes."""


@frozen(order=True)
class Named:
    """The parsed file name of a backup. The time comes from the name, as copying changes an object's own timestamp."""

    made_at: datetime
    revision: int
    name: str
    cluster_id: int
    is_of_node: bool

    def is_kin(self, other: Named) -> bool:
        """Return True if both backups are of the same cluster, even if a restore or a recovery has changed its id."""
        return self.cluster_id == other.cluster_id or is_related(self.cluster_id, other.cluster_id)


def name_for(cluster_id: int, revision: int, now: datetime) -> str:
    """Return the name of a backup that begins now."""
    return f"coord-{cluster_id:016x}-{now.astimezone(UTC).strftime(_TIME)}-{revision}.snapshot"


def backups_among(names: Iterable[str]) -> list[Named]:
    """Parse the names that have the format of coord's backups, and return them oldest first. Ignore other names."""
    found = []
    for match in filter(None, map(_NAME.fullmatch, names)):
        with suppress(ValueError):  # the digits are not a valid date
            made_at = datetime.strptime(match[3], _TIME).replace(tzinfo=UTC)
            found.append(Named(made_at, int(match[4]), match[0], int(match[1], 16), bool(match[2])))
    return sorted(found)


def newest(backups: Sequence[Named], folder: str) -> Named:
    """Return the newest of `backups`, which must be sorted oldest first.

    Raises `CommandError` if there are none, or if they belong to several unrelated clusters.
    """
    if not backups:
        hint = "to use a backup with another name, give the full URL of that file"
        raise CommandError(f"{folder} contains no backup with a name that coord generated", hint=hint)
    of_each: list[Named] = []
    for one in reversed(backups):
        if not any(map(one.is_kin, of_each)):
            of_each.append(one)
    if len(of_each) > 1:
        raise _ambiguous(folder, of_each, "unrelated clusters")
    return backups[-1]


def rivals(backups: Sequence[Named]) -> list[Named]:
    """Return the last backup of each other cluster that may be the real one, if the newest backup is of a practice run.

    Those are the clusters that have not missed a daily backup, and older ones that went on saving after the newest
    backup's cluster had begun to. `backups` must be sorted oldest first, and the result has the newest first.
    """
    last = backups[-1]
    first = _first_of(backups, last.cluster_id)
    others = {one.cluster_id: one for one in backups if one.cluster_id != last.cluster_id}
    return [
        one
        for one in sorted(others.values(), reverse=True)
        if last.made_at - one.made_at <= _DAILY_GAP or (one > first and is_successor(one.cluster_id, last.cluster_id))
    ]


def check_one_cluster_saves(backups: Sequence[Named], folder: str) -> None:
    """Raise `CommandError` if a rival has saved after the newest backup's cluster began to.

    Only that tells a practice restore from a real one, whose original has stopped. A rival that merely saved shortly
    before is no reason to refuse, because every real restore and recovery leaves one.
    """
    last = backups[-1]
    first = _first_of(backups, last.cluster_id)
    if beside := [one for one in rivals(backups) if one > first]:
        raise _ambiguous(folder, [last, *beside], "related clusters that ran side by side")


def _first_of(backups: Sequence[Named], cluster_id: int) -> Named:
    return next(one for one in backups if one.cluster_id == cluster_id)


def _ambiguous(folder: str, of_each: Sequence[Named], what: str) -> CommandError:
    listed = ", ".join(folder + one.name for one in of_each[:_CLUSTERS_SHOWN])
    text = f"{folder} contains backups of {len(of_each)} {what}, so give the full URL of one backup"
    return CommandError(text, hint=f"the newest backups of these clusters are {listed}")


def highest(backups: Sequence[Named], name: str) -> Named | None:
    """Return the backup with the highest revision, which a restore of the backup `name` must exceed (S55).

    Backups of unrelated clusters are ignored.
    """
    own = backups_among([name])
    kin = (one for one in backups if all(map(one.is_kin, own)) and one.revision < _REVISION_MAX)
    return max(kin, key=lambda one: (one.revision, one.made_at), default=None)


def surplus(backups: Sequence[Named], saved: str, keep: int) -> list[str]:
    """Return the names of the backups that `--keep` deletes. Other hosts may be saving and deleting at the same time.

    The newest `keep` names are kept, so all hosts spare the same backups, whichever of them each host has seen. The
    backup that was just `saved` is always kept. If this host's clock is behind, that backup does not count as one of
    the `keep`, because another host may delete it.

    Backups dated shortly after `saved` are left for the hosts that made them to delete. Otherwise, if the newest names
    all came from a clock that was far ahead, two hosts would delete each other's new backup.

    Backups from before a restore (with another cluster id) and a node's own backups are kept too. Otherwise the backup
    timer of a cluster restored for practice would delete the real cluster's backups.
    """
    (new,) = backups_among([saved])
    own = sorted({new, *(one for one in backups if one.cluster_id == new.cluster_id and not one.is_of_node)})
    return [one.name for one in own[:-keep] if one < new or one.made_at - new.made_at > _SAME_ROUND]
