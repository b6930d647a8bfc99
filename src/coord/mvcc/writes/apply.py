"""Applies writes one by one, each with its own revision. No write can crash a node (S15).

An entry holds frames of many clients, and most frames hold a run of plain puts. Consecutive runs are applied together,
which shares most of their cost.

S39: an entry is applied in slices (`slicing.py`), and its results share one bound on memory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from attrs import define, field

from coord import errors
from coord.codec import NULL, encode
from coord.errors import ApiError, Code, FenceLost, NodeError, QuotaExceeded
from coord.limits import (
    ALLOWANCE_WRITE_BYTES,
    ANSWER_BYTES_KEPT,
    ANSWER_BYTES_MAX,
    ENTRY_ANSWER_BYTES_MAX,
)
from coord.mvcc.apply_result import Answer, ApplyResult, Note
from coord.mvcc.auth.store import SYSTEM, AuthStore
from coord.mvcc.backend import Backend, Table
from coord.mvcc.cluster import ID_KEY, ClusterState
from coord.mvcc.index.key_index import CREATE, LEASE
from coord.mvcc.quotas import Quotas
from coord.mvcc.reads.ranges import RangeReader
from coord.mvcc.sessions.leases import LockNote
from coord.mvcc.sessions.locks import Locks
from coord.mvcc.sessions.owners import Victim
from coord.mvcc.sessions.spilled_kinds import SpilledKinds
from coord.mvcc.slicing import WRITE_WORK, Steps, run
from coord.mvcc.writes.admission import REQUIRED_FEATURE, admit
from coord.mvcc.writes.deletions import deletion_of, may_concern_others
from coord.mvcc.writes.exactly_once import (
    ClientRecord,
    ClientTable,
    answer_gone,
    client_expired,
    error_answer,
    sequence_without_client,
)
from coord.mvcc.writes.imports import Imports
from coord.mvcc.writes.notable import (
    LIMIT_REFUSED,
    access_change,
    compaction,
    quota_change,
    quota_refusal,
)
from coord.mvcc.writes.revert import revert
from coord.mvcc.writes.txn import ResultBuffer, TooLarge, Transaction, delete_one, delete_range, is_single_key, put
from coord.mvcc.writes.writer import Writer
from coord.protocol.check import check_write
from coord.protocol.entries import Frame
from coord.protocol.features import LEASE_HOLDERS, SESSION_OWNERS, SPILLED_KINDS
from coord.protocol.ops import AUTH_CHANGES, Op, Resolved
from coord.protocol.user_limits import limit_text
from coord.protocol.write_batches import check_body, is_run, writes_of
from coord.types import Holder

_PUT: Final = int(Op.PUT)
_TXN: Final = int(Op.TXN)
_ALARM: Final = int(Op.ALARM)
_REVOKE: Final = int(Op.LEASE_REVOKE)
_COMPACT: Final = int(Op.COMPACT)
_SESSION_ID_MIN: Final = 1 << 32
"""A session of any release numbers its grant, and draws an id of 63 bits. Ids that programs choose are smaller."""
_FULL_ROW_WORK: Final = 32
"""To find that the row of a lease is full, all its notes are read."""


@define
class EntryContext:
    """The entry that is being applied, what its proposer resolved for the current write, and the puts that wait."""

    applied: ApplyResult
    max_txn_ops: int = 0
    free_bytes: int = 0
    """The bytes that are left for results above `ANSWER_BYTES_KEPT`. Only the member that answers has any."""
    result_bytes_max: int = ANSWER_BYTES_KEPT
    """The size of the largest result that the next write can have."""
    position: int = 0
    """The number of answers so far."""
    resolved: tuple[Any, ...] | None = None
    is_checked: bool = False
    is_import: bool = False
    """No quota refuses a part of an import, which is all or nothing. Its commit was checked instead."""
    user: str = SYSTEM.name
    """Who makes the current write."""
    number: int = 0
    """The sequence number of the current write, or 0."""
    client: int = 0
    """The id of its client, or 0."""
    revoked: Victim | None = None
    """The lease that the current write has revoked."""
    is_large: bool = False
    """The current frame is larger than a KiB."""
    keys: list[bytes] = field(factory=list)
    values: list[bytes] = field(factory=list)
    """The puts of consecutive runs, which will be applied together."""
    runs: list[tuple[ClientRecord | None, int, int]] = field(factory=list)
    """The client's record, the first sequence number, and the count of puts, for each run."""
    clients: set[int] = field(factory=set)
    """The registered clients of these runs."""

    def add_notable(self, note: Note) -> None:
        """Note something about the current write."""
        self.applied.notable = self.applied.notable or {}
        self.applied.notable.setdefault(self.position, []).append(note)


