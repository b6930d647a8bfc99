"""Replays the committed entries through the model, which shows what every write did.

So a history can be checked without guessing about unanswered writes.
"""

from __future__ import annotations

from contextlib import suppress
from copy import deepcopy
from typing import Any

from attrs import define, field, frozen

from coord.codec import decode
from coord.errors import LogDivergence
from coord.mvcc.auth.store import SYSTEM
from coord.protocol.entries import decode_entry, read_writes
from coord.protocol.features import (
    LASTING_BYTES,
    LEASE_HOLDERS,
    QUOTAS,
    REVERTS,
    SESSION_OWNERS,
    SPARED_LEASES,
    USER_LIMITS,
    USERS,
)
from coord.protocol.ops import AUTH_CHANGES, IMPORTING, NOOP_COUNT, NOOP_VERSION, EntryKind, Op, Resolved
from coord.protocol.write_batches import writes_of
from coord.testing.checks.ledger import Ledger
from simulators.model.auth import ROOT, Users, leases_written, require
from simulators.model.imports import Imports
from simulators.model.quotas import Quotas
from simulators.model.store import Answer, Model, Refused


@frozen
class ReplayedWrite:
    """A write of the ledger, with the model's answer to it."""

    index: int
    position: int
    client: int
    number: int
    op: int
    arguments: list[Any]
    answer: Answer
    user: str

    @property
    def is_automatic(self) -> bool:
        """True for a compaction that the leader has proposed by itself."""
        return self.op == Op.COMPACT and self.user == SYSTEM.name


@frozen
class LeaseEnd:
    """The end of a lease, by an expiry entry or a revocation."""

    lease: int
    index: int
    at: float
    is_expiry: bool


