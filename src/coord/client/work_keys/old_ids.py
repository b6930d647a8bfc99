"""Tells whether a queue has keys with old ids, and whether those are its items. Pure.

`protocol/queues/layout.py` says what an old id is.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Final

from attrs import define

from coord.client import op, requests
from coord.client.requests import Request
from coord.client.responses import ranges_of
from coord.client.steps import Steps, ask_once
from coord.errors import Compacted, PermissionDenied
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
)
from coord.types import KeyValue

_PAGE: Final = 2_000
_ITEMS_MAX: Final = 200_000
"""A longer queue is not searched, because its program would wait too long. It gets its note once it is shorter."""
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


@define(eq=False)
class ItemRule:
    """Decides which keys directly below a queue's name are items, for those who count or list them."""

    prefix: bytes
    _takes_old_ids: bool | None = None

    def learn(self, kvs: Iterable[KeyValue]) -> Steps[None]:
        """Prepare `is_item` for `kvs`. Only a key with an old id makes this read the queue's markers."""
        if self._takes_old_ids is None and any(is_old_id(kv.key[len(self.prefix) :]) and not kv.lease for kv in kvs):
            values = []
            for key in markers_of(self.prefix):
                with suppress(PermissionDenied):
                    values += [kv.value for kv in (yield from ask_once(requests.range_(key, {}, 0))).kvs]
            self._takes_old_ids = takes_old_ids(self.prefix, values)

    def is_item(self, kv: KeyValue) -> bool:
        """Return whether a key that was given to `learn` is an item."""
        return is_item(kv, self.prefix) and (bool(self._takes_old_ids) or not is_old_id(kv.key[len(self.prefix) :]))
