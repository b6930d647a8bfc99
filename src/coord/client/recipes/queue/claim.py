"""The steps of a claim: a worker holds an item, which comes back unless the work ends well. Pure.

Idle workers wait in line, each with a key below `name/waiting/`. The first one watches the queue, and each other one
watches the worker before it. So an item wakes two workers, however many there are.
"""

from __future__ import annotations

from typing import Final

from attrs import define, field

from coord.client import op, requests
from coord.client.recipes.lease.claims import remove_key
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.queue.steps import HELD_ITEM, HELD_OWNER, await_item, free_items
from coord.client.recipes.runner.steps import Answer, AwaitChange, Steps
from coord.client.recipes.work.steps import Work
from coord.client.requests import RangeOptions, Request
from coord.client.responses import TxnResponse
from coord.client.txn import create_revision, integer, mod_revision
from coord.protocol.locks import LockKind
from coord.types import KeyValue, SortOrder, SortTarget

ATTEMPTS: Final = 5
_WAITING: Final = b"waiting/worker-"
_SET_ASIDE: Final = b"set-aside/"
_ID_DIGITS: Final = 16
_NEWEST: Final[RangeOptions] = {"limit": 1, "sort_target": SortTarget.CREATE, "sort_order": SortOrder.DESCEND}


@define(eq=False, kw_only=True)
class Consumer(Work):
    """A contender for the next item. Its key is created when it gets one."""

    token: bytes
    """Tells the claims of one session apart."""
    attempts: int
    attempt: int = field(default=0, init=False)
    _held_key: bytes = field(default=b"", init=False)
    _tries_once: bool = field(default=False, init=False)

    def __attrs_post_init__(self) -> None:
        self.key = b"%s%s%x-%s" % (self.prefix, HELD_OWNER, self.lease_deadline.lease, self.token)

    @property
    def _waiting_key(self) -> bytes:
        return self.prefix + _WAITING + self.key[len(self.prefix + HELD_OWNER) :]

    def enter(self, *, tries_once: bool = False, on_node: bool = False) -> Steps[bool]:
        """Wait until it holds an item. With `tries_once`, return False if none is free."""
        self._tries_once = tries_once
        put = op.put(self._waiting_key, lease=self.lease_deadline.lease)
        queued = yield from self._put(requests.txn([], [put], []), tries_once)
        # The first try is out of turn, so that a dead worker in the line holds up no busy one.
        while True:
            revision, items = yield from free_items(self.prefix, 1, self._ask)
            if items and self._attempts_at(items[0]) >= self.attempts:
                yield from self._ask(self._set_aside(items[0].key, items[0].value, items[0].mod_revision))
            elif items and (yield from self._take(items[0], queued.answer.header.revision)):
                return True
            elif tries_once and not items:
                return False
            elif not (yield from self._await_turn()) and not items:
                yield await_item(self.prefix, revision)

    def note_outcome(self, error: BaseException | None) -> None:
        """Delete the item after a success, and set it aside after its last attempt. Otherwise leaving frees it."""
        if error is None:
            self.unrecorded = requests.txn([], [op.delete(self._held_key)], [], fence=self.guard)
        elif self.attempt >= self.attempts:
            self.unrecorded = self._set_aside(self._held_key, self.value, self.create_revision)

    def leave(self) -> Steps[object]:
        """Remove its keys. S26: the one in the line goes first, so that a take that is still in flight fails."""
        yield from remove_key(self._waiting_key, self.lease_deadline.lease)
        return (yield from super().leave())

    def describe_owner(self) -> Steps[str]:
        """Return nothing, because nobody owns a queue."""
        yield from ()
        return ""

    def _await_turn(self) -> Steps[bool]:
        """Wait until it is the first in the line, and return whether it has waited."""
        has_waited = False
        while own := (yield from self._ask(requests.range_(self._waiting_key, {}, 0))).kvs:
            options: RangeOptions = {**_NEWEST, "max_create_revision": own[0].create_revision - 1}
            ahead = yield from self._ask(requests.range_(self.prefix + _WAITING, {**options, "prefix": True}, 0))
            if self._tries_once or not ahead.kvs:
                return has_waited
            yield AwaitChange(ahead.kvs[0].key, ahead.header.revision + 1, only_deletes=True)
            has_waited = True
        raise self._key_deleted()

    def _take(self, item: KeyValue, queued_at: int) -> Steps[bool]:
        held_key, waiting = self.prefix + HELD_ITEM + item.key[-_ID_DIGITS:], create_revision(self._waiting_key)
        is_free = mod_revision(item.key) == item.mod_revision
        writes = [op.put(self.key, lease=self.lease_deadline.lease), op.delete(self._waiting_key)]
        if item.key == held_key:
            writes.append(op.put(held_key, ignore_value=True))
        else:
            writes += [op.put(held_key, item.value), op.delete(item.key)]
        taken = yield from self._ask(requests.txn([is_free, waiting > 0, waiting < queued_at + 1], writes, []))
        if taken.succeeded:
            self.create_revision = taken.header.revision
        elif own := (yield from self._ask(requests.range_(self.key, {}, 0))).kvs:
            # An earlier try was applied, and its answer was lost.
            self.create_revision = own[0].create_revision
        else:
            return False
        self._held_key, self.value, self.attempt = held_key, item.value, self._attempts_at(item) + 1
        return True

    def _attempts_at(self, item: KeyValue) -> int:
        return item.version if item.key.startswith(self.prefix + HELD_ITEM) else 0

    def _set_aside(self, key: bytes, value: bytes, revision: int) -> Request[TxnResponse]:
        move = [op.delete(key), op.put(self.prefix + _SET_ASIDE + key[-_ID_DIGITS:], value)]
        return requests.txn([mod_revision(key) == revision], move, [])

    def _ask(self, request: Request[Answer]) -> Steps[Answer]:
        return (yield from self._call(request, self._tries_once)).answer


def consumer_of(lease_deadline: LeaseDeadline, prefix: bytes, number: int, attempts: int) -> Consumer:
    """Return a contender for an item; `number` is random."""
    if integer(attempts) < 1:
        raise ValueError(f"an item has at least one attempt, not {attempts}")
    title = f"an item of queue {prefix[:-1].decode('utf-8', 'backslashreplace')!r}"
    return Consumer(lease_deadline, title, prefix, LockKind.PLAIN, token=b"%x" % number, attempts=attempts)
