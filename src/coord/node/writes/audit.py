"""The audit log: who changed what, or tried to, and who was refused. Values, passwords and tokens are left out."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from attrs import define

from coord.codec import decode_trusted
from coord.errors import ApiError, Code, Unavailable
from coord.mvcc.apply_result import Answer, ApplyResult, Changes, RawEvent
from coord.mvcc.auth.store import Login, is_auth_error
from coord.mvcc.exactly_once import GONE_TEXT
from coord.mvcc.slicing import SliceBudget, Steps
from coord.node.clients.outbox import Outbox
from coord.node.ports import Log, Sink
from coord.node.writes.waiters import Waiter
from coord.protocol.entries import Frame, decode_entry, read_writes
from coord.protocol.id_run import Ids
from coord.protocol.ops import AUTH_CHANGES, EntryKind, Method, Op
from coord.protocol.requests import SHAPES, accessed
from coord.protocol.write_batches import writes_of

_KEYS_SHOWN: Final = 16
_LINE_WORK: Final = 10
_DONE: Final = "done"
_LEADER_OPERATIONS: Final[dict[int, str]] = {EntryKind.EXPIRY: "lease_expire", EntryKind.IMPORT_STEP: "import"}
"""Entries that change keys while no client asks."""


@define
class Audit:
    """Logs applied entries and refused requests.

    With `is_full`, it logs each change that this member's clients have made or were refused. Otherwise it logs only
    denied permissions.
    """

    log: Log
    is_full: bool
    member_id: int
    replay_to: int
    """Entries up to this index were applied before the node started, and logged then."""
    is_leader: Callable[[], bool]
    outbox: Outbox
    wake: Callable[[], None]
    is_stuck: Callable[[], bool] | None = None
    """Returns whether the log loses lines. With None, writes are accepted even then."""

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
            made: Iterable[tuple[Frame, str]] = [(waiter.frame, waiter.address) for waiter in waiters]
        elif self.is_full and applied.origin == self.member_id and applied.index > self.replay_to:
            # Nobody waits any more. But nobody escapes the audit by disconnecting.
            _, header, body = decode_entry(data)
            made = [(frame, "") for frame in read_writes(header, body)[1]]
        else:
            if self.is_full and applied.kind in _LEADER_OPERATIONS and self.is_leader():
                for revision, events in applied.events:
                    yield from self._log_change(
                        applied.importer, "", _LEADER_OPERATIONS[applied.kind], _keys_of(events), revision, _DONE
                    )
            return
        changes = {change.revision: change for change in applied.changes if isinstance(change, Changes)}
        for frame, address, write, answer in _written(made, applied.answers):
            if self.is_full:
                yield from self._log_write(changes, frame.principal, address, write, answer)
            elif not answer[1] and (error := _error(answer))[0] == Code.PERMISSION_DENIED:
                self.log("client.write.denied", peer=address, user=frame.principal, reason=error[1])
                yield

    def log_admin_request(self, login: Login, method: int, arguments: Sequence[Any]) -> None:
        """Log a request to change the members, or to copy everything."""
        if self.is_full and login.address:
            texts = [str(one) for one in arguments]
            self.log(
                "client.order.given", user=login.name, peer=login.address, operation=SHAPES[method].name, asked=texts
            )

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
                reason=error.text,
            )

    def _log_write(
        self, changes: dict[int, Changes], user: str, address: str, write: list[Any], answer: Answer
    ) -> Iterator[None]:
        _, op, _, arguments = write
        revision, is_done, _ = answer
        if op == Op.REGISTER:
            return
        name = SHAPES[op].name if op in SHAPES else str(op)
        if not is_done and _error(answer)[1] != GONE_TEXT:
            yield from self._log_change(user, address, name, [], revision, _error(answer)[1])
        elif op == Op.LEASE_REVOKE:
            yield from self._log_change(user, address, name, _keys_of(changes.get(revision, ())), revision, _DONE)
        else:
            yield from self._log_change(user, address, name, _subjects(op, arguments), revision, _DONE)

    def _log_change(
        self, user: str, address: str, name: str, keys: Iterable[str], revision: int, outcome: str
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
            )
            yield
            if not (shown := list(islice(rest, _KEYS_SHOWN))):
                return


def _written(
    made: Iterable[tuple[Frame, str]], answers: Sequence[Answer]
) -> Iterator[tuple[Frame, str, list[Any], Answer]]:
    left = iter(answers)
    for frame, address in made:
        for write, answer in zip(writes_of(frame.decoded), left, strict=False):
            yield frame, address, write, answer


def _error(answer: Answer) -> list[Any]:
    error: list[Any] = decode_trusted(answer[2][1:])
    return error


def _keys_of(events: Iterable[RawEvent]) -> Iterator[str]:
    return (_format_interval(key, key + b"\0") for key, *_ in events)


def _subjects(op: int, arguments: list[Any]) -> list[str]:
    """Return the keys that a write touches, or the users and roles that it changes."""
    if op == Op.IMPORT_PART:
        # Its keys are logged when they are written.
        return [name for other in arguments[3] if other[0] != Op.DELETE_RANGE for name in _subjects(*other)]
    if op in AUTH_CHANGES:
        # The second argument can be the hash of a password.
        return list(arguments[:1]) if op in (Op.USER_ADD, Op.USER_PASSWORD) else [str(one) for one in arguments[:2]]
    return list(dict.fromkeys(_format_interval(start, end) for _, (start, end) in accessed(op, arguments)))


def _format_interval(start: bytes, end: bytes | None) -> str:
    first = start.decode("utf-8", "backslashreplace")
    if end == start + b"\0":
        return first
    return f"{first} … {'' if end is None else end.decode('utf-8', 'backslashreplace')}"
