"""The audit log: who changed what, or tried to, and who was refused. Values, passwords and tokens are left out."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from itertools import chain, islice
from typing import Any, Final

from attrs import Factory, define, field

from coord.codec import decode_trusted, encode
from coord.errors import ApiError, Code, Unavailable
from coord.mvcc.apply_result import Answer, ApplyResult, Changes, RawEvent
from coord.mvcc.auth.store import SYSTEM, Login, is_auth_error
from coord.mvcc.slicing import SliceBudget, Steps
from coord.mvcc.writes.exactly_once import GONE_TEXT
from coord.mvcc.writes.notable import LARGE_DELETE, LIMIT_REFUSED
from coord.node.core.context import Part
from coord.node.core.ports import Sink
from coord.node.core.slow_requests import client_of
from coord.node.writes.admin_audit import DONE, Orders
from coord.node.writes.waiters import Waiter
from coord.protocol.entries import Frame, decode_entry, read_writes
from coord.protocol.id_run import Ids
from coord.protocol.intervals import format_interval, interval, prefix_interval
from coord.protocol.ops import AUTH_CHANGES, AlarmAction, EntryKind, Method, OldPassword, Op
from coord.protocol.requests import SHAPES, accessed
from coord.protocol.user_limits import KEEP, Limits
from coord.protocol.write_batches import writes_of
from coord.types import AlarmType, PermissionType

_Sent = tuple[Frame, str, Sink | None]
"""A frame, the address of its client, and that client if it is still connected."""
_KEYS_SHOWN: Final = 16
_LINE_WORK: Final = 10
_LEADER_OPERATIONS: Final[dict[int, str]] = {
    EntryKind.EXPIRY: "lease_expire",
    EntryKind.NOOP: "lease_expire",
    EntryKind.IMPORT_STEP: "import",
}
"""Entries that change keys while no client asks."""
_PASSWORD_CHANGES: Final[dict[int, str]] = {
    OldPassword.ENDS: "a new password, and the old one ends",
    OldPassword.STAYS: "a new password, and the old one stays",
    OldPassword.ENDS_ALONE: "the old password ends",
}


@define(eq=False, repr=False)
class Audit(Part):
    """Logs applied entries and refused requests.

    With `is_full`, it logs each change that this member's clients have made or were refused. Otherwise it logs only
    denied permissions, broken locks, large deletes, and changes of users and roles.
    """

    is_full: bool
    replay_to: int
    """Entries up to this index were applied before the node started, and logged then."""
    is_leader: Callable[[], bool]
    is_stuck: Callable[[], bool] | None
    """Returns whether the log loses lines. With None, writes are accepted even then."""
    on_limit_refused: Callable[[str, str], None]
    """Called when apply has refused a client of this member by a limit of its user."""
    orders: Orders = field(init=False, default=Factory(lambda self: Orders(self.log, self.outbox), takes_self=True))

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.orders.forget)

    def allows_writes(self, sink: Sink, ids: Ids) -> bool:
        """Return whether writes may be made. Refuse them if a strict audit could not log them."""
        if self.is_stuck is None or not self.is_stuck():
            return True
        # This line also finds out whether the log takes lines again.
        self.log("client.write.postponed", peer=sink.login.address)
        self.outbox.refuse(sink, ids, Unavailable("coord: this node cannot write its audit log: use another node"))
        self.wake()
        return False

    def applied(self, applied: ApplyResult, data: bytes, waiters: Sequence[Waiter] | None) -> Steps[None]:
        """Log what the writes of an entry did. `waiters` are this member's clients that made it, if they are known."""
        budget = SliceBudget()
        for _ in self._lines(applied, data, waiters):
            if budget.should_yield(_LINE_WORK):
                yield

    def _lines(self, applied: ApplyResult, data: bytes, waiters: Sequence[Waiter] | None) -> Iterator[None]:
        """Yield after each line. The end of a lease has a line for every few of its keys."""
        if waiters is not None:
            made: Iterable[_Sent] = [(one.frame, one.address, one.sink) for one in waiters]
        elif applied.origin == self.member_id and applied.index > self.replay_to:
            # Nobody waits any more. But nobody escapes the audit by disconnecting.
            _, header, body = decode_entry(data)
            made = [(frame, "", None) for frame in read_writes(header, body)[1]]
        else:
            if applied.kind in _LEADER_OPERATIONS and self.is_leader():
                yield from self._log_leaders_entry(applied)
            return
        changes = {change.revision: change for change in applied.changes if isinstance(change, Changes)}
        for position, ((frame, address, sink), write, answer) in enumerate(_written(made, applied.answers)):
            if self.is_full or _is_break(write, answer):
                yield from self._log_write(changes, frame.principal, address, write, answer)
            if not answer[1] and (error := _error(answer))[0] == Code.PERMISSION_DENIED:
                code = Code.PERMISSION_DENIED.name.lower()
                self.log("client.write.denied", peer=address, user=frame.principal, code=code, reason=error[1])
                yield
            for event, fields in applied.notable.get(position, ()) if applied.notable else ():
                user = "" if frame.principal == SYSTEM.name else frame.principal
                self.log(event, client=client_of(sink)["client"], user=user, peer=address, **fields)
                if event == LIMIT_REFUSED:
                    self.on_limit_refused(user, fields["limit"])
                yield

    def _log_leaders_entry(self, applied: ApplyResult) -> Iterator[None]:
        operation = _LEADER_OPERATIONS[applied.kind]
        for revision, events in applied.events if self.is_full else ():
            yield from self._log_change(applied.importer, "", operation, _keys_of(events), revision, DONE)
        for event, fields in chain.from_iterable((applied.notable or {}).values()):
            named = fields | {"operation": operation} if event == LARGE_DELETE else fields
            self.log(event, client=None, user=applied.importer, peer=None, **named)
            yield

    def log_order(self, sink: Sink, request_id: int, method: int, arguments: Sequence[Any]) -> None:
        """Log a request to change the members, or to copy everything, and later how it has ended."""
        if self.is_full and sink.login.address:
            self.orders.given(sink, request_id, method, arguments)

    def log_denied(self, login: Login, method: int, error: ApiError) -> None:
        """Log that a request which is no write was refused, if that is because of its user."""
        # Without an address, another member has forwarded the request, and logs this itself. So do `Logins`.
        if login.address and method != Method.AUTHENTICATE and is_auth_error(error):
            shape = SHAPES.get(method)
            self.log(
                "client.read.denied",
                peer=login.address,
                user=login.name,
                operation=str(method) if shape is None else shape.name,
                code=error.code.name.lower(),
                reason=error.text,
            )

    def _log_write(
        self, changes: dict[int, Changes], user: str, address: str, write: list[Any], answer: Answer
    ) -> Iterator[None]:
        _, op, guard, arguments = write
        revision, is_done, _ = answer
        if op == Op.REGISTER:
            return
        name = SHAPES[op].name if op in SHAPES else str(op)
        # A write that changes no key has the revision of the one before it, whose changes are not its own.
        changed = changes.pop(revision, ()) if is_done or _is_gone(answer) else None
        if changed is None:
            yield from self._log_change(user, address, name, [], revision, _error(answer)[1])
        elif op == Op.TXN:
            branch, keys = _branch(arguments, answer, changed)
            yield from self._log_change(user, address, name, keys, revision, DONE, branch=branch)
        else:
            keys = _keys_of(changed) if op in (Op.LEASE_REVOKE, Op.REVERT) else _subjects(op, arguments)
            detail, lock = _detail(op, arguments, answer), None
            if op == Op.LEASE_REVOKE and guard is not None:
                lock = format_interval(*interval(guard[0], b""))
                detail = f"{detail}, to break the lock {lock} with fence {guard[1]}"
            yield from self._log_change(user, address, name, keys, revision, DONE, detail=detail, lock=lock)

    def _log_change(
        self,
        user: str,
        address: str,
        name: str,
        keys: Iterable[str],
        revision: int,
        outcome: str,
        *,
        branch: str | None = None,
        detail: str | None = None,
        lock: str | None = None,
    ) -> Iterator[None]:
        """Log a change, with more lines if it has many keys."""
        rest = iter(keys)
        shown = list(islice(rest, _KEYS_SHOWN))
        while True:
            self.log(
                "client.change.made",
                user=user,
                peer=address,
                operation=name,
                keys=shown,
                revision=revision,
                outcome=outcome,
                branch=branch,
                detail=detail,
                lock=lock,
            )
            yield
            if not (shown := list(islice(rest, _KEYS_SHOWN))):
                return


