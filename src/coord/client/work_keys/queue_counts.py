"""Counts the items of a queue by state. Pure. `ui/views/queues.js` implements the same counting."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from attrs import frozen

from coord.client import op, requests
from coord.client.admin import history
from coord.client.requests import RangeOptions
from coord.client.responses import RangeResponse, ranges_of
from coord.client.steps import Steps, ask_once
from coord.client.work_keys.old_ids import ItemRule
from coord.client.work_keys.queue_keys import get_oldest, oldest_of, returned_of
from coord.errors import Compacted, PermissionDenied
from coord.protocol.queues.layout import (
    DELAY_S_MAX,
    DELAYED,
    END,
    FIRST,
    HELD_ITEM,
    HELD_OWNER,
    RECORDS,
    SET_ASIDE,
    delayed_id,
    due_time_s,
    gap_for,
    id_of,
    is_item,
    put_time_s,
    timed_id,
)
from coord.types import KeyValue, prefix_end

_FIRST_KEYS: Final = 100
"""How many keys at the start of a range are checked for keys that are not items."""
_SHORT_KEYS: Final = 30
"""A queue with at most this many keys is read whole, which costs less than counting each of its ten ranges."""
_CLOCK_AHEAD_S: Final = 86_400
"""How far the time in an item's id, which is from its producer's clock, is expected to be ahead at most."""
_RUN_START: Final = timed_id(1_767_225_600 * 10**6)
"""The id for the start of 2026, before which no release put the time into ids."""
_READS_MAX: Final = 64
_INTERVALS_MAX: Final = 32
"""Each range takes two operations of a transaction, of which a node allows 128 by default."""

_Range = tuple[bytes, bytes, RangeOptions]
"""The start and the end of a key range, both without the queue's prefix, and what is needed of its keys."""
_RANGES_OF_KEYS: Final[list[_Range]] = [
    (RECORDS + DELAYED, prefix_end(RECORDS + DELAYED), {"limit": 1, "keys_only": True}),
    (HELD_ITEM, prefix_end(HELD_ITEM), {"keys_only": True}),
    (HELD_OWNER, prefix_end(HELD_OWNER), {"keys_only": True}),
]


@frozen
class QueueCounts:
    """How many items a queue has, at one revision; made by `Queue.counts`."""

    waiting: int
    """The number of items that a worker could take now."""
    delayed: int
    running: int
    set_aside: int
    oldest_age_s: float | None
    """How long the oldest waiting item has waited, in seconds. None if none waits, or if that is not known."""


def counts_at(prefix: bytes, now_s: float) -> Steps[QueueCounts]:
    """Count the items of the queue under `prefix`.

    `now_s` is the Unix time that decides which delayed items are due.
    """
    ranges: list[_Range] = [
        (DELAYED, END, {"count_only": True}),
        (delayed_id(now_s), delayed_id(now_s + DELAY_S_MAX + 1), {"count_only": True}),
        (SET_ASIDE + FIRST, SET_ASIDE + END, {"count_only": True}),
        *_RANGES_OF_KEYS,
    ]
    rule = ItemRule(prefix)
    found = (yield from _read_short(rule, ranges)) or (yield from _read_with_waiting(rule, ranges, now_s))
    dated, delayed, aside, records, held, owners, *pages = found
    returned = returned_of(prefix, held, owners)
    waiting = sum(page.count for page in pages) + dated.count - delayed.count + len(returned)
    times_s = [due_time_s(id_of(kv)) for kv in records.kvs[:1] if is_item(kv, prefix + RECORDS)]
    times_s = [one for one in times_s if one <= now_s]
    for kv in returned[:1] + [kv for kv in oldest_of(pages, 1) if rule.is_item(kv)]:
        if (time_s := (yield from _written_at(kv))) is not None:
            times_s.append(time_s)
    age_s = max(now_s - min(times_s), 0.0) if waiting and times_s else None
    return QueueCounts(waiting, delayed.count, held.count - len(returned), aside.count, age_s)