@define
class WriteApplier:
    """Checks and applies the writes of an entry. Changes of keys go through `writer`, with one draft for each write."""

    backend: Backend
    writer: Writer
    ranges: RangeReader
    clients: ClientTable
    cluster: ClusterState
    auth: AuthStore
    imports: Imports
    locks: Locks
    quotas: Quotas
    spilled: SpilledKinds
    applied_by_op: list[int] = field(factory=lambda: [0] * (max(Op) + 1))
    """How many writes of each op were applied since the start. This is for metrics only."""
    writers: dict[str, None] = field(factory=dict)
    """See `StateMachine.writers`."""
    _handlers: dict[int, Callable[[EntryContext, Any], bytes | Steps[bytes | TooLarge]]] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._handlers = {
            int(Op.PUT): self._put,
            int(Op.DELETE_RANGE): self._delete,
            int(Op.TXN): self._txn,
            _COMPACT: self._compact,
            int(Op.LEASE_GRANT): self._grant,
            int(Op.LEASE_REVOKE): self._revoke,
            int(Op.REGISTER): self._register,
            int(Op.ALARM): self._alarm,
            int(Op.IMPORT_PART): self._import_part,
            int(Op.IMPORT_SPARE): self._import_spare,
            int(Op.IMPORT_COMMIT): self._import_commit,
            int(Op.REVERT): self._revert,
            int(Op.QUOTA_SET): self._set_quota,
            **{int(op): partial(self._change_auth, int(op)) for op in sorted(AUTH_CHANGES)},
        }

    def apply(self, applied: ApplyResult, max_txn_ops: int, frames: Iterable[Frame]) -> Steps[None]:
        """Apply the frames of an entry, and add one answer for each write.

        A run in which nothing can be refused waits, to be applied with the next runs.
        """
        context = EntryContext(applied, max_txn_ops)
        if applied.is_awaited:
            context.free_bytes = ENTRY_ANSWER_BYTES_MAX
            context.result_bytes_max = ANSWER_BYTES_MAX
        for place, frame in enumerate(frames):
            client = frame.client
            body = frame.decoded
            self.writers[frame.principal] = None
            if client in context.clients:
                # S18: the client's record must have the earlier puts before this frame closes or repeats some.
                self._apply_puts(context)
            try:
                count = check_body(body)
            except ApiError as error:
                self._apply_puts(context)
                count = len(body) if type(body) is list else 0
                applied.outcomes += [error_answer(self.writer.revision, error)] * count
                context.position += count
                continue
            record = self.clients.use(client, frame.low, (applied.index, place), frame.principal) if client else None
            if is_run(body) and self._can_batch(frame, record, count):
                context.keys += body[1::2]
                context.values += body[2::2]
                context.runs.append((record, body[0], count))
                if client:
                    context.clients.add(client)
                continue
            if context.runs:
                self._apply_puts(context)
            context.user = frame.principal
            context.client = client
            context.is_checked = frame.is_checked
            context.is_large = len(frame.body) > ANSWER_BYTES_KEPT
            for position, write in enumerate(writes_of(body)):
                context.resolved = frame.resolved.get(position)
                yield from self._apply_one(context, write, client, record)
        if context.runs:
            self._apply_puts(context)

    def _can_batch(self, frame: Frame, record: ClientRecord | None, count: int) -> bool:
        """Return True if all puts of a run are new, and no alarm, permission or quota refuses one.

        All other writes are checked one by one.
        """
        if frame.resolved or self.cluster.no_space or self.cluster.corrupt:
            return False
        if self.auth.is_enabled and not self.auth.may_put(frame.principal, frame.decoded):
            return False
        first = frame.decoded[0]
        are_new = not frame.client and not first if record is None else record.are_new(first, first + count)
        return are_new and (not self.quotas.by_prefix or self.quotas.reserve(frame.decoded))

    def _apply_puts(self, context: EntryContext) -> None:
        """Apply the waiting puts."""
        applied = context.applied
        keys = context.keys
        values = context.values
        runs = context.runs
        if not runs:
            return
        context.keys = []
        context.values = []
        context.runs = []
        context.clients.clear()
        puts = self.writer.put_each(keys, values)
        if self.quotas.by_prefix:
            self.quotas.count_run(puts)
        applied.outcomes.append(puts)
        applied.changes.append(puts)
        done = len(puts.records)
        self.applied_by_op[_PUT] += done
        context.position += done
        start = 0
        for record, number, count in runs:
            end = start + count
            if record is not None:
                record.keep_puts(number, puts, start, min(end, done))
            # There is nothing left unless a put has failed. Then each write from there on is applied by itself.
            for place in range(max(start, done), end):
                context.resolved = None
                context.user = SYSTEM.name  # its permission is checked already
                write = [number and number + place - start, _PUT, None, [keys[place], values[place]]]
                run(self._apply_one(context, write, 0, record))
            start = end

    def _apply_one(
        self, context: EntryContext, write: list[Any], client: int, record: ClientRecord | None
    ) -> Steps[None]:
        """Apply a write and add its answer. A repeated sequence number gets its recorded answer (S18)."""
        known: Answer | ApiError | None
        if record is not None:
            known = record.lookup(write)
        elif client:
            # S17: the record may have been evicted. If the write were applied, it could be applied twice.
            known = client_expired()
        else:
            known = sequence_without_client() if write[0] else None
        if known is None:
            answer = yield from self._apply_write(context, write)
            if record is not None:
                record.keep(write, answer, is_txn=write[1] == _TXN, is_large=context.is_large)
        elif isinstance(known, ApiError):
            answer = error_answer(self.writer.revision, known)
        else:
            answer = known
            if write[1] == _COMPACT and known[1] and _is_physical(write[3]):
                # The records may not be gone yet, so the repeated request waits for them too.
                context.applied.physical.append(context.position)
        context.applied.outcomes.append(answer)
        context.position += 1
        if self.writer.budget.should_yield(WRITE_WORK):
            yield

    def expire(self, applied: ApplyResult, seen_index: int, leases: list[int]) -> Steps[None]:
        """Revoke the leases of an expiry entry, each in its own revision. Leases that are gone are skipped.

        S22: the proposer saw the state at `seen_index`. If the lease was revoked and granted again since, it is a
        new lease with the same id.
        """
        context = EntryContext(applied)
        for lease in leases:
            if not self.writer.leases.existed_at(lease, seen_index):
                continue
            if self.cluster.corrupt:
                applied.leases_kept.append(lease)
            else:
                yield from self._apply_write(context, [0, _REVOKE, None, [lease]])

    def checkpoint(self, applied: ApplyResult, seen_index: int, checkpoints: list[list[int]]) -> None:
        """Save the remaining time of leases, as `[lease, remaining_ms]`.

        Leases that are gone or granted again are skipped.

        S23: no alarm prevents this. A renewal is acknowledged only after an entry has cleared the lease's checkpoint.
        """
        leases = self.writer.leases
        for lease, remaining_ms in checkpoints:
            if leases.existed_at(lease, seen_index):
                leases.checkpoint(lease, remaining_ms)
                self._put_lease(lease)
                applied.leases_checkpointed.append((lease, remaining_ms))

    def import_step(self, applied: ApplyResult, lease: int, number: int) -> Steps[None]:
        """Apply the next part of a committed import. It waits while an alarm would refuse it."""
        part = None if self.cluster.alarms else self.imports.pop_due(lease, number)
        if part is None:
            return
        found, puts, others = part
        applied.importer = found.user
        context = EntryContext(applied, is_checked=True, is_import=True)
        # S56: a contender is left alone. One refused put would take the whole part with it.
        is_contender = self.writer.is_contender
        for op, arguments in others:
            if op != Op.DELETE_RANGE or not is_single_key(arguments) or not is_contender(arguments[0]):
                yield from self._apply_write(context, [0, op, None, arguments])
            if self.writer.budget.should_yield(WRITE_WORK):
                yield
        puts = self.imports.without_spared(lease, found, puts, self.writer.index)
        puts = [one for one in puts if not is_contender(one[0])]
        # If a lease has ended since an earlier part, these keys would have ended with it.
        leases = self.writer.leases
        writes = [[_PUT, one] if not one[2] or one[2] in leases else [int(Op.DELETE_RANGE), one[:1]] for one in puts]
        yield from self._apply_write(context, [0, _TXN, None, [[], writes, []]])

    def put_leases(self, leases: Iterable[int]) -> Steps[None]:
        """Write the rows of leases again."""
        for lease in leases:
            self._put_lease(lease)
            if self.writer.budget.should_yield(1):
                yield

    def _put_lease(self, lease: int) -> None:
        row = encode(self.writer.leases.row(lease))
        self.writer.budget.work += len(row) >> 7  # a row can have a thousand notes
        self.backend.put_row(Table.LEASES, ID_KEY.pack(lease), row)

    def _apply_write(self, context: EntryContext, write: list[Any]) -> Steps[Answer]:
        """Run a write in its own draft. Either all of it is applied, or nothing."""
        writer = self.writer
        resolved = context.resolved
        try:
            _check_again(context, write)
            context.number, op, guard, arguments = write
            if self.cluster.corrupt and op != _ALARM:
                raise errors.corrupt()
            if self.auth.is_enabled:
                yield from self._check_access(context.user, op, arguments, guard)
            if guard is not None:
                self._check_guard(guard)
            if self.cluster.no_space or op in REQUIRED_FEATURE:
                admit(self.cluster, write)
            made = self._handlers[op](context, arguments)
            result = made if isinstance(made, bytes) else (yield from made)
            if self.quotas.by_prefix and writer.draft:
                yield from self.quotas.charge(writer, None if context.is_import else write, self.cluster.version)
            # Only now is the write certain, and a rollback would not undo a change of notes.
            if writer.leases.spilled:
                yield from self.spilled.drop(writer.deleted_keys())
            if resolved is not None and op == _PUT and resolved[0] == Resolved.PERMITS:
                self._note_lock(arguments[0], *resolved[1:3])
        except (NodeError, MemoryError):
            raise
        except Exception as error:
            yield from writer.rollback()
            return self._failed(context, error)
        self.applied_by_op[op] += 1
        if writer.draft:
            if op != _PUT and may_concern_others(writer, op, context.client):
                yield from self._note_deletion(context, op)
            while (changes := writer.commit()) is None:
                yield
            context.applied.changes.append(changes)
        if isinstance(result, bytes) and len(result) <= ANSWER_BYTES_KEPT:
            return writer.revision, True, result
        return _large_answer(context, writer.revision, result)

    def _note_deletion(self, context: EntryContext, op: int) -> Steps[None]:
        deletion = yield from deletion_of(self.writer, op, context.revoked if op == _REVOKE else None)
        if deletion is not None:
            context.applied.deletions.setdefault(context.position, []).append(deletion)

    def _failed(self, context: EntryContext, error: Exception) -> Answer:
        applied = context.applied
        name = type(error).__name__
        if not isinstance(error, ApiError):
            # S15: a bug raises the same error on all members, and must not crash them all.
            applied.notes.append(
                ("apply.write.raised", {"index": applied.index, "position": context.position, "error": name})
            )
            error = ApiError(f"coord: applying this write raised {name}; nothing was changed", code=Code.INTERNAL)
        elif isinstance(error, QuotaExceeded):
            self.quotas.refusals += 1
            context.add_notable(quota_refusal(error))
        applied.is_denied |= error.code is Code.PERMISSION_DENIED
        return error_answer(self.writer.revision, error)

    def _check_access(self, user: str, op: int, arguments: list[Any], guard: list[Any] | None) -> Steps[None]:
        if self.writer.leases.large or user not in self.auth.merged:
            yield from self.auth.prepare(user, op, arguments, self.writer.budget)
        self.auth.check(user, op, arguments, guard)
        self.auth.check_sessions(user, op, arguments)

    def _check_guard(self, guard: list[Any]) -> None:
        # S27: this comes before the compares, so that after a lost fence not even the failure branch runs.
        key, create = guard
        state = self.writer.index.state(key)
        if state is None or state[CREATE] != create:
            raise FenceLost(f"coord: fence lost: the key no longer has create revision {create}", key, create)

    def _put(self, context: EntryContext, arguments: list[Any]) -> bytes:
        return put(self.writer, arguments)

    def _note_lock(self, key: bytes, permits: int, is_election: bool = False) -> None:
        """Remember what kind of lock a key queues for. The key alone does not show it."""
        state = self.writer.index.state(key)
        if LEASE_HOLDERS.is_on(self.cluster.version) and state is not None and state[LEASE]:
            _, _, fence, _, lease = state
            note = LockNote(fence, permits, is_election=is_election)
            if self.writer.leases.note(lease, key, note, {}):
                self._put_lease(lease)
            elif SPILLED_KINDS.is_on(self.cluster.version) and self.writer.is_contender(key):
                # S56: only a delete ends a contender, so no other change has to drop its kind.
                self.spilled.keep(key, note)
                self.writer.budget.work += _FULL_ROW_WORK

    def _delete(self, context: EntryContext, arguments: list[Any]) -> bytes | Steps[bytes | TooLarge]:
        if is_single_key(arguments):
            return delete_one(self.writer, arguments)
        return self._delete_range(context, arguments)

    def _delete_range(self, context: EntryContext, arguments: list[Any]) -> Steps[bytes | TooLarge]:
        result = ResultBuffer(context.result_bytes_max)
        yield from delete_range(self.writer, arguments, result)
        return result.joined()

    def _txn(self, context: EntryContext, arguments: list[Any]) -> Steps[bytes | TooLarge]:
        transaction = Transaction(
            self.writer, self.ranges, self.cluster.compacted, self.writer.revision, self.applied_by_op
        )
        # S18: every member records the answer to a numbered write. etcd's clients number none.
        is_result_wanted = context.applied.is_awaited or context.number != 0
        steps = transaction.apply(arguments, context.result_bytes_max, is_result_wanted=is_result_wanted)
        return self._within_allowance(steps) if self.cluster.no_space else steps

    def _within_allowance(self, steps: Steps[bytes | TooLarge]) -> Steps[bytes | TooLarge]:
        """Run a transaction in a full store. Only afterwards is it known which branches ran, and what they replaced."""
        result = yield from steps
        if (yield from self.writer.adds_more(ALLOWANCE_WRITE_BYTES)):
            raise errors.no_space()
        return result

    def _compact(self, context: EntryContext, arguments: list[Any]) -> Steps[bytes]:
        revision = arguments[0]
        cluster = self.cluster
        if revision <= cluster.compact_revision:
            raise errors.compacted(cluster.compact_revision)
        if revision > self.writer.revision:
            raise errors.future_revision()
        yield from self.compact(context.applied, revision)
        context.add_notable(compaction(revision))
        if _is_physical(arguments):
            context.applied.physical.append(context.position)
        return NULL

    def compact(self, applied: ApplyResult, revision: int) -> Steps[None]:
        """Give up the history before a revision."""
        cluster = self.cluster
        if LEASE_HOLDERS.is_on(cluster.version):
            changed = yield from self.locks.save_times(cluster.compact_revision, revision, self.writer.budget)
            yield from self.put_leases(sorted(changed))
        cluster.compact_revision = revision
        applied.compacted = revision

    def _grant(self, context: EntryContext, arguments: list[Any]) -> bytes:
        resolved = context.resolved
        if resolved is not None and resolved[0] == Resolved.LEASE:
            lease = resolved[1]
            ttl_s = resolved[2]
        else:
            ttl_s = max(arguments[0], 1)
            lease = arguments[1] if len(arguments) > 1 else 0
        leases = self.writer.leases
        if not lease:
            raise errors.lease_not_found()
        if lease in leases:
            raise errors.lease_exists()
        user = context.user if self.auth.is_enabled else ""
        if user in self.auth.limits and 0 < (limit := self.auth.limits[user].leases) <= len(
            leases.by_user.get(user, ())
        ):
            context.add_notable((LIMIT_REFUSED, {"limit": "leases", "allowed": limit}))
            raise errors.ResourceExhausted(limit_text(user, "leases", limit))
        leases.grant(lease, ttl_s, context.applied.index)
        if context.client:
            leases.granted_to[lease] = context.client
        # The version may have been lowered since the proposer named the client.
        if resolved is not None and len(resolved) > 3 and LEASE_HOLDERS.is_on(self.cluster.version):
            name, address = resolved[3]
            is_session = context.number > 0 and arguments[1:] == [lease] and lease >= _SESSION_ID_MIN
            is_session &= SESSION_OWNERS.is_on(self.cluster.version)
            leases.set_holder(lease, Holder(name, user, address, context.applied.time_ms), is_session=is_session)
        self._put_lease(lease)
        context.applied.leases_granted.append((lease, ttl_s))
        return encode([lease, ttl_s])

    def _revoke(self, context: EntryContext, arguments: list[Any]) -> Steps[bytes]:
        lease = arguments[0]
        budget = self.writer.budget
        if lease not in self.writer.leases:
            raise errors.lease_not_found()
        context.revoked = Victim.of(self.writer.leases, lease)
        for key in (yield from self.writer.leases.keys_in_steps(lease, budget)):
            self.writer.delete(key)
            if budget.should_yield():
                yield
        self.writer.leases.revoke(lease)
        yield from self.imports.drop(lease, budget)
        self.backend.put_row(Table.LEASES, ID_KEY.pack(lease), None)
        context.applied.leases_revoked.append(lease)
        return NULL

    def _register(self, context: EntryContext, arguments: list[Any]) -> bytes:
        # S17: the index of the entry is an id that is never used again.
        client = context.applied.index
        if context.position:
            raise errors.InvalidArgument("coord: register must be alone in its entry")
        self.clients.register(client, context.user if self.auth.is_enabled else "")
        return encode(client)

    def _change_auth(self, op: int, context: EntryContext, arguments: list[Any]) -> Steps[bytes]:
        resolved = context.resolved
        note = access_change(self.auth, op, arguments)
        yield from self.auth.change(op, arguments, resolved[1] if resolved is not None else b"")
        context.applied.auth_changed = True
        context.add_notable(note)
        return NULL

    def _import_part(self, context: EntryContext, arguments: list[Any]) -> bytes:
        self.imports.add(context.user, *arguments)
        return NULL

    def _import_spare(self, context: EntryContext, arguments: list[Any]) -> bytes:
        return encode(self.imports.spare(context.user, *arguments))

    def _import_commit(self, context: EntryContext, arguments: list[Any]) -> Steps[bytes]:
        lease, count = arguments
        if count and self.quotas.by_prefix:
            yield from self.quotas.check_import(self.imports.puts_with(context.user, lease))
        return encode(self.imports.commit(context.user, lease, count))

    def _set_quota(self, context: EntryContext, arguments: list[Any]) -> bytes:
        self.quotas.change(*arguments)
        context.add_notable(quota_change(*arguments))
        return NULL

    def _revert(self, context: EntryContext, arguments: list[Any]) -> Steps[bytes]:
        return revert(self.writer, self.backend, self.cluster, arguments)

    def _alarm(self, context: EntryContext, arguments: list[Any]) -> bytes:
        changed = self.cluster.change_alarm(self.backend, *arguments)
        context.applied.alarms_changed = True
        return encode([list(alarm) for alarm in changed])


def _check_again(context: EntryContext, write: list[Any]) -> None:
    """S15: what the proposer refused stays refused. The rest gets the same check as before it was proposed."""
    if context.resolved is not None and context.resolved[0] == Resolved.REFUSED:
        raise ApiError.from_wire(context.resolved[1])
    # The proposer does not repeat the check, which gives the same result on all members.
    if not context.is_checked and (refusal := check_write(write, context.max_txn_ops)) is not None:
        raise refusal


def _large_answer(context: EntryContext, revision: int, result: bytes | TooLarge) -> Answer:
    """Return the answer for a result that a client's record would not keep, and count its size."""
    if isinstance(result, bytes) and len(result) <= context.result_bytes_max:
        context.free_bytes -= len(result)
        context.result_bytes_max = max(ANSWER_BYTES_KEPT, min(context.free_bytes, ANSWER_BYTES_MAX))
        return revision, True, result
    # S18: this is what the record keeps instead, so all members record the same, whoever answers.
    return answer_gone(revision, succeeded=isinstance(result, bytes) or result.succeeded)


def _is_physical(arguments: list[Any]) -> bool:
    """Return True if the compaction is answered only after the records are gone."""
    return len(arguments) > 1 and arguments[1] is True
