"""Decides, before a mirror writes, whether it could destroy data that exists only in the target. Only reads."""

from __future__ import annotations

import os
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from attrs import define, field

from coord.command_base.errors import CommandError
from coord.copying.mirror.changes import Record, Tally, by_key, common_prefix
from coord.copying.mirror.checkpoint import Checkpoint
from coord.copying.mirror.json_client import Cluster
from coord.copying.mirror.key_filter import KeyMapping, shown
from coord.errors import Compacted
from coord.protocol.locks import is_named_after
from coord.text.shell import for_shell

_NAMED_MAX: Final = 20


class TargetCompacted(Exception):
    """The target has compacted the revision that was being verified."""


@define
class Verification:
    """Compares the source with the target as it was at `target_revision`.

    The revision is fixed, because the mirror that this one takes over from may still be writing. The methods raise
    `CommandError` to stop the mirror, `Compacted` if the source lacks a revision, and `TargetCompacted`.
    """

    source: Cluster
    target: Cluster
    mapping: KeyMapping
    skips: Callable[[bytes], bool]
    checkpoint: Checkpoint
    written_at: int
    """The target's revision at which the checkpoint was written."""
    target_revision: int
    own_revision_of: Callable[[bytes], int] | None = None
    """Returns the target's revision after which the mirror has not written a key. Only a running mirror knows that.
    Otherwise each change up to `written_at` must be taken for the mirror's own."""
    has_lease_effects: bool = False
    """True once a copy was found that an interrupted `--finish` may have attached to its lease. That is no reason to
    stop. But the copy vanishes with the lease, or has vanished, and the source's watch would never restore it."""
    has_locks: bool = False
    """True once a key was found that holds or waits for a lock in the target. Such a key is not compared."""
    tally: Tally = field(factory=Tally)
    """The source's keys that were read."""

    def check_equal(self) -> None:
        """Check that the target has what the source had at the checkpoint."""
        unequal = self._unequal(self.checkpoint.revision)
        if self.checkpoint.part:
            # Only a part of the revision was written, so each key may also be as it was in the revision before.
            before = self._unequal(self.checkpoint.revision - 1)
            unequal = (now for now, old in by_key(unequal, before) if now and old)
        self._refuse(
            (key for key, _, _ in unequal),
            "somebody else has written to the target, or the source was set up anew: these keys of the target differ "
            f"from the source's revision {self.checkpoint.revision}, where the mirror left off",
        )

    def equals_oldest(self, revision: int) -> bool:
        """Return True if the target equals the oldest revision that the source still has, up to `revision`.

        The compaction has then taken no change that the target lacks. That is usual if only other keys have changed.
        """
        oldest = bisect_left(range(revision), True, lo=self.checkpoint.revision, key=self._is_kept)
        return next(self._unequal(oldest), None) is None

    def _is_kept(self, revision: int) -> bool:
        try:
            self.source.revision(self.mapping.source, kept=revision)
        except Compacted:
            return False
        return True

    def check_harmless(self, revision: int) -> None:
        """Check that copying the source's `revision` would neither delete a key, nor undo a change in the target.

        This is all that can be checked after a compaction, or if a copy was interrupted between two revisions.
        """
        why = "the source has compacted the changes since the mirror's checkpoint"
        self._refuse(
            self._endangered(revision),
            f"{why if self.checkpoint.revision else 'an earlier copy was interrupted'}, and the mirror would have to "
            "delete these keys of the target, or undo what somebody else has done to them",
        )

    def _endangered(self, revision: int) -> Iterator[bytes]:
        surplus: set[bytes] = set()
        for key, wanted, found in self._unequal(revision):
            if found is None:
                if wanted is not None and wanted.created < self.checkpoint.since and self._had(key):
                    yield key
            elif self._is_foreign(found) or (wanted is None and self.checkpoint.revision):
                yield key
            elif wanted is None:
                surplus.add(key)
        # An interrupted copy may have written keys that the source has deleted since. Its history then shows that.
        self._discard_deleted(surplus, revision)
        yield from sorted(surplus)

    def _is_foreign(self, found: Record) -> bool:
        return found.changed > (self.own_revision_of(found.key) if self.own_revision_of else self.written_at)

    def _had(self, key: bytes) -> bool:
        """Return False if the target's history shows that it lacked `key` when the checkpoint was written."""
        with suppress(Compacted):
            return self.target.get(key, self.written_at) is not None
        return True

    def _discard_deleted(self, keys: set[bytes], until: int) -> None:
        """Remove those of the target's `keys` whose deletion the source still has in its history, up to `until`."""
        source, target = self.mapping.source, self.mapping.target
        since = 1
        while keys and since <= until:
            # Watch as few keys as possible, because the history can be long.
            prefix = source + common_prefix(min(keys), max(keys)).removeprefix(target)
            try:
                with self.source.watch(prefix, since) as stream:
                    # A watch does not say when it has delivered all of the history, so wait as for any other answer.
                    while keys and (message := stream.next(self.source.timeout_s)) is not None:
                        deleted = (one.key for one in message.events if one.value is None)
                        keys.difference_update(target + key.removeprefix(source) for key in deleted)
                        is_past = message.events and message.events[-1].revision >= until
                        if not message.is_fragment and (is_past or message.is_progress):
                            break
                return
            except Compacted as error:
                since = max(error.compact_revision, since + 1)

    def _unequal(self, revision: int) -> Iterator[tuple[bytes, Record | None, Record | None]]:
        """Yield each key that differs, with what the source had at `revision` and what the target has."""
        for wanted, found in by_key(self._source_records(revision), self._target_records()):
            if found is None:
                assert wanted is not None
                if wanted.lease:
                    self.has_lease_effects = True
                else:
                    yield wanted.key, wanted, None
            elif is_named_after(found.key, found.lease):
                self.has_locks = True  # S51: a mirror never changes a key that holds or waits for a lock in the target
            elif wanted is None or wanted.value != found.value or found.lease not in (0, wanted.lease):
                yield found.key, wanted, found
            elif found.lease:
                self.has_lease_effects = True

    def _source_records(self, revision: int) -> Iterator[Record]:
        for key, value, lease, created, changed in self.source.records(self.mapping.source, revision):
            if not self.skips(key):
                self.tally.add(key, lease)
                yield Record(self.mapping.target_key(key), value, lease, created, changed)

    def _target_records(self) -> Iterator[Record]:
        try:
            records = self.target.records(self.mapping.target, self.target_revision)
            yield from (one for one in records if not self.skips(one.key))
        except Compacted:
            raise TargetCompacted from None

    def _refuse(self, keys: Iterable[bytes], why: str) -> None:
        found: list[bytes] = []
        try:
            for key in islice(keys, _NAMED_MAX + 1):
                found.append(key)  # one by one, because the keys before a compaction count too
        except Compacted:
            if not found:
                raise
        if found:
            raise refusal(why, found, self.target, self.mapping)


