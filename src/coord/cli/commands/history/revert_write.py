"""Writes the plan of a revert in one revision, while others go on writing below its prefix.

The write `revert` guards the whole prefix, so one busy lock there defeats it every time. Then a read shows whether the
plan still stands, and a transaction guards just the keys that it changes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

from coord import errors
from coord.cli.commands.history.revert_plan import Plan, too_large
from coord.cli.flags import INT64_MAX
from coord.cli.stdio import show_message
from coord.client import op
from coord.client.admin.history import KeyChange
from coord.client.sync.client import BlockingClient
from coord.client.txn import Compare, Operation, lease_of, mod_revision, value
from coord.tools.errors import CommandError
from coord.tools.quoting import quote

_ROUNDS: Final = 5
_GROUP: Final = 8
"""Only the longest list of each level counts against --max-txn-ops. So the largest plan counts as 43 operations."""
_Guard = Callable[[KeyChange], list[Compare]]
_Item = TypeVar("_Item")


def write_plan(client: BlockingClient, plan: Plan) -> int:
    """Make the changes, and return their revision. Raises `CommandError` if the plan no longer stands."""
    by_keys = [partial(_guarding_keys, guard) for guard in (_same_revision, _same_value)]
    attempts: list[Callable[[BlockingClient, Plan], int | None]]
    attempts = [*by_keys] if plan.is_one_key else [_guarding_prefix, _guarding_prefix, *by_keys]
    for attempt in attempts * _ROUNDS:
        if revision := attempt(client, plan):
            return revision
        if key := plan.advance(client):
            raise CommandError(
                f"nothing was changed: somebody wrote {quote(key)} after the plan was made",
                hint="run the command again for a new plan. If that key changes all the time, revert longer prefixes",
            )
    raise CommandError(
        "nothing was changed: others keep writing there, or the plan is too large to compare each of its keys",
        hint="revert longer prefixes, one by one, or raise --max-request-bytes and --max-txn-ops",
    )


def _guarding_prefix(client: BlockingClient, plan: Plan) -> int | None:
    values = {key: change.after.value if change.after else None for key, change in plan.changes.items()}
    try:
        return client.revert(plan.prefix, values, unchanged_since=plan.seen)
    except errors.Compacted:
        raise CommandError(
            f"nothing was changed: the history was compacted after the plan was made at revision {plan.seen}"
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
        # A false compare stops only its own group. This read fails, and an error undoes the whole transaction.
        orelse=[op.get(changes[0].key, revision=INT64_MAX)],
    )


def _same_revision(change: KeyChange) -> list[Compare]:
    return [mod_revision(change.key) == (change.before.mod_revision if change.before else 0)]


def _same_value(change: KeyChange) -> list[Compare]:
    """This takes more bytes, but holds for a key that is put again and again with one value."""
    if change.before is None:
        return _same_revision(change)
    return [value(change.key) == change.before.value, lease_of(change.key) == change.before.lease]


def _report_late_write(client: BlockingClient, plan: Plan, revision: int) -> None:
    """No compare covers the keys outside the plan. The revert is made, so nothing here may fail the command."""
    try:
        if key := plan.advance(client, revision - 1):
            show_message(f"Warning: somebody wrote {quote(key)} during the revert. That change stays")
    except (CommandError, errors.CoordError) as error:
        show_message(f"Warning: it is not known whether other keys were written during the revert: {error}")


def _groups(items: list[_Item]) -> list[list[_Item]]:
    return [items[begin : begin + _GROUP] for begin in range(0, len(items), _GROUP)]
