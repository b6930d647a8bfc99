"""Checks before a mirror starts: its checkpoint, keys of other writers in the target, authentication, and loops."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from coord.command_base.errors import CommandError, unprotected_copy
from coord.copying.mirror.checkpoint import CHECKPOINTS, Checkpoint
from coord.copying.mirror.json_client import Cluster, MirrorError, text
from coord.copying.mirror.key_filter import KeyMapping, is_skipped, overlap, shown
from coord.copying.mirror.verification import replace_advice
from coord.text.shell import for_shell

_PROBES = CHECKPOINTS + b"\0"
_PROBE_TTL_S = 60
"""The TTL of the probe key that tests whether source and target are the same cluster. It is far longer than the test
takes, and only matters if the command is killed."""


def starting_checkpoint(
    source: Cluster, target: Cluster, mapping: KeyMapping, owner: str, *, is_replacing: bool, is_insecure: bool = False
) -> tuple[Checkpoint, int]:
    """Return the checkpoint to start from, and the mod revision of its key in the target (0 for a new mirror).

    Raises `CommandError` if the target's keys were written by somebody else, if mirrors would form a loop, or if a
    new mirror would copy protected keys into an open cluster, unless it `is_insecure`.
    """
    revision = source.revision(mapping.source)
    found = target.get(mapping.checkpoint_key)
    new = Checkpoint(source.id, mapping.source, owner)
    checkpoint = new if found is None else Checkpoint.from_value(found[0])
    is_known = found is not None and (checkpoint.cluster, checkpoint.prefix) == (new.cluster, new.prefix)
    # This comes first, because the check for loops may write to the target.
    if not is_known and not is_insecure and source.has_auth() and not target.has_auth():
        raise unprotected_copy()
    _check_loops(source, target, mapping, owner)
    _check_others(target, mapping)
    if found is None:
        if not is_replacing:
            _check_empty(target, mapping)
        return new, 0
    if is_known and checkpoint.revision <= revision:
        return checkpoint, found[1]
    if is_replacing:
        return evolve(new, owner=checkpoint.owner, began_at=checkpoint.began_at), found[1]
    if checkpoint.cluster != new.cluster:
        why = f"were mirrored from another cluster, with the id {checkpoint.cluster:x}"
    elif checkpoint.prefix != new.prefix:
        why = f"were mirrored from another prefix, {shown(checkpoint.prefix)}"
    else:
        why = f"are newer than the source, which went back from revision {checkpoint.revision} to {revision}"
    raise _foreign(target, mapping, why)


def _foreign(target: Cluster, mapping: KeyMapping, why: str) -> CommandError:
    return CommandError(
        f"the target's keys with the prefix {shown(mapping.target)} {why}",
        hint=f"{replace_advice(target, mapping)}. To keep them, use 'coord mirror' with --prefix or --dest-prefix",
    )


def _check_empty(target: Cluster, mapping: KeyMapping) -> None:
    if any(not is_skipped(key) for key, _, _ in target.pairs(mapping.target, keys_only=True)):
        raise _foreign(target, mapping, "already exist: no mirror wrote them, or the mirror was ended with --finish")


def _check_others(target: Cluster, mapping: KeyMapping) -> None:
    for place, _ in _checkpoints(target):
        if place != mapping.target and overlap(place, mapping.target):
            raise CommandError(
                f"another mirror already writes the target's keys with the prefix {shown(place)}",
                hint="if that mirror has stopped for good, run on the target: "
                f"coord del {for_shell(CHECKPOINTS + place)}",
            )


def _check_loops(source: Cluster, target: Cluster, mapping: KeyMapping, owner: str) -> None:
    if source.id == target.id and overlap(mapping.source, mapping.target) and _is_same(source, target, owner):
        raise CommandError(
            "source and target are the same cluster, and each change would be copied again and again",
            hint="choose a --dest-prefix that does not overlap with --prefix",
        )
    for place, checkpoint in _checkpoints(source):
        if (
            checkpoint.cluster == target.id
            and overlap(place, mapping.source)
            and overlap(checkpoint.prefix, mapping.target)
        ):
            raise CommandError(
                f"the source's keys with the prefix {shown(place)} are themselves a mirror of the target",
                hint="end that mirror with --finish. "
                f"If it has stopped for good, run on the source: coord del {for_shell(CHECKPOINTS + place)}",
            )


def _is_same(source: Cluster, target: Cluster, owner: str) -> bool:
    """Return True if source and target are the same cluster, by writing a probe key to one and reading the other.

    Comparing cluster ids is not enough, because all single-node etcd clusters with default settings have the same id.
    """
    probe = _PROBES + owner.encode()
    lease = target.call("lease/grant", {"TTL": str(_PROBE_TTL_S)})["ID"]
    try:
        target.call("kv/put", {"key": text(probe), "lease": lease})
        return source.get(probe) is not None
    finally:
        target.call("lease/revoke", {"ID": lease})


def _checkpoints(cluster: Cluster) -> Iterator[tuple[bytes, Checkpoint]]:
    """Yield the checkpoints of all mirrors to a cluster, each with the prefix of the keys that it writes."""
    try:
        for key, value, _ in cluster.pairs(CHECKPOINTS):
            if not key.startswith(_PROBES):
                yield key.removeprefix(CHECKPOINTS), Checkpoint.from_value(value)
    except MirrorError as error:
        # Ignore a permanent error, such as a denied permission. The user may be allowed to read the mirrored keys, but
        # not the keys in which mirrors record their progress.
        if error.is_transient:
            raise