class ReplayModel(Model):
    """The model, fed with entries. What the proposer resolved for a write replaces what the client sent."""

    def __init__(self) -> None:
        super().__init__()
        self.index = 0
        self.resolved: tuple[Any, ...] | None = None
        self.granted_at: dict[int, int] = {}
        """For each present lease, the index of the entry that granted it."""
        self.holders: dict[int, tuple[str, str, str]] = {}
        """For the last lease with each id, the name, user and address of the client that asked for it."""
        self.sessions: dict[int, str] = {}
        """The users of the leases that were granted as sessions."""
        self.is_numbered = False
        self.users = Users()
        self.user = ""
        """Who makes the current write."""
        self.imports = Imports()
        self.quotas = Quotas()
        self._is_import = False
        self.last_revision = 0
        """If it is above 0, nothing is written after this revision."""
        self._alarms: set[tuple[int, int]] = set()
        self._owners: dict[int, str] = {}
        """For each client that registered while authentication was enabled, its user."""

    def frame(self, client: int, low: int, writes: list[list[Any]]) -> list[Answer]:
        """The client of another user counts as not registered."""
        self.is_numbered = client > 0
        return super().frame(client if self._owners.get(client, self.user) == self.user else -1, low, writes)

    def write(self, op: int, guard: Any, arguments: list[Any]) -> Answer:
        """Check the permissions of a write, and apply it."""
        if self.resolved is not None and self.resolved[0] == Resolved.REFUSED:
            return Answer(self.revision, False, tuple(self.resolved[1][:2]))
        try:
            is_automatic = op == Op.COMPACT and self.user == SYSTEM.name
            require(is_automatic or self.users.allows(self.user, op, arguments, self.attached), "permissions")
            require(
                guard is None or self.users.allows(self.user, Op.RANGE, guard[:1]), "the permission to read the fence"
            )
            require(op != Op.REVERT or REVERTS.is_on(self.version), "a newer cluster version")
            require(op != Op.USER_LIMIT or USER_LIMITS.is_on(self.version), "a newer cluster version")
            require(op != Op.IMPORT_SPARE or SPARED_LEASES.is_on(self.version), "a newer cluster version")
            if self.users.is_enabled and not is_automatic:
                self._check_leases(op, arguments)
            if op == Op.QUOTA_SET:
                require(QUOTAS.is_on(self.version), "a newer cluster version")
                self.quotas.change(self.now, *arguments)
                return Answer(self.revision, True, None)
            if op in AUTH_CHANGES or op in IMPORTING:
                require(USERS.is_on(self.version), "a newer cluster version")
                return Answer(self.revision, True, self._change_users_or_imports(op, arguments))
        except Refused as refusal:
            return Answer(self.revision, False, refusal.args)
        if op == Op.REGISTER:
            if self.users.is_enabled:
                self._owners[self.index] = self.user
            return self.register(self.index)
        if op == Op.ALARM:
            return Answer(self.revision, True, self.alarm(*arguments))
        if op == Op.LEASE_GRANT and self.resolved is not None:
            return self._grant_resolved(guard, arguments, *self.resolved[1:3])
        return self._write_unchecked(op, guard, arguments)

    def _charge(self, *, is_worker: bool, is_fenced: bool) -> None:
        may_last = is_fenced or not LASTING_BYTES.is_on(self.version)
        self.quotas.charge(self.now, self._draft, is_worker=is_worker, is_import=self._is_import, may_last=may_last)

    def _check_leases(self, op: int, arguments: list[Any]) -> None:
        user = self.user
        for lease in leases_written(op, arguments) if ROOT not in self.users.roles_of[user] else ():
            is_guarded = lease in self.leases and not self.attached(lease)
            require(not is_guarded or self.sessions.get(lease, user) == user, "its own session")
        if op == Op.LEASE_GRANT and (limit := self.users.limits_of.get(user, [0] * 5)[2]):
            owners = [self.holders[lease][1] for lease in self.leases if lease in self.holders]
            require(owners.count(user) < limit, "fewer leases")

    def _grant_resolved(self, guard: Any, asked: list[Any], lease: int, ttl_s: int) -> Answer:
        answer = self._write_unchecked(Op.LEASE_GRANT, guard, [ttl_s, lease])
        is_session = self.is_numbered and asked[1:] == [lease] and lease >= 2**32 and SESSION_OWNERS.is_on(self.version)
        if answer.ok and is_session and lease in self.holders and self.users.is_enabled:
            self.sessions[lease] = self.user
        return answer

    def _write_unchecked(self, op: int, guard: Any, arguments: list[Any]) -> Answer:
        if self.revision == self.last_revision:
            return Answer(self.revision, False, ("Refused", "the replay has ended"))
        answer = super().write(op, guard, arguments)
        if op == Op.LEASE_GRANT and answer.ok:
            self.granted_at[arguments[1]] = self.index
            self.holders.pop(arguments[1], None)
            self.sessions.pop(arguments[1], None)
            if self.resolved is not None and self.resolved[3:] and LEASE_HOLDERS.is_on(self.version):
                name, address = self.resolved[3]
                self.holders[arguments[1]] = name, self.user if self.users.is_enabled else "", address
        if op == Op.LEASE_REVOKE and answer.ok:
            self.imports.drop(arguments[0])
        return answer

    def _change_users_or_imports(self, op: int, arguments: list[Any]) -> int | None:
        users = self.users
        if op in AUTH_CHANGES:
            users.change(op, arguments)
            return None
        require(not self.no_space, "space")
        authorized_by = self.user if users.is_enabled else "", users.is_enabled, users.changes
        if op == Op.IMPORT_SPARE:
            return self.imports.spare(authorized_by, *arguments, is_alive=arguments[0] in self.leases)
        if op == Op.IMPORT_COMMIT:
            self.quotas.check_import(self.now, self.imports.puts_with(arguments[0]) if arguments[1] else ())
            return self.imports.commit(authorized_by, *arguments)
        lease, _, puts, others = arguments
        require(lease in self.leases, "a lease")
        is_root = not users.is_enabled or ROOT in users.roles_of[self.user]
        require(is_root or not (others or any(put[2] for put in puts)), "the role root")
        require(all(users.allows(self.user, Op.PUT, put) for put in puts), "permissions")
        self.imports.add(authorized_by, *arguments)
        return None

    def import_step(self, lease: int, number: int) -> None:
        """Apply a part of an import, if it is due. A key whose lease has ended is deleted instead."""
        part = None if self._alarms else self.imports.take(lease, number)
        if part is not None:
            puts, others = part
            self._is_import = True
            for op, arguments in others:
                if op == Op.DELETE_RANGE and not any(arguments[1:2]) and self._is_contender(arguments[0]):
                    continue
                if op not in AUTH_CHANGES:
                    self._write_unchecked(op, None, arguments)
                    continue
                with suppress(Refused):
                    self.users.change(op, arguments)
            puts = self.imports.end_step(lease, puts, self.now, is_alive=lease in self.leases)
            puts = [put for put in puts if not self._is_contender(put[0])]
            writes = [[Op.PUT, put] if put[2] in (0, *self.leases) else [Op.DELETE_RANGE, put[:1]] for put in puts]
            self._write_unchecked(Op.TXN, None, [[], writes, []])
            self._is_import = False

    def _is_contender(self, key: bytes) -> bool:
        return key in self.now and self.keeps_lease(key, self.now[key][4])

    def set_version(self, version: int) -> None:
        """Change the cluster version, unless the release of that version would not know all of the state."""
        if not SPARED_LEASES.is_on(version) and any(one.spared is not None for one in self.imports.by_lease.values()):
            return
        if not USERS.is_on(version):
            if not self.users.is_empty or self.imports.by_lease:
                return
            self._owners.clear()
        if not LEASE_HOLDERS.is_on(version):
            self.holders.clear()
        if not USER_LIMITS.is_on(version):
            self.users.limits_of.clear()
        if not QUOTAS.is_on(version):
            self.quotas.by_prefix.clear()
        if not SESSION_OWNERS.is_on(version):
            self.sessions.clear()
        self.version = version

    def restore(self, jump: int, *, is_point_in_time: bool) -> None:
        """Become a restored cluster (S27): the revision jumps, all before it is compacted, and no client is known."""
        self.past[self.revision + jump] = self.now
        self.revision += jump
        self.compact_revision = self.revision
        self.last_revision = 0
        self.no_space = False
        self.clients = {}
        self.checkpoints = {}
        self._alarms = set()
        self.imports.restore(is_point_in_time=is_point_in_time)

    def alarm(self, action: int, member: int, alarm: int) -> list[list[int]]:
        """Raise or clear an alarm; return those that changed."""
        if action == 1:
            changed = {(member, alarm)} - self._alarms
            self._alarms |= changed
        else:
            changed = {one for one in self._alarms if member in (0, one[0]) and alarm in (0, one[1])}
            self._alarms -= changed
        self.no_space = any(kind == 1 for _, kind in self._alarms)
        return [list(one) for one in sorted(changed)]

    def expire_seen(self, seen_index: int, leases: list[int]) -> None:
        """Apply an expiry. A lease that was granted again above `seen_index` is a different one (S22)."""
        for lease in leases:
            if self.was_there(lease, seen_index):
                self._write_unchecked(Op.LEASE_REVOKE, None, [lease])

    def checkpoint_seen(self, seen_index: int, checkpoints: list[list[int]]) -> None:
        """Apply checkpoints, except to leases that were granted again above `seen_index` (S23)."""
        self.checkpoint([one for one in checkpoints if self.was_there(one[0], seen_index)])

    def was_there(self, lease: int, index: int) -> bool:
        """Return whether a present lease was granted at `index` or below."""
        return self.granted_at.get(lease, self.index) <= index


