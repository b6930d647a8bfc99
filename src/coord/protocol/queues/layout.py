"""The layout of a queue's keys. Pure.

An item is a key `name/ID` without a lease, where `ID` has 16 hex digits. Items are ordered by their create revisions. A
worker that claims an item moves it below `name/held/`.

A delayed item stays among the waiting ones, under an id that begins with `ffff` and encodes when it is due. A search
can therefore skip all delayed items at no cost.

Releases up to 0.4 chose random ids, which a program's own keys can look like. Such an *old id* directly below the
queue's name is an item only while the queue's marker lacks the note `NO_OLD_IDS`, or if release 2.0 has put it back,
which keeps the id. Then `name/set-aside/ID` was deleted at the key's create revision. That shows only until the
revision is compacted, and nothing else sets the item apart from a program's key.

An item's *first id* stays in its record when its key changes. The text that a program gives as `id=` is the item's
*name*. Two keys link names and first ids. Workers of 2.0 leave those behind, so a name is taken only if its item
exists.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from typing import Final
from urllib.parse import quote_from_bytes

from attrs import asdict, fields_dict, frozen

from coord.protocol.markers import MARKER
from coord.types import KeyValue, prefix_end

RECORDS: Final = b"records/"
HELD_ITEM: Final = b"held/item-"
HELD_OWNER: Final = b"held/owner-"
HELD_RECORD: Final = b"held/record-"
SET_ASIDE: Final = b"set-aside/"
NAMES: Final = b"held/to-"
"""Release 2.0 spares these keys in a revert, because they are below `held/`, but neither reads nor watches them."""
TO_FIND: Final = NAMES + b"find-"
TO_SHOW: Final = NAMES + b"show-"
QUEUE_MARKER: Final = MARKER + b"queue"
NO_OLD_IDS: Final = b"no-old-ids"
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
ID_DIGITS: Final = 16
_FIRST_ID: Final = re.compile(rb'"first_id": ?"([0-9a-f]{16})"')
_BEYOND_ID: Final = re.compile(rb"[0-9a-f]{0,15}[^0-9a-f]|.{17}", re.DOTALL)
"""Matches the shortest prefix of a key's name which proves that the name is not an item id (16 hex digits)."""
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


def record_of(item_id: bytes, stored: bytes = b"") -> Record:
    """Decode a queue item's retry state (attempts, last error) from the value of its record.

    If that is missing or damaged, return the state of a new item, so that bad data never blocks the queue.
    """
    new = Record(item_id.decode())
    if not stored:
        return new
    try:
        found = {"overruns": 0} | json.loads(stored)
        record = Record(**{name: type(getattr(new, name))(found[name]) for name in fields_dict(Record)})
        record.encode()
    except KeyError, TypeError, ValueError, OverflowError, RecursionError:
        return new
    return record if is_id(record.first_id.encode()) else new


def first_id_in(record: bytes) -> bytes:
    """Return the first id in the value of a record, or nothing. This is much quicker than `record_of`."""
    return found[1] if (found := _FIRST_ID.search(record)) else b""


def is_id(text: bytes) -> bool:
    """Return whether `text` has the form of a queue item's id: 16 lowercase hex digits."""
    return _ID.fullmatch(text) is not None


def is_item(kv: KeyValue, prefix: bytes) -> bool:
    """Return whether a key is a queue item: `prefix` followed by an id, and without a lease.

    The keys of a lock's contenders can look the same, but they have a lease.
    """
    return not kv.lease and is_id(kv.key[len(prefix) :])


def is_old_id(text: bytes) -> bool:
    """Return whether `text` has the form of an id, but not one of those that releases after 0.4 choose."""
    return not (text.endswith(_TIMED) or text.startswith(DELAYED)) and is_id(text)


def markers_of(prefix: bytes) -> list[bytes]:
    """Return the keys that can be a queue's marker: the one below its prefix, and then the one beside it."""
    return [prefix + QUEUE_MARKER] + [prefix[:-1] + QUEUE_MARKER] * (not prefix.endswith(b"//"))


def takes_old_ids(prefix: bytes, markers: Collection[bytes]) -> bool:
    """Return whether keys with old ids are items of a queue, given the values of its markers."""
    return prefix.endswith(b"/" + SET_ASIDE) or (bool(markers) and NO_OLD_IDS not in markers)


def key_to_find(prefix: bytes, name: bytes) -> bytes:
    """Return the key whose value is the first id of the latest item with this name."""
    # The name is escaped, so that it cannot make the key look like a marker, or like a key of another recipe.
    return prefix + TO_FIND + quote_from_bytes(name, safe="").replace("~", "%7E").encode()


def key_to_show(prefix: bytes, first_id: bytes) -> bytes:
    """Return the key whose value is the id under which an item was put, followed by the item's name.

    The digits are reversed, which shuffles these keys. A sweep can then begin at a random one.
    """
    return prefix + TO_SHOW + first_id[::-1]


def id_of(kv: KeyValue) -> bytes:
    """Return the queue item id with which a key ends. The key is that of the item or of its retry state."""
    return kv.key[-ID_DIGITS:]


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


def gap_for(prefix: bytes, key: bytes) -> tuple[bytes, bytes]:
    """Return the key range to leave out in order to skip `key`.

    If the key is not an item id, the range also covers all keys that begin in the same way. For example, the keys of
    the queue `mail/bulk` sort among the ids of the queue `mail`, and there may be a million of them.
    """
    foreign = _BEYOND_ID.match(key, len(prefix))
    return (prefix + foreign[0], prefix_end(prefix + foreign[0])) if foreign else (key, key + b"\0")
