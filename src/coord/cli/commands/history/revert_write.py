"""Applies the plan of a revert in a single revision, while other clients may keep writing below its prefix.

It first tries the `revert` request, which fails if any key below the prefix has changed, so a single busy lock there
makes it fail every time. After a failure, a read checks that the plan is still valid. The fallback is a transaction
that compares only the keys that the plan changes. A revert of a single key uses that transaction from the start. Nodes
cannot tell it from other transactions, so the command reports afterwards that it was a revert.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from coord import errors
from coord.cli.commands.history.revert_plan import Plan, too_large
from coord.cli.flags import INT64_MAX
from coord.cli.stdio import show_message
from coord.client import op
from coord.client.admin.history import KeyChange, revert_report
from coord.client.sync import for_commands
from coord.client.sync.client import BlockingClient
from coord.client.txn import Compare, Operation, lease_of, mod_revision, value
from coord.command_base.errors import CommandError
from coord.text.quoting import quote

_ROUNDS: Final = 5
_GROUP: Final = 8
"""The changes are split into nested transactions with at most this many entries each. Only the longest list at each
level of nesting counts against --max-txn-ops, so even the largest plan counts as just 43 operations."""
type _Guard = Callable[[KeyChange], list[Compare]]


def write_plan(client: BlockingClient, plan: Plan) -> int:
    """Apply the plan and return the new revision. Raises `CommandError` if other writes have invalidated the plan."""
    by_keys = [partial(_guarding_keys, guard) for guard in (_same_revision, _same_value)]
    attempts: list[Callable[[BlockingClient, Plan], int | None]]
    attempts = [*by_keys] if plan.is_one_key else [_guarding_prefix, _guarding_prefix, *by_keys]
    for attempt in attempts * _ROUNDS:
        if revision := attempt(client, plan):
            return revision
        if key := plan.advance(client):
            raise CommandError(
                f"nothing was changed: another client wrote {quote(key)} after the revert was planned",
                hint="run the command again for a new plan. If that key changes constantly, revert longer prefixes "
                "that do not include it",
            )
    raise CommandError(
        "nothing was changed: other clients keep writing below this prefix, or the revert is too large to check each "
        "of its keys for concurrent changes",
        hint="revert longer prefixes one at a time, or raise the nodes' --max-request-bytes and --max-txn-ops",
    )


def _guarding_prefix(client: BlockingClient, plan: Plan) -> int | None:
    values = {key: change.after.value if change.after else None for key, change in plan.changes.items()}
    try:
        return client.revert(plan.prefix, values, unchanged_since=plan.seen)
    except errors.Compacted:
        raise CommandError(
            f"nothing was changed: the history was compacted after the revert was planned at revision {plan.seen}. "
            "Run the command again"
        ) from None
    except errors.ApiError as error:
        if error.kind is errors.Kind.REQUEST_TOO_LARGE:
            raise too_large() from None
        if error.kind is errors.Kind.WRITTEN_MEANWHILE:
            return None
        raise


def _guarding_keys(guard: _Guard, client: BlockingClient, plan: Plan) -> int | None:
    operations = [_guarded(guard, changes) for changes in _groups(list(plan.changes.values()))]
    while len(operations) > _GROUP:
        operations = [op.txn(then=group) for group in _groups(operations)]
    try:
        revision = client.txn(then=operations).header.revision
    except errors.ApiError as error:
        if error.kind in (errors.Kind.FUTURE_REVISION, errors.Kind.REQUEST_TOO_LARGE, errors.Kind.TOO_MANY_OPS):
            return None
        raise
    try:
        for_commands.send(client, revert_report(plan.changes, revision))
    except errors.CoordError as error:
        show_message(f"Warning: the revert succeeded, but 'coord explain' may not call it a revert: {error}")
    if not plan.is_one_key:
        _report_late_write(client, plan, revision)
    return revision


def _guarded(guard: _Guard, changes: list[KeyChange]) -> Operation:
    return op.txn(
        when=[compare for one in changes for compare in guard(one)],
        then=[
            op.put(one.key, one.after.value, lease=one.after.lease) if one.after else op.delete(one.key)
            for one in changes
        ],
        # A failed compare would skip only this nested transaction, and leave the revert half done. So the else branch
        # reads an impossible revision, and that error aborts the whole outer transaction.
        orelse=[op.get(changes[0].key, revision=INT64_MAX)],
    )


def _same_revision(change: KeyChange) -> list[Compare]:
    return [mod_revision(change.key) == (change.before.mod_revision if change.before else 0)]


def _same_value(change: KeyChange) -> list[Compare]:
    """Return compares that check a key's value and lease, instead of its mod revision.

    They make the request larger, but still succeed if a client keeps rewriting the key with the same value.
    """
    if change.before is None:
        return _same_revision(change)
    return [value(change.key) == change.before.value, lease_of(change.key) == change.before.lease]


def _report_late_write(client: BlockingClient, plan: Plan, revision: int) -> None:
    """Warn if another client changed a key after the revert was planned, so that the key was not reverted.

    The revert's transaction compares only the keys that it changes, and cannot detect writes to others. It has already
    been committed at `revision`, so an error in this check only gives a warning.
    """
    try:
        if key := plan.advance(client, revision - 1):
            show_message(f"Warning: another client wrote {quote(key)} during the revert. That change was not reverted")
    except (CommandError, errors.CoordError) as error:
        show_message(
            f"Warning: the revert succeeded, but the check for concurrent writes by other clients failed: {error}"
        )


def _groups[Item](items: list[Item]) -> list[list[Item]]:
    return [items[begin : begin + _GROUP] for begin in range(0, len(items), _GROUP)]
