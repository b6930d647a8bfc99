"""Extends the deadlines of calls whose requests or answers are still being transferred over a slow link (S45). Pure.

Retrying such a call would not help: a second copy would compete for the same bandwidth, and a retry after a timeout
would restart the transfer.

A small call gains nothing by waiting behind a large one, so it is retried on another member as usual. The size of an
answer is not known in advance, so the client guesses it from what each call asked for, and from the first bytes of the
arriving message.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from coord.client.core.calls import NEVER, Call, Connection
from coord.client.core.retry import ATTEMPT_TIMEOUT_S_MAX
from coord.codec import encode
from coord.protocol.client_protocol import first_reply_id
from coord.protocol.ops import Method, Op
from coord.protocol.ranges import RangeRequest

LONG_FRAME_BYTES: Final = 4096
"""Frames above this size count as large. A smaller one can be sent twice without using significant bandwidth."""
_FAILURES_MAX: Final = 3
"""After this many refusals or lost connections, a call's deadline is no longer extended.

Otherwise a call that is always refused, or whose connection always breaks halfway, would never end."""
_SMALL_CALLS: Final = (
    Op.LEASE_REVOKE,
    Method.LEASE_KEEP_ALIVE,
    Method.LOCK_WAIT,
    Method.DEAL,
    Method.WATCH_CREATE,
    Method.WATCH_PROGRESS,
)
_PREV_KV_PLACES: Final[dict[int, int]] = {Op.PUT: 3, Op.DELETE_RANGE: 2}


def prolong_arriving(connection: Connection, now: float) -> None:
    """Extend the deadlines of calls whose answers may be in the message that is arriving, or queued behind it."""
    if connection.partial_at + ATTEMPT_TIMEOUT_S_MAX <= now:
        return
    calls = connection.pending | connection.late
    first = calls.get(first_reply_id(connection.partial_start) or 0)
    # Decide whether we know why the message that is slowly arriving is large. We do if it holds watch events, or starts
    # with the answer to a bulk read or to a call that has already ended. Otherwise any pending call's answer could be
    # the large one, so none of them is retried on another node.
    is_explained = first is None or _is_bulk_read(first)
    for call in filter(_may_return_values, calls.values()):
        _prolong(call, connection.partial_at, stays=not is_explained or _is_bulk_read(call))


def note_sending(connection: Connection, open_ids: Iterable[int], now: float) -> None:
    """Record a node's `ReceivingNotice`, which says that large requests of this client are still arriving.

    `open_ids` are the requests that the node has received in full. Further notices do not extend their deadlines.
    """
    known = connection.delivered_at
    connection.delivered_at = {number: known.get(number, connection.sending_at) for number in open_ids}
    connection.sending_at = now


def prolong_sending(connection: Connection, unsent: Iterable[Call]) -> None:
    """Extend the deadlines of calls that are still being uploaded to a node, and of the `unsent` calls behind them."""
    if connection.sending_at == -NEVER:
        return
    # A single call is sent by a fast path that does not record its size, so compute the size here.
    if (first := next(iter(connection.pending.values()), None)) is not None and not first.frame_bytes:
        first.frame_bytes = len(encode(first.arguments))
    for number, call in (connection.pending | connection.late).items():
        moved_at = connection.delivered_at.get(number, connection.sending_at)
        _prolong(call, moved_at, stays=call.frame_bytes > LONG_FRAME_BYTES)
    # Extend the deadlines of the calls that are queued behind an upload only while some pending call is on its first
    # attempt. If uploading retries counted as progress too, each successive batch of writes would get a fresh timeout
    # during an outage.
    if any(call.sends == 1 for call in connection.pending.values()):
        for call in unsent:
            _prolong(call, connection.sending_at, stays=False)


def _prolong(call: Call, moved_at: float, *, stays: bool) -> None:
    """Restart a call's timeout from `moved_at`, the last time at which data was transferred.

    With `stays`, also postpone the retry on another member.
    """
    # Never extend a shielded call, such as the release of a lock. Its caller cannot cancel it, so it must end on time
    # (S26).
    if call.is_shielded or call.code in _SMALL_CALLS or call.attempts + call.lost_links >= _FAILURES_MAX:
        return
    # Restart the call's timeout from the last data transfer, but never shorten it. An earlier deadline would mean that
    # the transfer happened before this call was made.
    if (deadline := moved_at + call.timeout) >= call.deadline:
        call.deadline = deadline
        if stays:
            call.attempt_deadline = max(call.attempt_deadline, moved_at + ATTEMPT_TIMEOUT_S_MAX)


def _is_bulk_read(call: Call) -> bool:
    if call.code in (Method.RANGE, Method.RANGE_PAGE):
        asked = RangeRequest(*call.arguments)
        return bool(asked.range_end) and asked.limit != 1 and not asked.count_only
    return call.code in (Method.TXN, Method.SNAPSHOT)


def _may_return_values(call: Call) -> bool:
    if (place := _PREV_KV_PLACES.get(call.code)) is not None:
        return any(call.arguments[place : place + 1])
    return call.code == Op.TXN or not call.is_change
