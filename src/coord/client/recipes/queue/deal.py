"""Asks the leader which item of a queue to take, for `get` and for `claim`. The steps do no I/O themselves."""

from __future__ import annotations

import os
from typing import Any, Final

from attrs import evolve, frozen

from coord.client import op, requests
from coord.client.core.hand import Hand
from coord.client.recipes.outages import WAIT_LOG
from coord.client.recipes.queue.memory import Ask, QueueState
from coord.client.steps import Steps
from coord.client.txn import Operation, mod_revision
from coord.client.work_keys.queue_keys import delete_name
from coord.errors import FailedPrecondition, Unavailable, Unimplemented
from coord.limits import DEAL_KEYS_MAX
from coord.protocol.queues.deals import Dealt, Wanted
from coord.protocol.queues.layout import HELD_ITEM, HELD_OWNER, ID_DIGITS, Record, id_of, record_of
from coord.text.quoting import quote
from coord.text.shell import for_shell
from coord.types import KeyValue, LeaseId

TOO_OLD: Final = (
    "coord: the leader, or the member to which this client is connected, runs a release before 3.0, and cannot find "
    "the items of a queue: upgrade all members, or run this program with coord 2.0"
)
_HOLD_S: Final = 0.5
"""The leader reserves an item for at least this long. If its worker has died meanwhile, the item is this much late."""
_WARNED_S: Final = 3_600.0


@frozen
class Stored:
    """A queue item as it was read from the store: its key and value, and its record of attempts."""

    kv: KeyValue
    record: Record
    is_held: bool = False
    name: bytes = b""
    """The text that its producer has given as the item's id, if any."""

    @property
    def id(self) -> str:
        """The id that programs see."""
        return self.name.decode(errors="replace") or self.record.first_id

    def forget_name(self, prefix: bytes) -> list[Operation]:
        """Return the deletes that free the item's name."""
        return delete_name(prefix, self.record.first_id.encode(), self.name) if self.name else []

    @property
    def has_record(self) -> bool:
        """True if the item's record of attempts was read from the store, and is not just the default for a new item.

        Every stored record has a nonzero `version` (for a claimed item) or a nonzero `delay_s` (for a delayed one).
        """
        return bool(self.record.version or self.record.delay_s)

    @property
    def owner(self) -> bytes:
        """The key that a worker puts to claim this item, relative to the queue's prefix.

        It is named after the item's original id, so an item can never have two owners (S51).
        """
        return HELD_OWNER + self.record.first_id.encode()


def next_item(
    state: QueueState, hand: Hand, prefix: bytes, ask: Ask, *, waits: bool, skipped: tuple[bytes, ...] = ()
) -> Steps[Stored | None]:
    """Return an item that is probably free. Unless the caller `waits`, return None if there is none but the `skipped`.

    Raises `Unavailable` if the cluster is too old, even if `ask` retries through outages.
    """
    wanted = Wanted.ITEM if waits else Wanted.ITEM_NOW
    while True:
        hand.is_warned = state.warned.has(prefix, state.clock())
        try:
            dealt, *found = yield from ask(
                hand.ask(wanted, [prefix], list(skipped[: DEAL_KEYS_MAX - 1]), state.take_s, _HOLD_S)
            )
        except Unimplemented:
            hand.is_open = False
            raise Unavailable(TOO_OLD) from None
        if dealt == Dealt.NO_ITEM:
            hand.is_open = False
            return None
        if dealt == Dealt.FOREIGN_KEY:
            hand.is_open = False
            _report_foreign_key(state, prefix, *found[:2])
        elif dealt == Dealt.STALE_KEYS:
            stale = [(prefix + name, revision) for name, revision in found[0]]
            deletes = [op.txn(when=[mod_revision(key) == revision], then=[op.delete(key)]) for key, revision in stale]
            yield from ask(requests.txn([], deletes, []))
        elif dealt == Dealt.GRANTED and (item := (yield from _item_of(prefix, ask, *found[:4]))) is not None:
            return None if item.kv.key in skipped else item


def _report_foreign_key(state: QueueState, prefix: bytes, key: bytes, has_marker: bool) -> None:
    """Warn of a key that may be an item. Without a marker, the name may not be a queue's at all, so raise instead."""
    queue = os.fsdecode(prefix[:-1])
    # The leader names the key with the client's namespace.
    namespace = os.fsdecode(key[: -len(prefix) - ID_DIGITS])
    command = for_shell("coord", "queue", "adopt", *(["--namespace", namespace] if namespace else []), queue)
    shown = quote(prefix + key[-ID_DIGITS:])
    if not has_marker:
        raise FailedPrecondition(
            f"coord: no items are taken from {quote(prefix[:-1])}, because it has keys such as {shown} that may be a "
            "program's own. If so, choose another name for the queue. If they are all items that release 0.4 or an "
            f"earlier one has put, run: {command}"
        )
    if not state.warned.has(prefix, state.clock()):
        state.warned.keep(prefix, state.clock(), _WARNED_S)
        WAIT_LOG.warning(
            "the key %s looks like an item of its queue, but is left alone, because it may be a program's own. If it "
            "is an item that release 2.0 has put back, run: %s %s",
            shown,
            command,
            key[-ID_DIGITS:].decode(),
        )


def _item_of(prefix: bytes, ask: Ask, end: bytes, pair: list[Any], stored: bytes, name: bytes) -> Steps[Stored | None]:
    """Decode the item that the leader has dealt, and read its value if that is large. Return None if it has changed."""
    created, modified, version, value = pair[:4]
    if value is None:
        kvs = (yield from ask(requests.range_(prefix + end, {}, 0))).kvs
        if not kvs or kvs[0].mod_revision != modified:
            return None
        value = kvs[0].value
    kv = KeyValue(prefix + end, created, modified, version, LeaseId(0), value)
    record = record_of(id_of(kv), stored)
    if is_held := end.startswith(HELD_ITEM):
        record = evolve(record, attempts=record.attempts + max(version - record.version, 0))
    return Stored(kv, record, is_held, name)
