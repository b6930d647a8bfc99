"""The layout of a queue's keys. Pure.

An item is a key `name/ID` without a lease, where `ID` has 16 hex digits. Items are ordered by their create revisions. A
worker that claims an item moves it below `name/held/`.

A delayed item stays among the waiting ones, under an id that begins with `ffff` and encodes when it is due. A worker
can therefore skip all delayed items at no cost.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Final

from attrs import asdict, fields_dict, frozen

from coord.client import op
from coord.client.requests import RangeOptions
from coord.client.responses import RangeResponse
from coord.client.txn import Compare, Operation, create_revision
from coord.types import KeyValue, SortOrder, SortTarget, prefix_end

RECORDS: Final = b"records/"
HELD_ITEM: Final = b"held/item-"
HELD_OWNER: Final = b"held/owner-"
HELD_RECORD: Final = b"held/record-"
WAITING: Final = b"waiting/worker-"
SET_ASIDE: Final = b"set-aside/"
FIRST: Final = b"0"
DELAYED: Final = b"ffff"
END: Final = b"ffffg"
"""The exclusive upper bound of the ids of a queue's items, for range reads. `FIRST` is the lower bound.

The ids of delayed items come last, from `DELAYED` on."""

DELAY_S_MAX: Final = 30 * 86_400
ERROR_BYTES_MAX: Final = 300
STOPS_MAX: Final = 3
"""Once an item has been handed back unfinished this many times in a row, it is delayed so that others go first.

Otherwise an item whose work is always cancelled by a timeout could block the queue forever."""
_ID: Final = re.compile(rb"[0-9a-f]{16}")
_ID_DIGITS: Final = 16
_BEYOND_ID: Final = re.compile(rb"[0-9a-f]{0,15}[^0-9a-f]|.{17}", re.DOTALL)
"""Matches the shortest prefix of a key's name which proves that the name is not an item id (16 hex digits)."""
_INTERVALS_MAX: Final = 16
_TIMED: Final = b"c0d"
"""The suffix that marks an item id as starting with the time of its put. Items that older releases have stored
have fully random ids."""
_TICKS_PER_S: Final = 2**16


@frozen
class Record:
    """The retry state of a queue item, such as its number of attempts and its last error (S50).

    It is stored in a key of its own once a worker has taken the item, or the item was delayed or set aside.
    """

    first_id: str
    """The id that the queue item had when it was first put. Delaying an item gives it a new id.

    The key that shows which worker holds the item is named after this original id."""
    attempts: int = 0
    error: str = ""
    """The error with which the last attempt to process the item failed; empty if there was none."""
    is_lost: bool = False
    """True if the worker of the last attempt never reported an outcome, for example because it crashed.

    It is set when the item is claimed, and cleared when the worker reports a failure."""
    version: int = 0
    """The version of the item's key at the time when a worker last took the item and wrote this retry record.

    Release 0.4 rewrote the item's key but not the record, so each later version counts as one more attempt."""
    delay_s: float = 0.0
    stops: int = 0
    """How many times in a row a worker has handed the item back unfinished, without reporting a failure."""
    overruns: int = 0
    """How many times a worker that was shutting down did not finish this item within its grace period."""

    def encode(self) -> bytes:
        """Return the record as JSON."""
        stored = {name: value for name, value in asdict(self).items() if value or name != "overruns"}
        return json.dumps(stored, ensure_ascii=False, separators=(",", ":")).encode()


def record_of(item_id: bytes, *stored: KeyValue) -> Record:
    """Decode a queue item's retry state (attempts, last error) from the first key in `stored`.

    If that is missing or damaged, return the state of a new item, so that bad data never blocks the queue.
    """
    new = Record(item_id.decode())
    try:
        found = {"overruns": 0} | json.loads(stored[0].value)
        record = Record(**{name: type(getattr(new, name))(found[name]) for name in fields_dict(Record)})
        record.encode()
    except LookupError, TypeError, ValueError, OverflowError, RecursionError:
        return new
    return record if is_id(record.first_id.encode()) else new


def is_id(text: bytes) -> bool:
    """Return whether `text` has the form of a queue item's id: 16 lowercase hex digits."""
    return _ID.fullmatch(text) is not None


def is_item(kv: KeyValue, prefix: bytes) -> bool:
    """Return whether a key is a queue item: `prefix` followed by an id, and without a lease.

    The keys of a lock's contenders can look the same, but they have a lease.
    """
    return not kv.lease and is_id(kv.key[len(prefix) :])


def id_of(kv: KeyValue) -> bytes:
    """Return the queue item id with which a key ends. The key is that of the item or of its retry state."""
    return kv.key[-_ID_DIGITS:]


def timed_id(time_us: int) -> bytes:
    """Return the id for an item that is put at the Unix time `time_us`, so that ids sort by time.

    This preserves the queue's order in a copy of its keys, which does not keep the create revisions.
    """
    return b"%013x%s" % (time_us % 2**52, _TIMED)


