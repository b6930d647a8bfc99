"""Copies keys from a source cluster to a target cluster, and then keeps applying the source's changes."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import chain, islice
from typing import Final, NoReturn

from attrs import define, evolve, field, frozen

from coord.client.work_keys.catalog import Catalog
from coord.command_base.errors import CommandError
from coord.command_base.progress import KEYS, Phase, end_phase
from coord.copying.mirror.changes import (
    Backlog,
    Change,
    Event,
    Pair,
    Reassembler,
    RevisionChanges,
    Tally,
    TxnLimits,
    WatchMessage,
    differences,
)
from coord.copying.mirror.checkpoint import Checkpoint, Lag
from coord.copying.mirror.json_client import (
    Cluster,
    Json,
    MirrorError,
    Stream,
    WatchIdle,
    operation_of,
    unchanged_since,
    write_of,
)
from coord.copying.mirror.key_filter import KeyMapping, is_skipped
from coord.copying.mirror.leased_copies import LeasedCopies
from coord.copying.mirror.own_writes import OwnWrites
from coord.copying.mirror.retries import FAILURES_MAX, Retries
from coord.copying.mirror.target_watch import TargetWatch
from coord.copying.mirror.verification import (
    NAMED_MAX,
    TargetCompacted,
    Verification,
    damaged_copies,
    refusal,
    replace_advice,
)
from coord.errors import Compacted, ResourceExhausted
from coord.protocol.locks import is_named_after

TICK_S: Final = 1.0
"""How often the source's revision is polled, and the target is checked for other writers. If the source's watch
delivers nothing for this long, the target is taken to be up to date."""
RETRY_PAUSE_S: Final = 1.0
"""The pause before the mirror retries after a failure."""


class CheckpointConflict(Exception):
    """The checkpoint in the target was changed, by another mirror or by our own write whose response was lost."""


class _KeyConflict(Exception):
    """A key of the target has a revision that the mirror does not know as its own, so nothing was written."""


@frozen
class _Clearance:
    """What a full copy may do, according to a verification."""

    target_revision: float
    """The copy may change the keys that nobody has written in the target after this revision."""
    revision: int = 0
    """The source's revision that must be copied before the mirror can follow the watch. If this is 0, no copy is
    needed, and any revision may be copied."""
    equal: Tally | None = None
    """The keys, if the target was exactly equal to the source's revision in the checkpoint, with no lock and no
    lease. A comparison of the same two revisions would then find nothing."""


@define(eq=False)
class Mirror:
    """A running mirror.

    `on_progress` is called with "" about once a second, and with the error text after a failure.
    """

    source: Cluster
    target: Cluster
    mapping: KeyMapping
    txn_limits: TxnLimits
    resolve_batch: Callable[[int], None]
    """Given the lease of an unfinished import batch in the target, waits for that batch or cancels it. See
    `importer.batch.resolve_batch`."""
    owner: str
    on_progress: Callable[[str], None]
    is_replacing: bool = field(default=False, kw_only=True)
    """Whether the first full copy may overwrite and delete any key of the target, as with `--replace`."""
    spared: Catalog | None = field(default=None, init=False)
    """The target's own queues and jobs, whose keys an import must not change. It is None for `coord mirror`."""
    write_atomically: Callable[[Iterable[list[Change]], int], None] | None = field(default=None, init=False)
    """Writes groups of changes that are too large for one transaction all or nothing, and moves the checkpoint to the
    given revision. An import sets this. Without it, such changes are written in parts."""
    lag: Lag = field(init=False, factory=lambda: Lag(time.monotonic(), 0))
    written: int = 0
    """How many changes this process has written."""
    tally: Tally = field(init=False, factory=Tally)
    """The keys that the source had at the last full comparison of both clusters."""
    left_alone: list[bytes] = field(factory=list)
    """The lock keys that differed between source and target at the last full comparison, and were left unchanged."""
    changed: dict[int | None, bytes] = field(init=False, factory=dict)
    """Examples of the keys that the last full comparison has changed: one for each lease whose keys it has deleted (0
    if the id is not known), and under None one for all other changes."""
    checkpoint: Checkpoint = field(init=False)
    _checkpoint_revision: int = 0
    """The mod revision of the checkpoint key in the target. Each write checks that it has not changed."""
    retries: Retries = field(init=False)
    _clearance: _Clearance | None = field(init=False, default=None)
    """The result of the verification at the start. It holds only until the first attempt to copy or to follow."""
    _is_copy_due: bool = field(init=False, default=False)
    _own: OwnWrites = field(init=False, factory=OwnWrites)
    _watch: TargetWatch = field(init=False)
    _leased: LeasedCopies = field(init=False, factory=LeasedCopies)
    """It is ahead of the target after a write that has failed, until the same changes are written again."""

    def __attrs_post_init__(self) -> None:
        self.retries = Retries(self.on_progress, RETRY_PAUSE_S)
        self._watch = TargetWatch(self.target, self.mapping, self.skips)

    def begin(self, checkpoint: Checkpoint, revision: int) -> None:
        """Verify the target, and then take the checkpoint over for this process, from any earlier mirror.

        `revision` is the mod revision of the checkpoint key in the target, or 0 if there is no checkpoint yet. A
        refusal must come before the takeover. Otherwise the next start would take the changes of others for older than
        the checkpoint, and overwrite them.
        """
        self._adopt(checkpoint, revision)
        behind_s = max(time.time() - checkpoint.synced_at_s, 0) if checkpoint.synced_at_s else 0
        self.lag = Lag(time.monotonic() - behind_s, self.checkpoint.revision)
        # A new mirror has found the target empty, so it may change no key that appears there.
        is_resumed = revision and not self.is_replacing
        self._set_clearance(self._verify(self._catch_up) if is_resumed else _Clearance(0))
        knows_leases = True
        while True:
            try:
                self.write((), evolve(self.checkpoint, owner=self.owner, batch=0))
                break
            except CheckpointConflict:
                self._clearance = None
                self._own.is_complete = False  # the earlier mirror has written keys since the verification
                self._catch_up()
                if is_resumed and self.checkpoint.leased != self._leased.digest:
                    knows_leases = False
                    self._leased = LeasedCopies(self.checkpoint.leased)  # the takeover must keep that digest
        if not is_resumed:
            self._own.start_at(self._checkpoint_revision)
            self._watch.start_at(self._checkpoint_revision)
        elif not knows_leases:
            self._set_clearance(self._verify(self.resume))

    def _set_clearance(self, clearance: _Clearance) -> None:
        self._clearance = clearance
        self._is_copy_due = bool(clearance.revision)

    def _adopt(self, checkpoint: Checkpoint, revision: int) -> None:
        """Start from an earlier mirror's checkpoint, which was written at the target's `revision`."""
        if checkpoint.began_at and self.spared is not None and not self.spared.markers:
            # Earlier runs of this import skipped the keys of the target's own work queues and scheduled jobs, but this
            # run has none to protect. Reset the recorded position, because only a full comparison of both clusters will
            # find the skipped keys.
            checkpoint = evolve(checkpoint.at(0), began_at=0)
        self.checkpoint = checkpoint.at(0) if self.is_replacing else checkpoint
        self._checkpoint_revision = revision

    def _catch_up(self) -> None:
        """Read the checkpoint again before the takeover, because the earlier mirror may still be running."""
        resolved = 0
        while True:
            checkpoint, revision = self._stored_checkpoint(self.checkpoint.owner, self.owner)
            if checkpoint.batch == resolved or not checkpoint.batch:
                break
            self.resolve_batch(resolved := checkpoint.batch)
        if self.is_replacing:
            self._checkpoint_revision = revision
        elif revision != self._checkpoint_revision:
            self._adopt(checkpoint, revision)

    def skips(self, key: bytes) -> bool:
        """Return True for a key that is neither copied, nor compared or deleted in the target."""
        return is_skipped(key) or (self.spared is not None and self.spared.owner_of(key) is not None)

    def is_owners(self, pair: Pair) -> bool:
        """Return True if `pair` is a lock key from the source whose lease is already alive in the target.

        S51: the lease's owner may have switched to the target and released the lock there. Only the owner may create
        that key again.
        """
        key, _, lease = pair
        return is_named_after(key, lease) and self.target.granted_ttl_s(lease) > 0

    def run(self) -> None:
        """Mirror forever.

        Raises `CommandError` if another mirror takes over, somebody changes a copy, or a cluster refuses a request.
        """
        try:
            with closing(self._watch):
                self.persist(self._sync, math.inf)
        finally:
            self.lag.reached(0)  # the metrics are served for a moment longer

    def persist[Result](self, work: Callable[[], Result], failures_max: float = FAILURES_MAX) -> Result:
        """Call `work` and return its result. After a temporary failure, reload the target's checkpoint and retry."""
        is_checkpoint_known = True

        def attempt() -> Result:
            nonlocal is_checkpoint_known
            while True:
                if not is_checkpoint_known:
                    self.resume()
                is_checkpoint_known = False
                with suppress(CheckpointConflict):
                    return work()

        return self.retries.run(attempt, failures_max)

    def resume(self) -> None:
        """Read the checkpoint from the target. Raises `CommandError` if another mirror has taken over."""
        self._read_checkpoint()
        if self.checkpoint.batch:
            self.resolve_batch(self.checkpoint.batch)
            self._read_checkpoint()
            self.checkpoint = evolve(self.checkpoint, batch=0)

    def _read_checkpoint(self) -> None:
        self._note_written(*self._stored_checkpoint(self.owner))

    def _note_written(self, checkpoint: Checkpoint, revision: int) -> None:
        if revision > self._checkpoint_revision:
            self._own.confirm(revision)
            self._watch.note_own(revision)
        elif revision < self._checkpoint_revision:
            self._own.forget_all()  # the target was restored from a backup, and may use its revisions again
            self._watch.lose_track()
        self.checkpoint = checkpoint
        self._checkpoint_revision = revision

    def _stored_checkpoint(self, *owners: str) -> tuple[Checkpoint, int]:
        found = self.target.get(self.mapping.checkpoint_key)
        if found is None or (checkpoint := Checkpoint.from_value(found[0])).owner not in owners:
            raise CommandError(
                "another mirror has taken over these keys, or the key that records this mirror's progress was deleted "
                "from the target, so this mirror has stopped"
            )
        return checkpoint, found[1]

    def _check_checkpoint(self) -> None:
        found = self.target.get(self.mapping.checkpoint_key)
        if found is None or found[1] != self._checkpoint_revision:
            raise CheckpointConflict

    def _sync(self) -> NoReturn:
        while True:
            if self._is_copy_due or not self.checkpoint.revision:
                if self.checkpoint.revision:
                    self.on_progress("")
                self.compare()
                self.retries.served()
            end_phase()  # following the source never ends, and `on_progress` reports on that
            self._clearance = None
            self._source_revision()
            try:
                with suppress(WatchIdle), self.source.watch(self.mapping.source, self.checkpoint.since) as stream:
                    self._follow(stream)
            except Compacted:
                # The source has compacted revisions that the target lacks. Only a full comparison can find what has
                # changed in them.
                self.lag.observe(self._source_revision(), time.monotonic())
                self._is_copy_due = True
            except _KeyConflict:
                self._set_clearance(self._verify(self.resume))

    def _source_revision(self) -> int:
        """Return the source's current revision.

        Raises `CommandError` if its cluster id changed or its revision fell.
        """
        revision = self.source.revision(self.mapping.source)
        if self.source.id != self.checkpoint.cluster:
            why = f"is now a different cluster, with the id {self.source.id:x}"
        elif revision < self.checkpoint.revision:
            why = f"went back from revision {self.checkpoint.revision} to {revision}"
        else:
            return revision
        raise CommandError(f"the source {why}", hint=replace_advice(self.target, self.mapping))

    # ---- full comparison

    def _verify(self, read_checkpoint: Callable[[], None]) -> _Clearance:
        """Raise `CommandError` if a full copy could destroy data that exists only in the target."""
        while True:
            at = self.target.revision(self.mapping.checkpoint_key)
            read_checkpoint()
            # The checkpoint was read later than `at`, and may be newer. It describes the target at the later of both.
            at = max(at, self._checkpoint_revision)
            revision = self._source_revision()
            self.lag.observe(revision, time.monotonic())
            own = self._own.revision_of if self._own.is_complete else None
            verification = Verification(
                self.source, self.target, self.mapping, self.skips, self.checkpoint, self._checkpoint_revision, at, own
            )
            with suppress(Compacted, TargetCompacted):
                clearance = self._clearance_from(verification, revision)
                self._own.start_at(at)
                self._watch.start_at(at)
                self._leased = verification.tally.leased
                return clearance

    def _clearance_from(self, verification: Verification, revision: int) -> _Clearance:
        """Run a verification, when the source is at `revision`."""
        at = verification.target_revision
        if self.checkpoint.revision:
            with suppress(Compacted):
                verification.check_equal()
                if verification.has_lease_effects:
                    return _Clearance(at, revision)
                is_exact = not verification.has_locks and not self.checkpoint.part
                return _Clearance(at, equal=verification.tally if is_exact else None)
            if verification.equals_oldest(revision):
                return _Clearance(at, revision)
        verification.check_harmless(revision)
        return _Clearance(at, revision)

    def _take_clearance(self) -> _Clearance:
        # A checkpoint with a revision shows that the copy for `--replace` is complete, even if its answer was lost.
        self.is_replacing &= not self.checkpoint.revision
        clearance, self._clearance = self._clearance, None
        return _Clearance(math.inf) if self.is_replacing else clearance or self._verify(self.resume)

    def compare(self) -> int:
        """Compare all keys, and make the target equal to the source's current state. Return the number of changes.

        Raises `CommandError` instead if that could destroy data that exists only in the target.
        """
        while True:
            clearance = self._take_clearance()
            revision = clearance.revision or self._source_revision()
            if not clearance.revision:
                self.lag.observe(revision, time.monotonic())
            before = self.written
            self.left_alone.clear()
            self.changed.clear()
            try:
                self._write_all(self._differences(clearance, revision), revision)
            except Compacted, _KeyConflict:
                continue
            self._is_copy_due = False
            self.lag.reached(revision)
            return self.written - before

    def _differences(self, clearance: _Clearance, revision: int) -> Iterator[Change]:
        """Return the changes that make the target equal to the source's `revision`, and take the tally of its keys."""
        if clearance.equal and revision == self.checkpoint.revision and self._is_untouched(clearance.target_revision):
            self.tally = clearance.equal
            return
        self.tally = Tally()
        sides = self._source_pairs(revision), self._target_pairs(clearance)
        for change in differences(*sides, self.is_owners, self.left_alone):
            self.changed.setdefault(self._leased.lease_of(change.key) if change.value is None else None, change.key)
            yield change

    def _is_untouched(self, verified_at: float) -> bool:
        """Return True if the target has had no write after `verified_at`, except for the takeover of the checkpoint."""
        takeovers = self._checkpoint_revision > verified_at
        return self.target.revision(self.mapping.checkpoint_key) == verified_at + takeovers

    def _write_all(self, changes: Iterable[Change], revision: int) -> None:
        """Write the changes in as many transactions as needed. The last one moves the checkpoint to `revision`."""
        groups = self.txn_limits.fill(changes)
        if self.write_atomically is not None:
            first = list(islice(groups, 2))
            groups = chain(first, groups)
            if len(first) == 2:
                self._own.is_complete = False  # until the batch is confirmed
                # A batch takes many revisions, which cannot be told from those of other writers.
                self._watch.lose_track()
                self.write_atomically(self._with_leases_noted(groups), revision)
                self._own.start_at(self._checkpoint_revision)
                return
        last: Sequence[Change] = ()
        for group in groups:
            if last:
                self._write(last, self.checkpoint.at(0))
                self.retries.served()
                self.on_progress("")
            last = group
        self._leased = self.tally.leased  # a key can gain or lose a lease without any change to its copy
        self._write(last, self.checkpoint.at(revision))

    def _with_leases_noted(self, groups: Iterable[list[Change]]) -> Iterator[list[Change]]:
        yield from groups
        self._leased = self.tally.leased

    def _source_pairs(self, revision: int) -> Iterator[Pair]:
        phase = Phase("Comparing keys" if self.checkpoint.revision else "Copying keys", unit=KEYS).begin()
        for key, value, lease, _, _ in self.source.records(self.mapping.source, revision, phase=phase):
            if not self.skips(key):
                copy = self.mapping.target_key(key), value, lease
                self.tally.add(key, copy)
                yield copy

    def _target_pairs(self, clearance: _Clearance) -> Iterator[Pair]:
        # Read the newest keys, to notice what others have written since the verification. The copy's own writes never
        # show up here, because they are all behind the page that is being read.
        for key, value, lease, _, changed in self.target.records(self.mapping.target):
            if self.skips(key):
                continue
            if changed > clearance.target_revision and not is_named_after(key, lease):
                self._check_checkpoint()  # the writer may be a mirror that has taken over, or an earlier attempt
                raise refusal("somebody else has just written this key of the target", [key], self.target, self.mapping)
            yield key, value, lease

    # ---- following the watch

    def _follow(self, stream: Stream) -> None:
        """Apply the watch's events to the target. Return if the source client has failed over to another endpoint."""
        reassembler = Reassembler()
        backlog = Backlog(self.txn_limits)
        # After a failed check, copy first. Otherwise a target that refuses the watch would never get a change.
        polled_at_s = time.monotonic() if self._watch.has_failed else 0.0
        may_omit_deletes = self.source.may_omit_deletes()
        whole = self.checkpoint.since - 1
        while stream.endpoint == self.source.endpoint:
            message = stream.next(TICK_S)
            if may_omit_deletes and not (message is not None and message.is_created):
                # An etcd before 3.6 silently omits the deletes of a revision that it compacts before the watch delivers
                # it. Nothing was omitted as long as the last fully copied revision can still be read, so check that.
                # This raises `Compacted` otherwise.
                self.source.revision(self.mapping.source, kept=whole)
            if message is None:
                self.lag.reached(max(self.lag.newest, self.checkpoint.revision))
            else:
                self._handle_message(message, reassembler, backlog)
                self._watch.read()
            if message is None or message.events:
                self.retries.served()
            whole = max(whole, self.lag.newest if message is None else 0, self.checkpoint.since - 1)
            if (now_s := time.monotonic()) - polled_at_s >= TICK_S:
                polled_at_s = now_s
                self.lag.observe(self._source_revision(), now_s)
                self._check_checkpoint()
                self._watch.check(self._verify_keys)
                self.on_progress("")

    def _handle_message(self, message: WatchMessage, reassembler: Reassembler, backlog: Backlog) -> None:
        for step in reassembler.feed(self._changes(message.events), is_fragment=message.is_fragment):
            is_begun = step.revision == self.checkpoint.revision
            self._add((step.after(self.checkpoint.part) if is_begun else step).latest(), backlog)
        self._drain(backlog)
        if message.is_progress and message.revision > self.checkpoint.revision:
            # Advance the checkpoint on a progress notification too. Otherwise, if the mirrored keys rarely change, a
            # compaction of the source could overtake the checkpoint.
            self.write((), self.checkpoint.at(message.revision))

    def _add(self, step: RevisionChanges, backlog: Backlog) -> None:
        if self.write_atomically is None or self.txn_limits.fitting(step.changes) == len(step.changes):
            backlog.add(step)
            return
        self._drain(backlog)
        self.write_atomically(self._checked_groups(step.changes), step.revision)
        end_phase()
        self.lag.reached(step.revision)

    def _checked_groups(self, changes: Sequence[Change]) -> Iterator[list[Change]]:
        """Yield the groups of an atomic write. Such a write cannot have compares, so check each group first."""
        for group in self.txn_limits.fill(changes):
            self._guarded((), group)
            yield group
        self._own.sent = changes
        self._note_leases(changes)

    def _drain(self, backlog: Backlog) -> None:
        for batch in backlog.batches():
            self._write(batch.changes, self.checkpoint.at(batch.revision, batch.part))
            self.lag.reached(batch.revision - bool(batch.part))

    def _changes(self, events: Iterable[Event]) -> Iterator[tuple[int, Change]]:
        for revision, key, value, lease in events:
            if not self.skips(key):
                yield revision, Change(self.mapping.target_key(key), value, lease)

    # ---- other writers in the target

    def _verify_keys(self, keys: Sequence[bytes] | None) -> None:
        """Verify these keys of the target, or all. As a start does, restore the missing copies of keys with a lease."""
        reached = self.lag.revision
        for group in self.txn_limits.fill(self._lost_copies(keys)):
            self._write(group, self.checkpoint)
        self.lag.reached(reached)

    def _lost_copies(self, keys: Sequence[bytes] | None) -> Iterator[Change]:
        unequal: list[bytes] = []
        sides = self.source, self.target, self.mapping
        for wanted, stops in damaged_copies(*sides, self.skips, self.checkpoint.since, keys):
            if not stops and self.is_owners(wanted[:3]):
                self._leased.note(wanted.key, None, 0)
                continue
            self.lag.reached(0)  # the target equals no revision, and the rest of the search may take long
            if stops:
                unequal.append(wanted.key)
            elif not unequal:
                yield Change(*wanted[:3])
            if len(unequal) > NAMED_MAX:
                break
        if unequal:
            self._check_checkpoint()  # the writer may be a mirror that has taken over
            why = "somebody else has changed or deleted these keys of the target, so that they differ from the source"
            raise refusal(why, unequal, self.target, self.mapping)

    # ---- writes

    def _note_leases(self, changes: Iterable[Change]) -> None:
        for change in changes:
            self._leased.note(change.key, change.value, change.lease)

    def _write(self, changes: Sequence[Change], checkpoint: Checkpoint) -> None:
        self._note_leases(changes)
        self.write([operation_of(change) for change in changes], checkpoint, changes)
        self.written += len(changes)

    def write(self, operations: Sequence[Json], checkpoint: Checkpoint, changes: Sequence[Change] = ()) -> None:
        """Run operations and write the checkpoint in one transaction. `changes` are those that the operations copy."""
        checkpoint = self.dated(checkpoint)
        put = write_of(self.mapping.checkpoint_key, checkpoint.to_value())
        may_overwrite = self.is_replacing and not self.checkpoint.revision
        self._own.sent = changes
        self._note_written(checkpoint, self._guarded([*operations, put], () if may_overwrite else changes))

    def dated(self, checkpoint: Checkpoint) -> Checkpoint:
        """Return the checkpoint with the time at which the target was last up to date, and with the leased copies."""
        synced_at_s = int(time.time() - self.lag.seconds(time.monotonic()))
        return evolve(checkpoint, synced_at_s=synced_at_s, leased=self._leased.digest)

    def forget(self) -> None:
        """Delete the checkpoint from the target, which ends the mirror."""
        # Retry the delete directly instead of through `persist`, which rereads the checkpoint key before each retry. If
        # the delete succeeded but its response was lost, that key no longer exists.
        delete = write_of(self.mapping.checkpoint_key, None)
        try:
            self.retries.run(lambda: self._guarded([delete]))
        except CheckpointConflict:
            # If the checkpoint is gone, an earlier attempt deleted it and only the response was lost.
            if self.retries.run(lambda: self.target.get(self.mapping.checkpoint_key)) is not None:
                raise

    def _guarded(self, operations: Sequence[Json], checked: Sequence[Change] = ()) -> int:
        """Run operations on the target, and return the new revision.

        Raises `CheckpointConflict` if the checkpoint has changed since this process last read or wrote it, and
        `_KeyConflict` if a key of `checked` has.
        """
        compares = [unchanged_since(change.key, self._own.revision_of(change.key)) for change in checked]
        try:
            revision = self.target.write_if_unchanged(
                self.mapping.checkpoint_key, self._checkpoint_revision, operations, compares
            )
        except ResourceExhausted as error:
            hint = "the nodes of the target need a larger --max-request-bytes"
            raise MirrorError(f"the target cluster refused the changes: {error.text}", hint) from error
        if revision is not None:
            return revision
        self._check_checkpoint()
        raise _KeyConflict