def _written(made: Iterable[_Sent], answers: Sequence[Answer]) -> Iterator[tuple[_Sent, list[Any], Answer]]:
    left = iter(answers)
    for sent in made:
        for write, answer in zip(writes_of(sent[0].decoded), left, strict=False):
            yield sent, write, answer


def _is_break(write: list[Any], answer: Answer) -> bool:
    """Return True if a write has ended a lease because of its lock. Only that revoke has a fence."""
    return answer[1] and write[1] == Op.LEASE_REVOKE and write[2] is not None


def _error(answer: Answer) -> list[Any]:
    error: list[Any] = decode_trusted(answer[2][1:])
    return error


def _is_gone(answer: Answer) -> bool:
    return bool(_error(answer)[1] == GONE_TEXT)


def _branch(arguments: list[Any], answer: Answer, changed: Iterable[RawEvent]) -> tuple[str, Iterable[str]]:
    """Return the branch of a transaction that has run, and the keys that it writes."""
    # The result can be large. It begins with the head of a list, and whether the compares held.
    has_succeeded = answer[2][1:2] == encode(True) if answer[1] else _error(answer)[2][-1]
    name, operations = ("success", arguments[1]) if has_succeeded else ("failure", arguments[2])
    if any(op == Op.TXN for op, _ in operations):
        # Which of the inner branches have run shows in what has changed.
        return name, _keys_of(changed)
    return name, dict.fromkeys(key for op, inner in operations if op != Op.RANGE for key in _subjects(op, inner))


