"""What a job keeps of the marks that it drops, so that it can refuse their periods and ids (S50). Pure.

One newest forgotten period would not do. If a single node and its callers share a wrong date for some hours, that
period would lie in the future, and stop the job until then. So a job keeps a few spans, and a jump of the date stays
a gap between two of them.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import Final

from coord.client.layout.records import unreadable
from coord.types import KeyValue

PERIODS: Final = b"forgotten/periods"
_IDS: Final = b"forgotten/ids/"
_SPANS_MAX: Final = 8
_DIGEST_BYTES: Final = 8
_DIGESTS_MAX: Final = 256
"""In each of 4096 keys. A run rewrites one key, so each stays small."""

Span = tuple[int, int]
"""The ends of the first and the last forgotten period, in Unix seconds.

By their starts, a day that still lasts would be older than the minutes that another schedule has forgotten.
"""


def spans_in(found: Sequence[KeyValue]) -> list[Span]:
    """Return the spans in the key `PERIODS`, if it was found. Raises `ValueError`, since a guess could repeat a job."""
    if not found:
        return []
    with suppress(ValueError, TypeError, OverflowError, RecursionError):
        return [(int(first), int(last)) for first, last in json.loads(found[0].value)]
    raise unreadable(found[0], "periods")


def encode(spans: Sequence[Span]) -> bytes:
    """Return the value of the key `PERIODS`."""
    return json.dumps(spans, separators=(",", ":")).encode()


def with_periods(spans: Sequence[Span], ends: Iterable[int]) -> list[Span]:
    """Return spans that cover some more periods. The first begins at 0, because 0.4 has kept nothing of its drops."""
    joined = list(spans)
    for end in ends:
        joined = sorted([*joined, (end if joined else 0, end)])
        if len(joined) > _SPANS_MAX:
            _, at = min((joined[at + 1][0] - joined[at][1], at) for at in range(len(joined) - 1))
            joined[at : at + 2] = [(joined[at][0], max(joined[at][1], joined[at + 1][1]))]
    return joined


def has_period(spans: Sequence[Span], end: int, now_s: float) -> bool:
    """Return whether a period may be forgotten. A span that has yet to begin says nothing about earlier periods."""
    return any(first <= max(end, now_s) and end <= last for first, last in spans)


def key_of_id(run_id: bytes) -> bytes:
    """Return the key, below the job's prefix, that has the digest of an id once its mark is dropped."""
    return _IDS + _digest(run_id).hex()[:3].encode()


def with_id(found: Sequence[KeyValue], run_id: bytes) -> bytes:
    """Return the new value of an id's key."""
    return b"".join([*_digests_in(found), _digest(run_id)][-_DIGESTS_MAX:])


def has_id(found: Sequence[KeyValue], run_id: bytes) -> bool:
    """Return whether an id's key has its digest."""
    return _digest(run_id) in _digests_in(found)


def _digest(run_id: bytes) -> bytes:
    return blake2b(run_id, digest_size=_DIGEST_BYTES).digest()


def _digests_in(found: Sequence[KeyValue]) -> list[bytes]:
    return [kv.value[at : at + _DIGEST_BYTES] for kv in found for at in range(0, len(kv.value), _DIGEST_BYTES)]
