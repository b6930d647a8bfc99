"""The steps that take several locks together, as in `client.lock("a", "b")`. They do no I/O themselves."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import cast

from coord.client import op, requests
from coord.client.arguments import wrong_type
from coord.client.core.retry import is_outage
from coord.client.fence import FENCES_MAX
from coord.client.recipes.lease.deadline import LeaseDeadline, call_until_lost, call_with_lease
from coord.client.recipes.lock.contender import Contender, lock_of
from coord.client.steps import Steps
from coord.client.txn import Key, create_revision
from coord.errors import AnswerGone, CoordError, LockLost, OutcomeUnknown
from coord.limits import MAX_TXN_OPS_DEFAULT
from coord.protocol.locks import READ, WRITE, interval_of, needs_note


def locks_of(lease_deadline: LeaseDeadline, names: Sequence[Key], value: bytes) -> list[Contender]:
    """Return a contender for each name, in the order in which they are taken."""
    contenders: list[Contender] = []
    for name in names:
        if contenders and not isinstance(cast("object", name), str | bytes):
            raise wrong_type("each of names", "str or bytes", name)
        contenders.append(lock_of(lease_deadline, name, value))
    return in_order(contenders)


def in_order(contenders: Iterable[Contender]) -> list[Contender]:
    """Return the contenders sorted by name, without duplicates.

    Every client takes locks in this byte order, so they cannot deadlock. Raises `ValueError` if there are too many.
    """
    by_name = {contender.prefix[:-1]: contender for contender in contenders}
    if len(by_name) > FENCES_MAX:
        raise ValueError(
            f"at most {FENCES_MAX} names can be locked at once, but {len(by_name)} were given: use one name for a "
            "whole group of them"
        )
    return [by_name[name] for name in sorted(by_name)]


def enter_if_free(contenders: Sequence[Contender], tries_once: bool) -> Steps[bool]:
    """Try to take all the locks in one transaction, which succeeds only if all of them are free.

    If this returns False, it has left no key behind, and the caller takes the locks one by one.
    """
    first = contenders[0]
    are_free = []
    for one in contenders:
        if needs_note(one.key, one.kind, one.permits):
            return False
        intervals = [interval_of(one.prefix + side) for side in (b"", READ, WRITE)]
        if len(intervals) * len(contenders) > MAX_TXN_OPS_DEFAULT:
            # Three compares per lock name would exceed the limit on a transaction's operations, so check that
            # `name/read/` and `name/write/` are empty with a single range. An unrelated key between them, such as
            # `name/state`, then makes the lock look taken. That is harmless: the caller falls back to taking the locks
            # one by one.
            intervals[1:] = [(intervals[1][0], intervals[2][1])]
        are_free += [create_revision(start, range_end=end) == 0 for start, end in intervals]
    puts = [op.put(one.key, one.value, lease=first.lease_deadline.lease) for one in contenders]
    request = requests.txn(are_free, puts, [])
    try:
        reply = yield from call_with_lease(first.lease_deadline, request, waits_out_outage=not tries_once)
    except CoordError as error:
        if tries_once and is_outage(error):
            raise
        if isinstance(error, OutcomeUnknown | AnswerGone):
            # The transaction may have been applied, so delete its keys. Otherwise the caller could hold a later name
            # while it waits for an earlier one, which can deadlock.
            yield from call_until_lost(first, requests.delete_keys([one.key for one in contenders]))
        return False
    if not reply.answer.succeeded:
        return False
    for one in contenders:
        one.create_revision = reply.answer.header.revision
    if not reply.was_sent_once:
        # S20: a retried write may get a replay of its first response, so check that the keys still exist.
        yield from confirm(contenders, tries_once)
    return True


def confirm(contenders: Sequence[Contender], tries_once: bool) -> Steps[None]:
    """Raise `LockLost` unless the keys of all contenders still exist, with the same create revisions.

    When locks are taken one by one, nothing watches the earlier keys during the wait for the later ones.
    """
    request = requests.txn([create_revision(one.key) == one.create_revision for one in contenders], [], [])
    if not (yield from contenders[0].send(request, tries_once)).answer.succeeded:
        raise LockLost(
            "could not acquire all the locks: the key of one that was already held was deleted while waiting for "
            "another"
        )
