"""Decides when a lease renewal can be answered, by looking ahead at the committed entries that are not applied yet.

A large delete takes seconds to apply, and leases must be renewed meanwhile. So a renewal does not wait for entries that
cannot change its result (S22). Whether a write will succeed is not known before it is applied, so a renewal waits for
every write that might affect it.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, auto
from functools import partial
from typing import Any, Final

from attrs import define, field

from coord.codec import decode_trusted
from coord.errors import ApiError
from coord.limits import TURN_BUDGET_S
from coord.mvcc.machine import StateMachine
from coord.mvcc.slicing import SliceBudget
from coord.node.leases.lessor import Lessor
from coord.protocol.check import check_write
from coord.protocol.entries import Frame, decode_entry, read_writes
from coord.protocol.ops import NOOP_FLOOR, EntryKind, Method, Op
from coord.protocol.requests import leased
from coord.protocol.write_batches import check_body, is_run
from coord.raft.log import RaftLog


class _Effect(Enum):
    """The ways in which an unapplied entry may affect the result of a lease renewal."""

    ENDS_LEASE = auto()
    ENDS_LOCKS = auto()
    GRANTS_LEASE = auto()
    CHECKPOINTS_LEASE = auto()
    ATTACHES_KEY = auto()
    """Attaching a key matters because a user may renew a lease only if it may write all the lease's keys."""
    RESTRICTS_USER = auto()
    RESTRICTS_ROLE = auto()
    RESTRICTS_ALL = auto()
    ENABLES_AUTH = auto()


_OF_FIRST_ARGUMENT: Final[dict[int, _Effect]] = {
    Op.LEASE_REVOKE: _Effect.ENDS_LEASE,
    **dict.fromkeys((Op.USER_DELETE, Op.USER_PASSWORD, Op.USER_REVOKE, Op.USER_KEY), _Effect.RESTRICTS_USER),
    # A grant can restrict a role too, because it replaces the role's existing permission for the same keys.
    **dict.fromkeys((Op.ROLE_DELETE, Op.ROLE_GRANT, Op.ROLE_REVOKE), _Effect.RESTRICTS_ROLE),
}
_OF_ALL: Final[dict[int, _Effect]] = {Op.LEASE_GRANT: _Effect.GRANTS_LEASE, Op.AUTH_ENABLE: _Effect.ENABLES_AUTH}
_MAY_ENABLE_AUTH: Final = (_Effect.ENABLES_AUTH, _Effect.RESTRICTS_ALL)
_SEVERAL: Final = ""
_SLICES_PER_TURN: Final = 4
"""How many slices of permission checking the waiting renewals may use in one turn, in total.

Each renewal gets one slice per turn, so that a large renewal does not hold up the others."""


