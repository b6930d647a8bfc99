"""The keys of a queue. Pure.

An item is a key `name/ID` without a lease, where `ID` has 16 hex digits. Create revisions give the order. A claim moves
the item below `name/held/`, where no `get` of 0.3 takes it.

Older releases find items only in these two places. So a delayed item stays among the waiting ones, under an id that
begins with `ffff` and says when it is due. They take it early, and this release skips all such items at no cost.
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
"""Ids lie between `FIRST` and this. Those of delayed items begin at `DELAYED`."""

DELAY_S_MAX: Final = 30 * 86_400
ERROR_BYTES_MAX: Final = 300
STOPS_MAX: Final = 3
"""An item that was handed back so often lets the others go first. A timeout around its work may cancel it for ever."""
_ID: Final = re.compile(rb"[0-9a-f]{16}")
_ID_DIGITS: Final = 16
_BEYOND_ID: Final = re.compile(rb"[0-9a-f]{0,15}[^0-9a-f]|.{17}", re.DOTALL)
"""The shortest beginning of a name that no id has."""
_INTERVALS_MAX: Final = 16
_TIMED: Final = b"c0d"
"""Ends an id that begins with the time of its put. Older releases draw all digits at random."""
_TICKS_PER_S: Final = 2**16


@frozen
class Record:
    """What is stored beside an item once it was claimed, delayed or set aside (S50)."""

    first_id: str
    """A delay changes the item's id. This one stays, and names its owner's key."""
    attempts: int = 0
    error: str = ""
    """How the last attempt has ended."""
    is_lost: bool = False
    """True if its worker has not ended the last attempt."""
    version: int = 0
    """Of the held item. A worker of 0.4 writes no record, so each later version is one of its attempts."""
    delay_s: float = 0.0
    stops: int = 0
    """How many claims in a row have handed it back."""
    overruns: int = 0
    """How often its work has outlasted the grace period of a stop. 0.5 neither writes nor keeps this."""

    def encode(self) -> bytes:
        """Return it as JSON."""
        stored = {name: value for name, value in asdict(self).items() if value or name != "overruns"}
        return json.dumps(stored, ensure_ascii=False, separators=(",", ":")).encode()


def record_of(item_id: bytes, *stored: KeyValue) -> Record:
    """Return the first stored record. One that is missing or damaged counts as new, so that it blocks nothing."""
    new = Record(item_id.decode())
    try:
        found = {"overruns": 0} | json.loads(stored[0].value)
        record = Record(**{name: type(getattr(new, name))(found[name]) for name in fields_dict(Record)})
        record.encode()
    except (LookupError, TypeError, ValueError, OverflowError, RecursionError):
        return new
    return record if is_id(record.first_id.encode()) else new


def is_id(text: bytes) -> bool:
    """Return whether `text` has the form of an id."""
    return _ID.fullmatch(text) is not None


def is_item(kv: KeyValue, prefix: bytes) -> bool:
    """Return whether a key is `prefix` and an id. The contenders of a lock can look the same, but have a lease."""
    return not kv.lease and is_id(kv.key[len(prefix) :])


def id_of(kv: KeyValue) -> bytes:
    """Return the id of an item or of its record."""
    return kv.key[-_ID_DIGITS:]


def timed_id(time_us: int) -> bytes:
    """Return the id of an item that is put at a Unix time. Copies keep no create revisions, but the order of keys."""
    return b"%013x%s" % (time_us % 2**52, _TIMED)


def put_time_s(item_id: bytes) -> float | None:
    """Return the time in a `timed_id`, or None for another id."""
    return int(item_id[: -len(_TIMED)], 16) / 1e6 if item_id.endswith(_TIMED) else None


def delayed_id(due_s: float, later_ticks: int = 0) -> bytes:
    """Return the id of an item that is due at a Unix time."""
    return b"%s%012x" % (DELAYED, min(max(int(due_s * _TICKS_PER_S) + 1 + later_ticks, 0), 2**48 - 1))


def due_time_s(item_id: bytes) -> float:
    """Return the time in a `delayed_id`."""
    return int(item_id[len(DELAYED) :], 16) / _TICKS_PER_S


def is_unused(prefix: bytes, item_id: bytes, but: bytes = b"") -> list[Compare]:
    """Return the conditions for a new id. A worker of 0.4 moves an item without looking at what it overwrites."""
    keys = (prefix + place + item_id for place in (b"", HELD_ITEM, SET_ASIDE))
    return [create_revision(key) == 0 for key in keys if key != but]


def put_with_record(prefix: bytes, item_id: bytes, value: bytes, record: Record) -> list[Operation]:
    """Return the writes of a delayed item, or of one that is set aside."""
    return [op.put(prefix + item_id, value), op.put(prefix + RECORDS + item_id, record.encode())]


def delete_with_record(prefix: bytes, key: bytes) -> list[Operation]:
    """Return the writes that remove an item, wherever it is."""
    item_id = key[-_ID_DIGITS:]
    place = HELD_RECORD if key == prefix + HELD_ITEM + item_id else RECORDS
    return [op.delete(key), op.delete(prefix + place + item_id)]


def waiting_intervals(prefix: bytes, passed: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Return where the waiting items are, without the keys `passed`, and without all that begin like a foreign one.

    The keys of the queue `mail/bulk` lie among the ids of `mail`, and there may be a million.
    """
    found: list[tuple[bytes, bytes]] = []
    start = prefix + FIRST
    end = prefix + DELAYED
    for key in sorted(passed):
        if start <= key < end and len(found) < _INTERVALS_MAX:
            foreign = _BEYOND_ID.match(key, len(prefix))
            found.append((start, prefix + foreign[0] if foreign else key))
            start = prefix_end(prefix + foreign[0]) if foreign else key + b"\0"
    return [(low, high) for low, high in [*found, (start, end)] if low < high]


def get_oldest(start: bytes, end: bytes, limit: int, *, keys_only: bool, revision: int = 0) -> Operation:
    """Return the read of the oldest keys of an interval. A filter would make the node visit all of them."""
    options: RangeOptions = {"range_end": end, "limit": limit, "keys_only": keys_only, "revision": revision}
    options |= {"sort_target": SortTarget.CREATE, "sort_order": SortOrder.ASCEND}
    return op.get(start, **options)


def checked_delay(seconds: float) -> float:
    """Return a delay. Raises `TypeError` or `ValueError`."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"a delay is a number of seconds, not {seconds!r:.40}")
    if not 0 <= seconds <= DELAY_S_MAX:
        raise ValueError(f"a delay is 0 to {DELAY_S_MAX} seconds (30 days), not {seconds!r:.40}")
    return seconds


def oldest_of(pages: list[RangeResponse], limit: int) -> list[KeyValue]:
    """Return the oldest keys of several intervals."""
    return sorted((kv for page in pages for kv in page.kvs), key=by_creation)[:limit]


def returned_of(prefix: bytes, held: RangeResponse, owners: RangeResponse) -> list[KeyValue]:
    """Return the held items without an owner, the oldest first.

    Each claim writes the item and its owner's key in one revision. That is all that a worker of 0.4 shows.
    """
    fences = {kv.create_revision for kv in owners.kvs if kv.lease}
    found = [kv for kv in held.kvs if is_item(kv, prefix + HELD_ITEM) and kv.mod_revision not in fences]
    return sorted(found, key=by_creation)


def by_creation(kv: KeyValue) -> int:
    """Return what orders the items."""
    return kv.create_revision
