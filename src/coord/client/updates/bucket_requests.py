"""The transactions that read, spend from and sweep the buckets of rate limits, and their answers. Pure.

An answer has the values of all buckets, unless the units were spent. So only a refusal can be too large to keep (S18).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import batched
from typing import Any, Final

from coord.client import op, requests
from coord.client.requests import Request
from coord.client.responses import RangeResponse, TxnResponse
from coord.client.txn import Operation, mod_revision, value
from coord.client.updates import buckets
from coord.client.updates.buckets import Spent, text_of
from coord.client.updates.turns import Seen
from coord.protocol.ops import Op
from coord.types import KeyValue

_DELETE_BYTES: Final = 320
"""The most that one delete of a sweep adds to the two copies of its key: each may get a namespace of 128 bytes."""


def read(keys: Sequence[bytes]) -> Request[TxnResponse]:
    """Read the buckets at one revision."""
    return requests.txn([], _gets(keys), [])


def compare_and_set(keys: Sequence[bytes], seen: Sequence[Seen], spent: Sequence[Spent]) -> Request[TxnResponse]:
    """Write the new values if no bucket has changed. Otherwise read the buckets."""
    unchanged = [mod_revision(key) == one.mod_revision for key, one in zip(keys, seen, strict=True)]
    puts = [op.put(key, text_of(one.full_at_ns)) for key, one in zip(keys, spent, strict=True)]
    return requests.txn(unchanged, puts, _gets(keys))


def add(keys: Sequence[bytes], now_ns: int, spent: Sequence[Spent]) -> Request[TxnResponse]:
    """Spend the units if every bucket has room for them, whoever has written meanwhile. Otherwise read the buckets."""
    writes = [
        op.txn(
            when=[value(key) > text_of(now_ns)],
            then=[Operation(Op.PUT, requests.add_arguments(key, one.cost_ns))],
            orelse=[op.put(key, text_of(now_ns + one.cost_ns))],
        )
        for key, one in zip(keys, spent, strict=True)
    ]
    # No compare of a value holds for an absent key. So each level asks whether one bucket lacks room, not if it has it.
    first, *others = ([value(key) > text_of(one.latest_ns)] for key, one in zip(keys, spent, strict=True))
    for lacks_room in others:
        writes = [op.txn(when=lacks_room, then=_gets(keys), orelse=writes)]
    return requests.txn(first, _gets(keys), writes)


def added(response: TxnResponse, now_ns: int, spent: Sequence[Spent]) -> tuple[bool, list[Seen]]:
    """Return whether the transaction of `add` has spent the units, and what the buckets hold now."""
    level: Any = response
    for _ in spent[1:]:
        if not level.succeeded:
            (level,) = level.responses
    if level.succeeded:
        return False, found(level)
    values = [
        write.responses[0].prev_kv.value if write.succeeded else text_of(now_ns + one.cost_ns)
        for write, one in zip(level.responses, spent, strict=True)
    ]
    return True, [Seen(text, response.header.revision) for text in values]


def found(response: TxnResponse) -> list[Seen]:
    """Return the buckets that a transaction has read."""
    return [Seen.of(one.kvs[0] if one.kvs else None) for one in response.responses if isinstance(one, RangeResponse)]


def page(start: bytes, end: bytes, limit: int) -> Request[RangeResponse]:
    """Read the next buckets. Unlike a range, a page does not count all keys up to the end."""
    return requests.range_page(start, {"range_end": end, "limit": limit}, 0)


def deletes(kvs: Sequence[KeyValue], now_ns: int, ops_max: int, bytes_max: int) -> list[Request[TxnResponse]]:
    """Return the writes that delete the full buckets, unless they are used meanwhile.

    They are writes of their own, because a put beside a delete would pass for a worker's, and use the allowance (S16).
    """
    full = [kv for kv in kvs if buckets.is_full(kv.value, now_ns)]
    each = [op.txn(when=[mod_revision(kv.key) == kv.mod_revision], then=[op.delete(kv.key)]) for kv in full]
    fitting = bytes_max // (_DELETE_BYTES + 2 * max((len(kv.key) for kv in full), default=0))
    return [requests.txn([], some, []) for some in batched(each, max(min(ops_max - 1, fitting), 1), strict=False)]


def _gets(keys: Sequence[bytes]) -> list[Operation]:
    return [op.get(key) for key in keys]