def _read_short(rule: ItemRule, ranges: list[_Range]) -> Steps[list[RangeResponse]]:
    """Return what `_read_with_waiting` does, from one read of all keys. Return nothing if there are too many keys."""
    prefix = rule.prefix
    options: RangeOptions = {"range_end": prefix_end(prefix), "limit": _SHORT_KEYS, "keys_only": True}
    try:
        whole = yield from ask_once(requests.range_(prefix, options, 0))
    except PermissionDenied:
        return []  # the user may still be allowed to read the queue's own ranges
    if whole.more:
        return []
    names = [kv.key[len(prefix) :] for kv in whole.kvs]
    parts = [whole.kvs[bisect_left(names, start) : bisect_left(names, end)] for start, end, _ in ranges]
    yield from rule.learn(whole.kvs)
    waiting = list(filter(rule.is_item, whole.kvs[: bisect_left(names, DELAYED)]))
    return [RangeResponse(whole.header, kvs, more=False, count=len(kvs)) for kvs in (*parts, waiting)]


def _read_with_waiting(rule: ItemRule, ranges: list[_Range], now_s: float) -> Steps[list[RangeResponse]]:
    """Read the `ranges`, and in the same transaction count the queue's waiting items and find the oldest.

    Returns the results for `ranges`, followed by the count and the oldest key of each range that holds waiting items.
    Other keys, such as those of a nested queue, may lie in these ranges. The transaction is then repeated without them.

    A long queue is not read to find those keys. Ids begin with the time of their put, so the items form one run that
    ends near the id for `now_s`. Other keys thus come first in the range that has this run, or in the range above it.
    """
    prefix = rule.prefix
    gets = [op.get(prefix + start, **options | {"range_end": prefix + end}) for start, end, options in ranges]
    run_end = prefix + timed_id(int((now_s + _CLOCK_AHEAD_S) * 1e6))
    intervals = [(prefix + FIRST, run_end), (run_end, prefix + DELAYED)]
    for _ in range(_READS_MAX):
        oldest = [get_oldest(start, end, 1, keys_only=True) for start, end in intervals]
        first = [op.get(start, range_end=end, limit=_FIRST_KEYS, keys_only=True) for start, end in intervals]
        pages = ranges_of((yield from ask_once(requests.txn([], first + gets + oldest, []))))
        first_pages, pages = pages[: len(first)], pages[len(first) :]
        narrowed: list[tuple[bytes, bytes]] = []
        for (start, end), first_page, oldest_page in zip(intervals, first_pages, pages[len(gets) :], strict=True):
            seen = list(first_page.kvs)
            yield from rule.learn(seen + list(oldest_page.kvs))
            if all(map(rule.is_item, seen)):
                seen += oldest_page.kvs
            elif first_page.more and all(is_item(kv, prefix) and not rule.is_item(kv) for kv in seen):
                # A program may have any number of its own keys with old ids, so skip to where items can be.
                if (after := seen[-1].key + b"\0") < prefix + _RUN_START:
                    after = prefix + _RUN_START
                elif after > run_end:
                    after = end
                narrowed += [(after, end)] if after < end else []
                continue
            narrowed += _around_foreign_keys(rule, start, end, seen)
        if narrowed == intervals or len(narrowed) > _INTERVALS_MAX:
            break
        intervals = narrowed
    return pages


def _around_foreign_keys(
    rule: ItemRule, start: bytes, end: bytes, seen: list[KeyValue]
) -> Iterator[tuple[bytes, bytes]]:
    """Split a key range at those of the `seen` keys that are not items, and yield the parts that may hold items."""
    has_items = False
    for kv in seen:
        if rule.is_item(kv):
            has_items = True
        elif kv.key >= start:
            gap_start, gap_end = gap_for(rule.prefix, kv.key)
            if has_items:
                yield start, gap_start
            start, has_items = gap_end, False
    if start < end:
        yield start, end


def _written_at(kv: KeyValue) -> Steps[float | None]:
    """Return the Unix time at which an item was written, or None if that is unknown.

    The cluster knows the time until the revision is compacted. After that, the only source is the producer's clock,
    which is encoded in the item's id.
    """
    with suppress(Compacted):
        for version in (yield from ask_once(history.history(kv.key, kv.mod_revision, 1))).versions:
            if version.time_ms:
                return version.time_ms / 1000
    return put_time_s(id_of(kv))
