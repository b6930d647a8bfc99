"""The switch: the last changes, the leases, and the proof that both sides are equal."""

from __future__ import annotations

from attrs import frozen

from coord.cli.failure import CommandError
from coord.cli.mirroring.cluster import Trouble, text
from coord.cli.mirroring.engine import Mirror
from coord.cli.mirroring.plan import MARKS, Change

_ROUNDS = 5


@frozen
class Finished:
    """What both sides have."""

    keys: int
    leases: int
    revision: int
    """The revision of the source."""


def finish(mirror: Mirror, *, with_idle_leases: bool) -> Finished:
    """Make both sides equal, with leases, and forget the mirror. Raises `CommandError` if the source is written.

    Leases without a copied key only come along `with_idle_leases`.
    """
    for _ in range(_ROUNDS):
        changes = mirror.compare()
        if not changes:
            break
    else:
        raise CommandError(
            "the source is still written: the last comparison found new changes again",
            hint="stop the programs that write there, then repeat this",
        )
    revision, keys = mirror.mark.revision, mirror.keys
    leases = _take_leases(mirror, with_idle_leases)
    mirror.forget()
    return Finished(keys, leases, revision)


def _take_leases(mirror: Mirror, with_idle_leases: bool) -> int:
    """Attach the keys to leases with the ids and TTLs of the source. Their owners can renew them in the target.

    Until now, the source alone decided when they ended.
    """
    leases: dict[int, list[Change]] = {}
    # With their values, because etcd 3.7 leaves out the leases too if only keys are asked for.
    for key, _, lease in mirror.source.pairs(mirror.route.source, mirror.mark.revision):
        if lease and not key.startswith(MARKS):
            leases.setdefault(lease, []).append(Change(mirror.route.key(key), None))
    if with_idle_leases:
        for found in mirror.source.ask("lease/leases", {}).get("leases", ()):
            leases.setdefault(int(found["ID"]), [])
    for lease, changes in leases.items():
        ttl_s = int(mirror.source.ask("lease/timetolive", {"ID": str(lease)}).get("grantedTTL", 0))
        try:
            # If it has just ended in the source, it ends here a second later.
            mirror.target.ask("lease/grant", {"ID": str(lease), "TTL": str(max(ttl_s, 1))})
        except Trouble as trouble:
            if "lease already exists" not in trouble.text:
                raise
        for group in mirror.room.fill(changes):
            puts = [{"key": text(change.key), "lease": str(lease), "ignore_value": True} for change in group]
            mirror.write([{"request_put": put} for put in puts], mirror.mark)
    return len(leases)