def refusal(why: str, keys: Sequence[bytes], target: Cluster, mapping: KeyMapping) -> CommandError:
    """Return the error that stops a mirror because of these keys of the target."""
    named = ", ".join(map(shown, keys[:_NAMED_MAX])) + (", and more" if len(keys) > _NAMED_MAX else "")
    return CommandError(f"{why}: {named}", hint=replace_advice(target, mapping))


def replace_advice(target: Cluster, mapping: KeyMapping) -> str:
    """Return the advice on how to save the target's keys, and then replace them with the source's."""
    endpoints = f"--endpoints={'https://' if target.endpoint.is_tls else ''}{target.endpoint}"
    prefix = os.fsdecode(mapping.target)
    selection = ["--prefix", *(["--"] if prefix.startswith("-") else []), prefix]
    export = for_shell("coord", "export", endpoints, *(selection if prefix else ()))
    get = for_shell("etcdctl", "get", endpoints, "-w", "json", *selection)
    return (
        "the target may have the only copy of these keys, so first save a backup of the target. If the source is "
        "right, then run this command once by hand with --replace, which overwrites the target's keys under the "
        "mirrored prefix, and deletes those that the source does not have. Do not leave --replace in a service. To "
        f"save the keys, add the target's flags for TLS and login to: {export} > saved.jsonl (or, if the target is "
        f"etcd: {get} > saved.json)"
    )
