"""Finds and removes the items of a queue by their ids. The steps do no I/O themselves.

An id that a program has chosen is the item's *name* (`protocol/queues/layout.py`). Workers of 2.0 leave the keys of
names behind, so each put with a name sweeps a few of them.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from coord.client import op, requests
from coord.client.recipes.fenced_steps import Write
from coord.client.recipes.queue.deal import TOO_OLD
from coord.client.recipes.queue.memory import QueueState
from coord.client.responses import ranges_of
from coord.client.steps import Steps, ask_once
from coord.client.txn import Compare, mod_revision
from coord.client.work_keys.queue_keys import delete_name, delete_with_record
from coord.errors import Unavailable, Unimplemented
from coord.protocol.queues.deals import Dealt, Place, Wanted
from coord.protocol.queues.layout import ID_DIGITS, TO_SHOW, id_of, is_id, key_to_find, key_to_show
from coord.types import KeyValue, prefix_end

NAME_BYTES_MAX: Final = 256
_SWEPT: Final = 4


class Located(NamedTuple):
    """Where the leader has found an item. The key and its revision are exact only if it is free or set aside."""

    first_id: bytes
    place: int
    key: bytes
    mod_revision: int
    name: bytes


class Lookup(NamedTuple):
    """The item that has an id, and compares that hold while no other item can have got that id."""

    item: Located | None
    unchanged: list[Compare]


def checked_id(item_id: str) -> bytes:
    """Return an id that a program has passed as bytes. Raises `TypeError` or `ValueError`."""
    if not isinstance(item_id, str):
        raise TypeError(f"the id of an item must be a str, not {item_id!r:.40}")
    if not 0 < len(name := item_id.encode()) <= NAME_BYTES_MAX:
        raise ValueError(f"the id of an item must have 1 to {NAME_BYTES_MAX} bytes, but has {len(name)}")
    return name


def look_up(state: QueueState, prefix: bytes, item_id: bytes, *, sweeps: bool = False) -> Steps[Lookup]:
    """Find the item with this id that waits, is delayed or runs. The id is a name, or a first id."""
    to_find = key_to_find(prefix, item_id)
    gets = [op.get(to_find)]
    if sweeps:
        # A new client begins anywhere, or a script's puts would all look at the same names.
        start = state.swept.get(prefix) or key_to_show(prefix, next(state.new_ids()))
        gets += [op.get(start, range_end=prefix_end(prefix + TO_SHOW), limit=_SWEPT)]
        gets += [op.get(prefix + TO_SHOW, range_end=start, limit=_SWEPT)]
    named, *pages = ranges_of((yield from ask_once(requests.txn([], gets, []))))
    own = [one for one in (*(kv.value for kv in named.kvs), item_id) if is_id(one)]
    swept = [kv for page in pages for kv in page.kvs][:_SWEPT]
    try:
        found = yield from _locate(state, prefix, own + [id_of(kv)[::-1] for kv in swept])
    except Unimplemented:
        if own:
            raise Unavailable(TOO_OLD) from None
        found, swept = [], []
    if swept:
        state.swept[prefix] = swept[-1].key + b"\0"
        yield from _sweep(prefix, swept, found[len(own) :])
    unchanged = [mod_revision(to_find) == (named.kvs[0].mod_revision if named.kvs else 0)]
    for one in found[: len(own)]:
        if one.place in (Place.FREE, Place.RUNNING):
            return Lookup(one, [])
        if one.place == Place.SET_ASIDE:
            unchanged.append(mod_revision(one.key) == one.mod_revision)  # release 2.0 would put it back unasked
    return Lookup(None, unchanged)


def remove(state: QueueState, prefix: bytes, item_id: bytes, write: Write) -> Steps[bool]:
    """Remove an item that waits or is delayed, and return True. Return False if there is none."""
    while (item := (yield from look_up(state, prefix, item_id)).item) and item.place == Place.FREE:
        deletes = delete_with_record(prefix, item.key)
        deletes += delete_name(prefix, item.first_id, item.name) if item.name else []
        if (yield from write(requests.txn([mod_revision(item.key) == item.mod_revision], deletes, []))).succeeded:
            return True
    return False


def _locate(state: QueueState, prefix: bytes, first_ids: list[bytes]) -> Steps[list[Located]]:
    hand = state.new_hand()
    while first_ids:
        request = hand.ask(Wanted.PLACES, [prefix], [prefix + one for one in first_ids], 0, 0)
        dealt, *found = yield from ask_once(request)
        if dealt == Dealt.GRANTED:
            return [
                Located(first_id, place, prefix + end, revision, name)
                for first_id, (place, end, revision, name) in zip(first_ids, found[0], strict=True)
            ]
    return []


def _sweep(prefix: bytes, shown: list[KeyValue], found: list[Located]) -> Steps[None]:
    """Delete the names of the items that have gone."""
    deletes = [
        op.txn(
            when=[mod_revision(kv.key) == kv.mod_revision], then=delete_name(prefix, one.first_id, kv.value[ID_DIGITS:])
        )
        for kv, one in zip(shown, found, strict=True)
        if one.place == Place.GONE
    ]
    if deletes:
        yield from ask_once(requests.txn([], deletes, []))
