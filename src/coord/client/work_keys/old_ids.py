"""Tells whether a queue has keys with old ids, and whether those are its items. Pure.

`protocol/queues/layout.py` says what an old id is.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum, auto
from itertools import groupby
from typing import Any, Final

from attrs import define, evolve, field

from coord.client import op, requests
from coord.client.admin.writes import Query, newest_writes
from coord.client.requests import Request
from coord.client.responses import ranges_of
from coord.client.steps import Steps, ask_once
from coord.errors import Compacted, PermissionDenied
from coord.limits import PAST_PAGE_ITEMS
from coord.protocol.queues.layout import (
    DELAYED,
    END,
    FIRST,
    HELD_ITEM,
    HELD_RECORD,
    RECORDS,
    SET_ASIDE,
    first_id_in,
    gap_for,
    is_item,
    is_old_id,
    markers_of,
    takes_old_ids,
    timed_id,
)
from coord.types import KeyValue

_PAGE: Final = 2_000
_ITEMS_MAX: Final = 200_000
"""A longer queue is not searched, because its program would wait too long. It gets its note once it is shorter."""
_BEFORE_TIMED_IDS: Final = timed_id(1_700_000_000_000_000)
"""Items have ids from the time of their put, so those ids lie in a narrow band just above this one, of 2023."""
_OF_RECORDS: Final = (RECORDS, HELD_RECORD)


class OldIds(Enum):
    """Where a queue has old ids. If a place could not be searched, it counts as having some."""

    NONE = auto()
    WAITING = auto()
    ELSEWHERE = auto()
    """The only such items are claimed, delayed or set aside."""


def find_old_ids(prefix: bytes, ask: Callable[[Request[Any]], Steps[Any]], searched: set[bytes]) -> Steps[OldIds]:
    """Search a queue for old ids, at one revision.

    `searched` collects the prefixes whose search took more than a page. Those are searched again only once they are
    short. Otherwise a caller that cancels its calls sooner than the search ends would never get to its items.
    """
    items_max = _PAGE if prefix in searched else _ITEMS_MAX
    starts = dict.fromkeys((b"", HELD_ITEM, SET_ASIDE), FIRST) | dict.fromkeys(_OF_RECORDS, DELAYED)
    found = OldIds.NONE
    revision = 0
    while starts:
        gets = [
            op.get(
                prefix + place + start,
                range_end=prefix + place + END,
                limit=_PAGE,
                keys_only=place not in _OF_RECORDS,
                revision=revision,
            )
            for place, start in starts.items()
        ]
        try:
            answer = yield from ask(requests.txn([], gets, []))
        except Compacted, PermissionDenied:
            if list(starts) == [b""]:
                return OldIds.WAITING
            found, starts = OldIds.ELSEWHERE, _of_waiting(starts)
            continue
        revision = revision or answer.header.revision
        for place, page in zip(list(starts), ranges_of(answer), strict=True):
            below = prefix + place
            items = [kv for kv in page.kvs if is_item(kv, below)]
            ids = (first_id_in(kv.value) if place in _OF_RECORDS else kv.key[len(below) :] for kv in items)
            if any(map(is_old_id, ids)) or (len(items) == _PAGE and page.count > items_max):
                if not place:
                    return OldIds.WAITING
                found = OldIds.ELSEWHERE
            if not page.more or (start := gap_for(below, page.kvs[-1].key)[1]) >= below + END:
                del starts[place]
            else:
                starts[place] = start[len(below) :]
                searched.add(prefix)
        if found is OldIds.ELSEWHERE:
            starts = _of_waiting(starts)
    return found


def _of_waiting(starts: dict[bytes, bytes]) -> dict[bytes, bytes]:
    return {place: start for place, start in starts.items() if not place}


def find_put_back(prefix: bytes) -> Steps[frozenset[bytes]]:
    """Return the keys with old ids under which release 2.0 has put items back, even those that have gone since."""
    found = set()
    for key, revision in (yield from _left_set_aside(prefix, FIRST, DELAYED)):
        with suppress(Compacted, PermissionDenied):
            then = yield from ask_once(requests.range_(key, {"revision": revision, "keys_only": True}, 0))
            found |= {key for kv in then.kvs if kv.create_revision == revision}
    return frozenset(found)


def _left_set_aside(prefix: bytes, start: bytes, end: bytes) -> Steps[set[tuple[bytes, int]]]:
    """Find the old ids in a range that were deleted from the set-aside items, as far as the history goes.

    Return the key and the create revision that each has if it was put back.
    """
    aside = prefix + SET_ASIDE
    query = Query(aside + start, aside + end, keys_max=PAST_PAGE_ITEMS)
    found: set[tuple[bytes, int]] = set()
    with suppress(PermissionDenied):
        while True:
            page = yield from newest_writes(query)
            for write in page.writes:
                ids = [one.key[len(aside) :] for one in write.keys if one.after is None]
                found |= {(prefix + one, write.revision) for one in ids if is_old_id(one)}
            if not page.older:
                break
            query = evolve(query, until=page.older)
    return found


@define(eq=False)
class ItemRule:
    """Decides which keys directly below a queue's name are items, for those who count or list them."""

    prefix: bytes
    _takes_old_ids: bool | None = None
    _put_back: set[tuple[bytes, int]] = field(factory=set)

    def learn(self, kvs: Iterable[KeyValue]) -> Steps[None]:
        """Prepare `is_item` for `kvs`. Only a key with an old id makes this read anything."""
        old_ids = [end for kv in kvs if is_old_id(end := kv.key[len(self.prefix) :]) and not kv.lease]
        if old_ids and self._takes_old_ids is None:
            values = []
            for key in markers_of(self.prefix):
                with suppress(PermissionDenied):
                    values += [kv.value for kv in (yield from ask_once(requests.range_(key, {}, 0))).kvs]
            self._takes_old_ids = takes_old_ids(self.prefix, values)
        if old_ids and not self._takes_old_ids:
            # One range across the ids of today's items would read the history of all that were ever set aside.
            for _, (*ids,) in groupby(sorted(old_ids), lambda one: one < _BEFORE_TIMED_IDS):
                self._put_back |= yield from _left_set_aside(self.prefix, ids[0], ids[-1] + b"\0")

    def is_item(self, kv: KeyValue) -> bool:
        """Return whether a key that was given to `learn` is an item."""
        return is_item(kv, self.prefix) and (
            bool(self._takes_old_ids)
            or not is_old_id(kv.key[len(self.prefix) :])
            or (kv.key, kv.create_revision) in self._put_back
        )
