"""Checks a history by its revisions: every answer against the model, and the order of answers against time.

This trusts the revisions in the replies, and the ledger. `linearizability` trusts neither. A write is found in the
ledger by its session and sequence number. Without one, it is found by its value, so values must be unique. Other such
writes can be equal. Then each must have one of their answers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

from coord.protocol.ops import Op
from coord.testing.checks.history import History, Kind, Operation, Outcome
from simulators.model.replay import Replay, ReplayedWrite
from simulators.model.store import Answer

Identity = tuple[Any, ...]


def check_history(history: History, played: Replay) -> list[str]:
    """Return all errors in a history."""
    found: list[str] = []
    by_identity: dict[Identity, list[ReplayedWrite]] = {}
    for replayed in played.writes:
        if replayed.is_automatic:
            continue  # a client's call can be equal to it
        by_identity.setdefault(_identity(replayed.client, replayed.number, replayed.op, replayed.arguments), []).append(
            replayed
        )
    effects: list[tuple[Operation, ReplayedWrite]] = []
    calls = Counter(_identity_of(one) for one in history.operations if one.kind is Kind.WRITE)
    for operation in history.operations:
        if operation.kind is Kind.WRITE:
            identity = _identity_of(operation)
            sent = by_identity.get(identity, [])
            found += _check_write(operation, sent, calls[identity])
            if operation.is_done and sent and calls[identity] == 1:
                effects.append((operation, sent[0]))
        elif operation.kind is not Kind.RENEWAL and operation.is_done:
            found += _check_read(operation, played)
    found += _check_positions(effects)
    found += check_real_time(history)
    found += check_sessions(history)
    return found


def check_real_time(history: History) -> list[str]:
    """A call that began after an answer sees at least what that answer saw."""
    timed = [one for one in history.operations if one.is_done and one.kind is not Kind.RENEWAL and one.revision]
    events: list[tuple[float, bool, Operation]] = []
    for operation in timed:
        events.append((operation.called_order, False, operation))
        events.append((operation.returned_order, True, operation))
    found = []
    newest: Operation | None = None
    floor: dict[int, Operation | None] = {}
    for _, is_return, operation in sorted(events, key=lambda event: event[:2]):
        if not is_return:
            floor[id(operation)] = newest
            continue
        seen = floor[id(operation)]
        is_local = operation.kind is Kind.LOCAL_READ
        if seen is not None and operation.revision < seen.revision and not is_local:
            found.append(f"stale revision: {operation}\n  after {seen}")
        if newest is None or operation.revision > newest.revision:
            newest = operation
    return found


def check_sessions(history: History) -> list[str]:
    """S29: a client never sees an older state than before, whichever member it asks.

    A renewal shows no keys. It does not wait for apply (S22), so its revision may be old.
    """
    found = []
    seen: dict[str, Operation] = {}
    done = [one for one in history.operations if one.is_done and one.revision]
    for operation in sorted(done, key=lambda one: one.returned_order):
        before = seen.get(operation.client)
        is_older = before is not None and before.precedes(operation) and operation.revision < before.revision
        if is_older and operation.kind is not Kind.RENEWAL:
            found.append(f"one client saw less than before: {operation}\n  after {before}")
        if before is None or operation.revision > before.revision:
            seen[operation.client] = operation
    return found


def _identity_of(operation: Operation) -> Identity:
    number, op, _, arguments = operation.request
    return _identity(operation.session, number, op, arguments)


def _identity(session: int, number: int, op: int, arguments: list[Any]) -> Identity:
    if session:
        return (session, number)
    if op == Op.PUT:
        return ("put", arguments[1])
    if op == Op.TXN:
        values = [inner[1] for branch in arguments[1:] for kind, inner in branch if kind == Op.PUT]
        if values:
            return ("txn", values[0])
    return (op, repr(arguments))


def _check_write(operation: Operation, sent: list[ReplayedWrite], calls: int) -> Iterable[str]:
    """`calls` is the number of calls that are equal to this one."""
    op = operation.request[1]
    if op == Op.REGISTER:
        return
    if not operation.session and len(sent) > calls:
        yield f"is {len(sent)} times in the log: {operation}"
    effective = [replayed for replayed in sent if replayed.answer.ok]
    if operation.outcome is Outcome.DONE:
        answer = Answer(operation.revision, True, operation.result)
        if not sent:
            yield f"was answered, but never committed: {operation}"
        elif not any(_same(replayed.answer, answer) for replayed in sent):
            yield f"was answered wrongly: {operation}\n  the model says {sent[0].answer}"
    elif operation.outcome is Outcome.REFUSED and len(effective) >= calls:
        yield f"was refused, but happened at entry {effective[0].index}: {operation}"


def _same(expected: Answer, answer: Answer) -> bool:
    return expected.revision == answer.revision and expected.result == answer.result


def _check_read(operation: Operation, played: Replay) -> Iterable[str]:
    model = played.model
    if operation.revision not in model.past:
        yield f"read a revision that never was: {operation}"
        return
    expected = model.range_at(operation.revision, operation.request)
    if operation.result != expected:
        yield f"read what is not there: {operation}\n  the model says {expected!r:.300}"


def _check_positions(effects: list[tuple[Operation, ReplayedWrite]]) -> Iterable[str]:
    """A write that began after another one's answer comes after it in the log."""
    in_order = sorted(effects, key=lambda effect: effect[0].returned_order)
    by_call = sorted(effects, key=lambda effect: effect[0].called_order)
    place = 0
    latest: tuple[Operation, ReplayedWrite] | None = None
    for operation, replayed in by_call:
        while place < len(in_order) and in_order[place][0].precedes(operation):
            candidate = in_order[place]
            if latest is None or candidate[1].index > latest[1].index:
                latest = candidate
            place += 1
        if latest is not None and replayed.index < latest[1].index:
            yield f"took effect before it was sent: {operation}\n  is in the log before {latest[0]}"
