"""Where a mirror begins, and what must not be mirrored."""

from __future__ import annotations

from collections.abc import Iterator

from coord.tools.errors import CommandError
from coord.tools.mirror.checkpoint import MARKS, Mark
from coord.tools.mirror.cluster import Cluster, Trouble, text
from coord.tools.mirror.key_filter import Route, is_skipped, overlap, shown

_PROBES = MARKS + b"\0"
_PROBE_TTL_S = 60


def beginning(source: Cluster, target: Cluster, route: Route, owner: str, *, is_replacing: bool) -> tuple[Mark, int]:
    """Return the mark to go on from, and the revision of the target that has written it. That is 0 for a new mirror.

    Raises `CommandError` if the keys of the target belong to somebody else, or a change would come round again.
    """
    revision = source.revision(route.source)
    found = target.get(route.mark)
    _check_loops(source, target, route, owner)
    _check_others(target, route)
    new = Mark(source.id, route.source, owner)
    if found is None:
        if not is_replacing:
            _check_empty(target, route)
        return new, 0
    mark = Mark.from_value(found[0])
    if (mark.cluster, mark.prefix) == (new.cluster, new.prefix) and mark.revision <= revision:
        return mark, found[1]
    if is_replacing:
        return new, found[1]
    if mark.cluster != new.cluster:
        why = f"come from another cluster, {mark.cluster:x}"
    elif mark.prefix != new.prefix:
        why = f"come from {shown(mark.prefix)}"
    else:
        why = f"are newer: the source went back from revision {mark.revision} to {revision}"
    raise _foreign(route, why)


def _foreign(route: Route, why: str) -> CommandError:
    return CommandError(
        f"the target's keys with the prefix {shown(route.target)} {why}",
        hint="--replace makes them as in the source, and deletes all others. "
        "'coord mirror --dest-prefix' chooses another place",
    )


def _check_empty(target: Cluster, route: Route) -> None:
    if any(not is_skipped(key) for key, _, _ in target.pairs(route.target, keys_only=True)):
        raise _foreign(route, "are not from a mirror, or from one that --finish has ended")


def _check_others(target: Cluster, route: Route) -> None:
    for place, _ in _marks(target):
        if place != route.target and overlap(place, route.target):
            raise CommandError(
                f"another mirror writes the target's keys with the prefix {shown(place)}",
                hint=f"if it has ended for good: coord del {shown(MARKS + place)} on the target",
            )


def _check_loops(source: Cluster, target: Cluster, route: Route, owner: str) -> None:
    if source.id == target.id and overlap(route.source, route.target) and _is_same(source, target, owner):
        raise CommandError(
            "source and target are the same cluster, and each change would be copied again and again",
            hint="choose a --dest-prefix that does not begin like --prefix",
        )
    for place, mark in _marks(source):
        if mark.cluster == target.id and overlap(place, route.source) and overlap(mark.prefix, route.target):
            raise CommandError(
                f"the source's keys with the prefix {shown(place)} are themselves a mirror of the target",
                hint=f"end that mirror with --finish, or with: coord del {shown(MARKS + place)} on the source",
            )


def _is_same(source: Cluster, target: Cluster, owner: str) -> bool:
    """Tell whether the source sees what is written to the target.

    Ids are not enough: all clusters of one etcd with default settings have the same.
    """
    probe = _PROBES + owner.encode()
    lease = target.ask("lease/grant", {"TTL": str(_PROBE_TTL_S)})["ID"]
    try:
        target.ask("kv/put", {"key": text(probe), "lease": lease})
        return source.get(probe) is not None
    finally:
        target.ask("lease/revoke", {"ID": lease})


def _marks(cluster: Cluster) -> Iterator[tuple[bytes, Mark]]:
    """Yield the marks of all mirrors to a cluster, each with the prefix of the keys that it writes."""
    try:
        for key, value, _ in cluster.pairs(MARKS):
            if not key.startswith(_PROBES):
                yield key.removeprefix(MARKS), Mark.from_value(value)
    except Trouble as trouble:
        # The user may read only the keys to mirror.
        if trouble.is_passing:
            raise