@define
class Lookahead:
    """Scans the leader's committed but unapplied entries for anything that affects the waiting lease renewals."""

    machine: StateMachine
    log: RaftLog
    clock: Callable[[], float]
    wake: Callable[[], None]
    lessor: Lessor
    _seen: int = 0
    _slices_left: int = _SLICES_PER_TURN
    _effects: OrderedDict[tuple[_Effect, Any], tuple[int, str]] = field(factory=OrderedDict)
    """The effects of the unapplied entries, the oldest first, keyed by the effect and its lease, user or role.

    Each value is the index of the last entry with that effect, and the user who made all such entries (`_SEVERAL` if
    there is no single one)."""

    def scan(self) -> int:
        """Scan committed entries for up to one turn's time. Return the last index that is scanned or applied."""
        applied = self.machine.applied_index
        effects = self._effects
        while effects and next(iter(effects.values()))[0] <= applied:
            effects.popitem(last=False)
        self._seen = max(self._seen, applied)
        self._slices_left = _SLICES_PER_TURN
        ends = self.clock() + TURN_BUDGET_S
        # While a snapshot is being installed, the log starts after the applied index, so there may be nothing to scan.
        while self.log.base_index <= self._seen < self.log.committed:
            self._seen += 1
            ((_, term, data),) = self.log.slice(self._seen, self._seen)
            self._read(term, data)
            if self.clock() >= ends:
                self.wake()
                break
        return self._seen

    def due_check(self, leases: Sequence[int], user: str) -> Callable[[int], bool]:
        """Return a function that says whether a renewal can be answered now. Call `scan` before it in each turn.

        The function takes the confirmed ReadIndex. It returns True only if the renewal would get the same result now as
        after applying the log up to that index.
        """
        auth = self.machine.auth
        steps = auth.prepare(user, Method.LEASE_KEEP_ALIVE, [leases], SliceBudget()) if auth.is_enabled else None
        return partial(self._can_renew, leases, user, steps)

    def _can_renew(self, leases: Sequence[int], user: str, steps: Iterator[None] | None, index: int) -> bool:
        machine = self.machine
        effects = self._effects
        if steps is not None and not machine.auth.is_prepared(user, leases) and not self._advance(steps):
            return False
        if not self.lessor.led_term:
            return machine.applied_index >= index
        if self._seen < self.log.committed or (_Effect.ENDS_LOCKS, None) in effects:
            return False
        # If committed but unapplied entries end some of the leases in this renewal request, wait until they are
        # applied. But do not wait if a large entry is being applied: then only the surviving leases are renewed, and
        # the client retries the rest.
        live = self.not_ending(leases)
        if not live or (len(live) < len(leases) and not machine.is_applying):
            return False
        if machine.applied_index < index or machine.is_applying:
            if (_Effect.GRANTS_LEASE, None) in effects and not all(map(machine.is_lease_applied, live)):
                return False
            if not self._keeps_permissions(leases, user):
                return False
        if not self.lessor.is_leading:
            self.lessor.inherit_checkpoints(filter(self._has_checkpoint, live))
        return True

    def _has_checkpoint(self, lease: int) -> bool:
        is_pending = (_Effect.CHECKPOINTS_LEASE, lease) in self._effects
        return bool(self.machine.lease_ttl(lease) if is_pending else self.machine.lease_remaining_ms(lease))

    def _advance(self, steps: Iterator[None]) -> bool:
        """Run one slice of a renewal's permission check, if this turn has one left. Return True when done (S39)."""
        if self._slices_left and next(steps, self) is self:
            return True
        self._slices_left = max(0, self._slices_left - 1)
        self.wake()
        return False

    def not_ending(self, leases: Sequence[int]) -> Sequence[int]:
        """Return the leases that have no committed revoke or expiry. S22: the others must not be renewed."""
        effects = self._effects
        return [lease for lease in leases if (_Effect.ENDS_LEASE, lease) not in effects] if effects else leases

    def _keeps_permissions(self, leases: Sequence[int], user: str) -> bool:
        """Return True if the user may renew these leases now, and also after all committed entries."""
        auth = self.machine.auth
        effects = self._effects
        if (_Effect.ENABLES_AUTH, None) in effects:
            return False
        if not auth.is_enabled:
            return True
        try:
            auth.check(user, Method.LEASE_KEEP_ALIVE, [leases])
        except ApiError:
            # The user may not renew these leases now. Delay the renewal instead of refusing it, because a committed but
            # unapplied entry may grant the missing permission.
            return False
        roles = ((_Effect.RESTRICTS_ROLE, role) for role in auth.roles_of(user))
        if any(one in effects for one in ((_Effect.RESTRICTS_ALL, None), (_Effect.RESTRICTS_USER, user), *roles)):
            return False
        # Keys that this same user attaches are harmless, because a user can only attach keys that it may write.
        return all(effects.get((_Effect.ATTACHES_KEY, lease), (0, user))[1] == user for lease in leases)

    def _read(self, term: int, data: bytes) -> None:
        kind, header, body = decode_entry(data)
        if kind == EntryKind.WRITES:
            writes, frames = read_writes(header, body)
            for frame in frames:
                self._read_frame(frame, writes.max_txn_ops)
        elif kind == EntryKind.EXPIRY:
            for lease in decode_trusted(body)[2]:
                self._note(_Effect.ENDS_LEASE, lease)
        elif kind == EntryKind.CHECKPOINT:
            proposed_in, seen_index, checkpoints = decode_trusted(body)
            if proposed_in == term:
                self.lessor.on_committed(term, seen_index, checkpoints)
                for lease, remaining_ms in checkpoints:
                    if remaining_ms:
                        self._note(_Effect.CHECKPOINTS_LEASE, lease)
        elif kind == EntryKind.IMPORT_STEP:
            self._note(_Effect.GRANTS_LEASE)
            self._note(_Effect.RESTRICTS_ALL)
        elif kind == EntryKind.NOOP and type(header) is list and header[0] == NOOP_FLOOR and header[1]:
            self._note(_Effect.ENDS_LOCKS)

    def _read_frame(self, frame: Frame, max_txn_ops: int) -> None:
        try:
            check_body(frame.decoded)
        except ApiError:
            return
        if is_run(frame.decoded):
            return
        for write in frame.decoded:
            # Skip invalid writes. Without authentication, skip transactions too: a large one is slow to validate, and
            # it can only attach keys to leases, which matters only for permissions.
            if (write[1] == Op.TXN and not self._may_have_auth()) or check_write(write, max_txn_ops) is not None:
                continue
            _, op, _, arguments = write
            if op in _OF_FIRST_ARGUMENT:
                self._note(_OF_FIRST_ARGUMENT[op], arguments[0])
            elif op in _OF_ALL:
                self._note(_OF_ALL[op])
            else:
                for _, lease in leased(op, arguments):
                    self._note(_Effect.ATTACHES_KEY, lease, frame.principal)

    def _may_have_auth(self) -> bool:
        return self.machine.auth.is_enabled or any((one, None) in self._effects for one in _MAY_ENABLE_AUTH)

    def _note(self, effect: _Effect, subject: Any = None, user: str = _SEVERAL) -> None:
        _, before = self._effects.pop((effect, subject), (0, user))
        self._effects[effect, subject] = self._seen, user if before == user else _SEVERAL
