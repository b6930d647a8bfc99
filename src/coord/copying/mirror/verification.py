"""Decides, before a mirror writes, whether it could destroy data that exists only in the target. Only reads."""

from __future__ import annotations

import os
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache
from itertools import compress, islice
from typing import Final

from attrs import define, field

from coord.command_base.errors import CommandError
from coord.command_base.progress import KEYS, Phase
from coord.copying.mirror.changes import Event, Record, Tally, by_key, common_prefix
from coord.copying.mirror.checkpoint import Checkpoint
from coord.copying.mirror.json_client import Cluster
from coord.copying.mirror.key_filter import KeyMapping, shown
from coord.copying.mirror.leased_copies import DOUBTS_MAX, LeasedCopies, explain, fingerprint
from coord.errors import Compacted
from coord.protocol.locks import is_named_after
from coord.text.shell import for_shell

NAMED_MAX: Final = 20

type _Difference = tuple[bytes, Record | None, Record | None]
"""A key, with what the source has and what the target has."""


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
    """The source's keys at the revision that the target equals. After `check_harmless`, only `leased` is filled in."""

    def check_equal(self) -> None:
        """Check that the target has what the source had at the checkpoint."""
        unequal = self._unequal(self.checkpoint.revision, self.tally)
        if self.checkpoint.part:
            unequal = self._unless_unwritten(unequal)
        self._refuse(
            (key for key, _, _ in unequal),
            "somebody else has written to the target, or the source was set up anew: these keys of the target differ "
            f"from the source's revision {self.checkpoint.revision}, where the mirror left off",
        )

    def _unless_unwritten(self, unequal: Iterable[_Difference]) -> Iterator[_Difference]:
        """Leave out the keys that differ because only a part of the checkpoint's revision was written.

        Such a key is as it was in the revision before. If the revision changes it twice, release 2.0 may also have
        written only the first change.
        """
        written = cache(self._written_part)
        before = Tally()
        for now, old in by_key(unequal, self._unequal(self.checkpoint.revision - 1, before)):
            if now is None:
                continue
            key, _, found = now
            value = None if found is None else found.value
            if old and (key not in written() or written()[key] != value):
                yield now
            self.tally.leased.note(key, value, before.leased.lease_of(key) or 0)

    def _written_part(self) -> dict[bytes, bytes | None]:
        """Return the values that the events in the checkpoint's `part` give to their keys."""
        events: list[Event] = []
        with self.source.watch(self.mapping.source, self.checkpoint.revision) as stream:
            while len(events) < self.checkpoint.part and (message := stream.next(self.source.timeout_s)) is not None:
                events += (one for one in message.events if not self.skips(one.key))
        return {self.mapping.target_key(one.key): one.value for one in events[: self.checkpoint.part]}

    def equals_oldest(self, revision: int) -> bool:
        """Return True if the target equals the oldest revision that the source still has, up to `revision`.

        The compaction has then taken no change that the target lacks. That is usual if only other keys have changed.
        """
        oldest = bisect_left(range(revision), True, lo=self.checkpoint.revision, key=self._is_kept)
        self.tally = Tally()
        return next(self._unequal(oldest, self.tally), None) is None

    def _is_kept(self, revision: int) -> bool:
        try:
            self.source.revision(self.mapping.source, kept=revision)
        except Compacted:
            return False
        return True

    def check_harmless(self, revision: int) -> None:
        """Check that copying the source's `revision` would neither delete a key, nor undo a change in the target.

        This is all that can be checked after a compaction, or if a copy was interrupted between two revisions. It may
        delete the mirror's own copy of a key that had a lease, because such a key was never meant to last.
        """
        why = "the source has compacted the changes since the mirror's checkpoint"
        self._refuse(
            self._endangered(revision),
            f"{why if self.checkpoint.revision else 'an earlier copy was interrupted'}, and the mirror would have to "
            "delete these keys of the target, or undo what somebody else has done to them",
        )

    def _endangered(self, revision: int) -> Iterator[bytes]:
        guess = _LeaseGuess(self.checkpoint.since)
        self.tally = Tally(leased=guess.leased)
        for wanted, found in by_key(self._source_records(revision, Tally()), self._target_records()):
            guess.add(wanted, found)
            if not self._differs(wanted, found):
                continue
            if found is None:
                if wanted is not None and wanted.created < self.checkpoint.since and self._had(wanted.key):
                    yield wanted.key
            elif self._is_foreign(found):
                yield found.key
            elif wanted is not None:
                if wanted.changed < self.checkpoint.since:
                    yield found.key  # the mirror has copied this value, so it cannot have written the target's
            elif self.checkpoint.revision and not self.checkpoint.leased:
                yield found.key  # at once, which spares reading all that a wiped source lacks
            else:
                guess.add_surplus(found)
        surplus = guess.without_lease(self.checkpoint.leased)
        if not self.checkpoint.revision:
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

    def _unequal(self, revision: int, tally: Tally) -> Iterator[_Difference]:
        """Yield each key that differs, with what the source had at `revision` and what the target has."""
        for wanted, found in by_key(self._source_records(revision, tally), self._target_records()):
            one = wanted or found
            assert one is not None
            if found is None:
                tally.leased.note(one.key, None, 0)  # the digest is of the copies that exist
            if self._differs(wanted, found):
                yield one.key, wanted, found

    def _differs(self, wanted: Record | None, found: Record | None) -> bool:
        if _is_difference(wanted, found):
            return True
        if found is not None and is_named_after(found.key, found.lease):
            self.has_locks = True
        elif found is None or found.lease:
            self.has_lease_effects = True
        return False

    def _source_records(self, revision: int, tally: Tally) -> Iterator[Record]:
        phase = Phase("Verifying keys", unit=KEYS).begin()
        for key, value, lease, created, changed in self.source.records(self.mapping.source, revision, phase=phase):
            if not self.skips(key):
                copy = self.mapping.target_key(key), value, lease
                tally.add(key, copy)
                yield Record(*copy, created, changed)

    def _target_records(self) -> Iterator[Record]:
        try:
            records = self.target.records(self.mapping.target, self.target_revision)
            yield from (one for one in records if not self.skips(one.key))
        except Compacted:
            raise TargetCompacted from None

    def _refuse(self, keys: Iterable[bytes], why: str) -> None:
        found: list[bytes] = []
        try:
            for key in islice(keys, NAMED_MAX + 1):
                found.append(key)  # one by one, because the keys before a compaction count too
        except Compacted:
            if not found:
                raise
        if found:
            raise refusal(why, found, self.target, self.mapping)