def put_time_s(item_id: bytes) -> float | None:
    """Return the Unix time at which a queue item was put, as encoded in its id, or None if the id has no such time."""
    return int(item_id[: -len(_TIMED)], 16) / 1e6 if item_id.endswith(_TIMED) else None


def delayed_id(due_s: float, later_ticks: int = 0) -> bytes:
    """Return the id of an item that is due at a Unix time."""
    return b"%s%012x" % (DELAYED, min(max(int(due_s * _TICKS_PER_S) + 1 + later_ticks, 0), 2**48 - 1))


def due_time_s(item_id: bytes) -> float:
    """Return the Unix time at which a delayed queue item becomes due, as encoded in its id."""
    return int(item_id[len(DELAYED) :], 16) / _TICKS_PER_S


def is_unused(prefix: bytes, item_id: bytes, but: bytes = b"") -> list[Compare]:
    """Return the compares that check that no item of the queue has this id, ignoring the key `but`.

    An item's key depends on whether it is waiting, held by a worker, or set aside after failing. All three keys are
    checked, so that no later move of the item overwrites another.
    """
    keys = (prefix + place + item_id for place in (b"", HELD_ITEM, SET_ASIDE))
    return [create_revision(key) == 0 for key in keys if key != but]


def put_with_record(prefix: bytes, item_id: bytes, value: bytes, record: Record) -> list[Operation]:
    """Return the two puts that store a queue item and its retry state, as when it is delayed or set aside."""
    return [op.put(prefix + item_id, value), op.put(prefix + RECORDS + item_id, record.encode())]


def delete_with_record(prefix: bytes, key: bytes) -> list[Operation]:
    """Return the deletes for the queue item at `key` and its retry state, whether or not a worker holds it."""
    item_id = key[-_ID_DIGITS:]
    place = HELD_RECORD if key == prefix + HELD_ITEM + item_id else RECORDS
    return [op.delete(key), op.delete(prefix + place + item_id)]


def waiting_intervals(prefix: bytes, passed: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Return the key ranges that hold a queue's waiting items, with gaps for the keys to skip, `passed`."""
    found: list[tuple[bytes, bytes]] = []
    start = prefix + FIRST
    end = prefix + DELAYED
    for key in sorted(passed):
        if start <= key < end and len(found) < _INTERVALS_MAX:
            gap_start, gap_end = gap_for(prefix, key)
            found.append((start, gap_start))
            start = gap_end
    return [(low, high) for low, high in [*found, (start, end)] if low < high]


def gap_for(prefix: bytes, key: bytes) -> tuple[bytes, bytes]:
    """Return the key range to leave out in order to skip `key`.

    If the key is not an item id, the range also covers all keys that begin in the same way. For example, the keys of
    the queue `mail/bulk` sort among the ids of the queue `mail`, and there may be a million of them.
    """
    foreign = _BEYOND_ID.match(key, len(prefix))
    return (prefix + foreign[0], prefix_end(prefix + foreign[0])) if foreign else (key, key + b"\0")


def get_oldest(start: bytes, end: bytes, limit: int, *, keys_only: bool, revision: int = 0) -> Operation:
    """Return an operation that reads the `limit` oldest keys of a range, by create revision.

    It deliberately has no revision filter, which would make the node scan every key in the range.
    """
    options: RangeOptions = {"range_end": end, "limit": limit, "keys_only": keys_only, "revision": revision}
    options |= {"sort_target": SortTarget.CREATE, "sort_order": SortOrder.ASCEND}
    return op.get(start, **options)


def checked_delay(seconds: float) -> float:
    """Validate a delay in seconds, and return it. Raises `TypeError` or `ValueError`."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"a delay must be a number of seconds, not {seconds!r:.40}")
    if not 0 <= seconds <= DELAY_S_MAX:
        raise ValueError(f"a delay must be 0 to {DELAY_S_MAX} seconds (30 days), not {seconds!r:.40}")
    return seconds


def oldest_of(pages: list[RangeResponse], limit: int) -> list[KeyValue]:
    """Merge the results of several range reads, and return the `limit` keys that were created first."""
    return sorted((kv for page in pages for kv in page.kvs), key=by_creation)[:limit]


def returned_of(prefix: bytes, held: RangeResponse, owners: RangeResponse) -> list[KeyValue]:
    """Return the queue items whose worker is gone, so that others can take them, the oldest first.

    A worker takes an item by writing it (`held`) and a key under its own lease (`owners`) in one revision. An item is
    abandoned if no such key has its revision. They are matched by revision, because a worker of release 0.4 leaves no
    other link between them.
    """
    fences = {kv.create_revision for kv in owners.kvs if kv.lease}
    found = [kv for kv in held.kvs if is_item(kv, prefix + HELD_ITEM) and kv.mod_revision not in fences]
    return sorted(found, key=by_creation)


def by_creation(kv: KeyValue) -> int:
    """Return the sort key that gives the order of a queue's items: the create revision."""
    return kv.create_revision