def _detail(op: int, arguments: list[Any], answer: Answer) -> str | None:
    """Return what a write has done, where its keys do not say it."""
    if op == Op.LEASE_GRANT:
        lease, ttl_s = decode_trusted(answer[2])
        return f"lease {lease:016x} for {ttl_s} s"
    if op == Op.LEASE_REVOKE:
        return f"lease {arguments[0]:016x}"
    if op == Op.COMPACT:
        return f"up to revision {arguments[0]}"
    if op == Op.ALARM:
        return f"{_name(AlarmAction, arguments[0])} {_name(AlarmType, arguments[2])} of member {arguments[1]:x}"
    if op == Op.QUOTA_SET:
        limits = [f"{limit} {unit}" for limit, unit in zip(arguments[1:], ("bytes", "keys"), strict=True) if limit]
        return " and ".join(limits) or "removed"
    if op == Op.USER_PASSWORD:
        return _PASSWORD_CHANGES.get(arguments[2] if len(arguments) > 2 else OldPassword.ENDS)
    return None


def _name(kind: type[IntEnum], number: int) -> str:
    return next((one.name.lower() for one in kind if one == number), str(number))


def _keys_of(events: Iterable[RawEvent]) -> Iterator[str]:
    return (format_interval(key, key + b"\0") for key, *_ in events)


def _subjects(op: int, arguments: list[Any]) -> list[str]:
    """Return the keys that a write touches, or the users and roles that it changes."""
    if op == Op.IMPORT_PART:
        # Its keys are logged when they are written.
        return [name for other in arguments[3] if other[0] != Op.DELETE_RANGE for name in _subjects(*other)]
    if op in (Op.ROLE_GRANT, Op.ROLE_REVOKE):
        role, *keys = arguments
        access = [_name(PermissionType, keys.pop(0))] if op == Op.ROLE_GRANT else []
        return [role, *access, format_interval(*interval(keys[0], keys[1] if len(keys) > 1 else b""))]
    if op == Op.QUOTA_SET:
        return [format_interval(*prefix_interval(arguments[0]))]
    if op == Op.USER_KEY:
        return [arguments[0], "register" if arguments[2] else "unregister", arguments[1].hex() or "all"]
    if op == Op.USER_LIMIT:
        changed = zip(Limits._fields, arguments[1:], strict=False)
        return [arguments[0], *(f"{name} {value or 'none'}" for name, value in changed if value != KEEP)]
    if op in AUTH_CHANGES:
        # The second argument can be the hash of a password.
        return list(arguments[:1]) if op in (Op.USER_ADD, Op.USER_PASSWORD) else [str(one) for one in arguments[:2]]
    return list(dict.fromkeys(format_interval(start, end) for _, (start, end) in accessed(op, arguments)))