@define
class _LeaseGuess:
    """Finds out whether the keys that only the target has are copies of keys that had a lease.

    It guesses that they all are, and that each other key had a lease if it has one now. The checkpoint's digest then
    confirms that, or shows where the guess was wrong.
    """

    since: int
    """The first revision of the source that the target may lack."""
    leased: LeasedCopies = field(factory=LeasedCopies)
    _surplus: list[bytes] = field(factory=list)
    _owned: set[bytes] = field(factory=set)
    """Those of them that have a lease in the target. A client may have moved there, and put the same value again."""
    _surplus_doubts: list[int] = field(factory=list)
    _doubts: list[int] = field(factory=list)
    """The fingerprints of the first few other copies about which the guess may be wrong."""

    def add(self, wanted: Record | None, found: Record | None) -> None:
        """Take a key, with what the source has now and what the target has."""
        if found is None:
            # Its copy may have ended with a lease that an interrupted `--finish` had attached.
            doubtful = wanted if wanted is not None and wanted.lease and wanted.created < self.since else None
        elif wanted is None:
            doubtful = found if is_named_after(found.key, found.lease) else None
        else:
            if wanted.lease:
                self.leased.add(found.key, found.value, wanted.lease)
            doubtful = found if wanted.changed >= self.since else None
        if doubtful is not None and len(self._doubts) < DOUBTS_MAX:
            self._doubts.append(fingerprint(doubtful.key, doubtful.value))

    def add_surplus(self, found: Record) -> None:
        """Take a key that a copy would delete."""
        self.leased.add(found.key, found.value, 0)
        self._surplus.append(found.key)
        if found.lease:
            self._owned.add(found.key)
        if len(self._surplus_doubts) < DOUBTS_MAX:
            self._surplus_doubts.append(fingerprint(found.key, found.value))

    def without_lease(self, digest: int) -> set[bytes]:
        """Return the keys that a copy would delete, except for the unowned ones that `digest` is shown to include."""
        # One key without a lease stops the mirror anyway. So these come last, and only serve to name the right ones.
        doubts = [*self._doubts, *self._surplus_doubts][:DOUBTS_MAX]
        wrong = explain(digest ^ self.leased.digest, doubts)
        keys = set(self._surplus if wrong is None else compress(self._surplus, wrong[len(self._doubts) :]))
        keys |= self._owned
        for key in keys:
            self.leased.note(key, None, 0)
        return keys


def _is_difference(wanted: Record | None, found: Record | None) -> bool:
    """Return True if the mirror cannot have left a key as `found`, if the source had it as `wanted`."""
    if found is None:
        return wanted is not None and not wanted.lease
    if is_named_after(found.key, found.lease):
        return False  # S51: a mirror never changes a key that holds or waits for a lock in the target
    return wanted is None or wanted.value != found.value or found.lease not in (0, wanted.lease)


def damaged_copies(
    source: Cluster,
    target: Cluster,
    mapping: KeyMapping,
    skips: Callable[[bytes], bool],
    since: int,
    keys: Sequence[bytes] | None,
) -> Iterator[tuple[Record, bool]]:
    """Yield the source's keys whose copies differ or are missing, each with whether that must stop the mirror.

    `keys` are sorted names in the target, or None for all. The source's history may be compacted, so this reads its
    newest keys, and judges only those that it has not changed from the revision `since` on. The mirror has yet to write
    the others, and that write is guarded. So is a later write to a key that only the target has.
    """
    if keys is None:
        originals, copies = source.records(mapping.source), target.records(mapping.target)
    else:
        originals = source.records_of([name for name in map(mapping.source_key, keys) if name])
        copies = target.records_of(keys)
    copied = (one for one in originals if one.changed < since and not skips(one.key))
    for wanted, found in by_key((one._replace(key=mapping.target_key(one.key)) for one in copied), copies):
        if wanted is not None and ((stops := _is_difference(wanted, found)) or found is None):
            yield wanted, stops


def refusal(why: str, keys: Sequence[bytes], target: Cluster, mapping: KeyMapping) -> CommandError:
    """Return the error that stops a mirror because of these keys of the target."""
    named = ", ".join(map(shown, keys[:NAMED_MAX])) + (", and more" if len(keys) > NAMED_MAX else "")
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