@define
class Replay:
    """The result of replaying a ledger."""

    model: ReplayModel = field(factory=ReplayModel)
    writes: list[ReplayedWrite] = field(factory=list)
    lease_ends: list[LeaseEnd] = field(factory=list)
    grants: dict[int, int] = field(factory=dict)
    """The TTL in seconds of every lease that was ever granted."""
    made_by: dict[int, int] = field(factory=dict)
    """The index of the entry that made each revision."""
    users: dict[int, Users] = field(factory=dict)
    """Users and roles at first, and after each entry that changed them, by its index."""
    versions: dict[int, int] = field(factory=dict)
    """The cluster version at which each entry was applied."""


def replay(ledger: Ledger, model: ReplayModel | None = None) -> Replay:
    """Replay a ledger on a new model, or on that of a restore, which it changes. Raises `LogDivergence` at a gap."""
    played = Replay(model or ReplayModel())
    played.grants.update(played.model.leases)
    users = played.users[0] = deepcopy(played.model.users)
    for index in range(ledger.first_index, ledger.first_index + len(ledger.entries)):
        if index not in ledger.entries:
            raise LogDivergence(f"nobody committed entry {index}, but later ones were")
        term, data = ledger.entries[index]
        before = dict(played.model.leases)
        played.model.index = index
        revision = played.model.revision
        played.versions[index] = played.model.version
        is_expiry = _apply(played, index, term, data)
        played.made_by.update(dict.fromkeys(range(revision + 1, played.model.revision + 1), index))
        if played.model.users != users:
            users = played.users[index] = deepcopy(played.model.users)
        after = played.model.leases
        played.grants.update((lease, ttl_s) for lease, ttl_s in after.items() if lease not in before)
        ended = [lease for lease in before if lease not in after]
        at = ledger.committed_at[index]
        played.lease_ends += [LeaseEnd(lease, index, at, is_expiry) for lease in ended]
    return played


def _apply(played: Replay, index: int, term: int, data: bytes) -> bool:
    kind, header, body = decode_entry(data)
    model = played.model
    if kind == EntryKind.EXPIRY:
        proposed_in, seen_index, leases = decode(body)
        if proposed_in == term:  # S22
            model.expire_seen(seen_index, leases)
        return True
    if kind == EntryKind.CHECKPOINT:
        proposed_in, seen_index, checkpoints = decode(body)
        if proposed_in == term:  # S23
            model.checkpoint_seen(seen_index, checkpoints)
    elif kind == EntryKind.ALARM:
        model.alarm(*decode(body))
    elif kind == EntryKind.NOOP and type(header) is list and header[0] == NOOP_VERSION:
        model.set_version(header[1])
    elif kind == EntryKind.NOOP and header == [NOOP_COUNT]:
        model.quotas.count_step(model.now)
    elif kind == EntryKind.IMPORT_STEP:
        model.import_step(*decode(body))
    elif kind == EntryKind.CLUSTER and index > 0:
        model.max_clients = decode(body)[1]
    elif kind == EntryKind.WRITES:
        _, frames = read_writes(header, body)
        for frame in frames:
            for position, write in enumerate(writes_of(frame.decoded)):
                if model.revision == model.last_revision:
                    return False
                model.resolved = frame.resolved.get(position)
                model.user = frame.principal
                (answer,) = model.frame(frame.client, frame.low, [write])
                played.writes.append(
                    ReplayedWrite(index, position, frame.client, write[0], write[1], write[3], answer, frame.principal)
                )
    return False
