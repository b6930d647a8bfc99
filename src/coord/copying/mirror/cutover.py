"""Ends a mirror (`--finish`): copies the last changes and the leases, and checks that both clusters are equal."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from attrs import frozen

from coord.command_base.errors import CommandError
from coord.command_base.progress import KEYS, Phase
from coord.copying.mirror.changes import Change, Pair
from coord.copying.mirror.engine import Mirror
from coord.copying.mirror.json_client import Cluster, MirrorError, operation_of, text
from coord.copying.mirror.key_filter import shown
from coord.errors import Kind
from coord.protocol.locks import is_named_after
from coord.text.quoting import quote

_NAMED_MAX = 10
_ROUNDS = 5


@frozen
class Finished:
    """The result of a cutover: the numbers of keys and leases that were mirrored."""

    keys: int
    leases: int
    revision: int
    """The source's revision at which both clusters were equal."""


def finish(mirror: Mirror, end: Callable[[], int]) -> Finished:
    """Make the target equal to the source, and then call `end`.

    `end` must copy the leases, delete the checkpoint, and return the number of leases. Raises `CommandError` if clients
    are still writing to the source.
    """

    def attempt() -> Finished:
        _make_equal(mirror)
        revision = mirror.checkpoint.revision
        return Finished(mirror.tally.keys, end(), revision)

    return mirror.persist(attempt)


def locks_left_alone(mirror: Mirror) -> list[str]:
    """Return a warning about the lock keys that the mirror left different in source and target, if there are any."""
    if not (keys := mirror.left_alone):
        return []
    named = ", ".join(map(quote, keys[:_NAMED_MAX])) + (", …" if len(keys) > _NAMED_MAX else "")
    return [
        f"Warning: {len(keys)} lock keys differ between source and target. They were left unchanged because their "
        f"leases are alive in the target: {named}. A lock that is held in the source may be free in the target, and a "
        "lock that was released in the source may be held in the target. Restart the programs that own these locks."
    ]


def _make_equal(mirror: Mirror) -> None:
    for _ in range(_ROUNDS):
        mirror.compare()
        if not (key := _written_key(mirror)):
            return
    raise CommandError(
        "the source is still being written to: the last comparison found new changes again, such as of the key "
        + shown(mirror.mapping.source_key(key)),
        hint="stop the programs that write to the source, then run this command again",
    )


def _written_key(mirror: Mirror) -> bytes:
    """Return a key that the last comparison has changed, or b"" if all of them have ended with their leases.

    Leases go on expiring after all writers have stopped. But a key that is gone while its lease lives was deleted by a
    client.
    """
    if None in mirror.changed:
        return mirror.changed[None]
    return next((key for lease, key in mirror.changed.items() if lease and mirror.source.granted_ttl_s(lease)), b"")


def leased(mirror: Mirror) -> Iterator[Pair]:
    """Yield the mirrored keys that have a lease in the source, under their names in the target.

    Until the cutover, these keys have no lease in the target, so that only the source decides when they are deleted.
    S56: a lock's key takes its place in the target's queue when its lease is attached. So lock keys are yielded last,
    oldest first.
    """
    if (prefix := mirror.tally.leased_prefix) is None:
        return
    contenders: list[tuple[int, Pair]] = []
    # Fetch the values too, because etcd 3.7 omits the leases from a keys-only response.
    phase = Phase("Looking for leases", unit=KEYS).begin()
    for key, value, lease, created, _ in mirror.source.records(prefix, mirror.checkpoint.revision, phase=phase):
        if not lease or mirror.skips(key):
            continue
        pair = mirror.mapping.target_key(key), value, lease
        if not is_named_after(pair[0], lease):
            yield pair
        elif not mirror.is_owners(pair) or _has_copy(mirror.target, pair[0]):
            contenders.append((created, pair))
    yield from (pair for _, pair in sorted(contenders))


def _has_copy(target: Cluster, key: bytes) -> bool:
    """Return whether `key` exists in the target without a lease, as it may after an interrupted cutover."""
    return any(not int(one.get("lease", 0)) for one in target.call("kv/range", {"key": text(key)}).get("kvs", ()))


def ttl_s_of(source: Cluster, lease: int) -> int:
    """Return the TTL with which to recreate a source lease in the target. A lease that has just ended gets 1 second."""
    return max(source.granted_ttl_s(lease), 1)


def end_mirror(mirror: Mirror) -> int:
    """Recreate the source's leases in the target, attach their keys, and delete the checkpoint.

    The leases keep their ids and TTLs, so their owners can renew them in the target. Returns the number of leases.
    """
    leases: dict[int, list[Change]] = {}
    contenders: list[tuple[int, list[Change]]] = []
    for key, _, lease in leased(mirror):
        if is_named_after(key, lease):
            contenders.append((lease, [Change(key, None)]))
        else:
            leases.setdefault(lease, []).append(Change(key, None))
    grants = (*leases.items(), *contenders)
    for lease, changes in Phase("Copying leases", len(grants), "leases").begin().counted(grants):
        try:
            mirror.target.call("lease/grant", {"ID": str(lease), "TTL": str(ttl_s_of(mirror.source, lease))})
        except MirrorError as error:
            if error.kind is Kind.BAD_LEASE_ID:
                hint = f"stop the owner of the lease {lease:x}, then revoke it in the source, which deletes its keys"
                raise CommandError(error.text, hint=hint) from error
            if error.kind is not Kind.LEASE_EXISTS:
                raise
        for group in mirror.txn_limits.fill(changes):
            _attach(mirror, lease, group)
    mirror.forget()
    return len(leases | dict(contenders))


def _attach(mirror: Mirror, lease: int, deletes: Sequence[Change]) -> None:
    """Attach the keys of `deletes` to a lease of the target. Delete them if it has expired since it was granted."""
    puts = [{"key": text(change.key), "lease": str(lease), "ignore_value": True} for change in deletes]
    try:
        mirror.write([{"request_put": put} for put in puts], mirror.checkpoint)
    except MirrorError as error:
        if error.kind is not Kind.LEASE_NOT_FOUND:
            raise
        mirror.write([operation_of(change) for change in deletes], mirror.checkpoint)
