"""Gives calls more time while their requests or answers are on a narrow link (S45). Pure.

A second request would share that link with the first, and a retry after a timeout would start from nothing.

A small call gains nothing by waiting behind a large one, so it goes to another member as usual. The size of an answer
is unknown in advance. The client goes by what each call has asked for, and by the start of the arriving message.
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
"""A copy of a shorter frame takes no bandwidth that matters."""
_FAILURES_MAX: Final = 3
"""Without this bound, a call that is refused each time, or whose link always breaks halfway, would never end."""
_SMALL_CALLS: Final = (
    Op.LEASE_REVOKE, Method.LEASE_KEEP_ALIVE, Method.LOCK_WAIT, Method.WATCH_CREATE, Method.WATCH_PROGRESS
)  # fmt: skip
_PREV_KV_PLACES: Final[dict[int, int]] = {Op.PUT: 3, Op.DELETE_RANGE: 2}


def prolong_arriving(connection: Connection, now: float) -> None:
    """Move the deadlines of the calls whose answers may be arriving on a connection, or wait behind what is."""
    if connection.partial_at + ATTEMPT_TIMEOUT_S_MAX <= now:
        return
    calls = connection.pending | connection.late
    first = calls.get(first_reply_id(connection.partial_start) or 0)
    # Events, a list or the answer to a call that has ended explain the bytes. Else any answer may be in this frame.
    is_explained = first is None or _is_bulk_read(first)
    for call in filter(_may_return_values, calls.values()):
        _prolong(call, connection.partial_at, stays=not is_explained or _is_bulk_read(call))


def note_sending(connection: Connection, open_ids: Iterable[int], now: float) -> None:
    """Handle a `ReceivingNotice`. A request that the node has already gains nothing from the progress of others."""
    known = connection.delivered_at
    connection.delivered_at = {number: known.get(number, connection.sending_at) for number in open_ids}
    connection.sending_at = now


def prolong_sending(connection: Connection, unsent: Iterable[Call]) -> None:
    """Move the deadlines of the calls that are on their way to a node, and of the `unsent` ones behind them."""
    if connection.sending_at == -NEVER:
        return
    # A lone call is sent by a shorter way, which does not measure it.
    if (first := next(iter(connection.pending.values()), None)) is not None and not first.frame_bytes:
        first.frame_bytes = len(encode(first.arguments))
    for number, call in (connection.pending | connection.late).items():
        moved_at = connection.delivered_at.get(number, connection.sending_at)
        _prolong(call, moved_at, stays=call.frame_bytes > LONG_FRAME_BYTES)
    # Repeats are no progress: in an outage, each window of writes would get a timeout of its own.
    if any(call.sends == 1 for call in connection.pending.values()):
        for call in unsent:
            _prolong(call, connection.sending_at, stays=False)


def _prolong(call: Call, moved_at: float, *, stays: bool) -> None:
    """Count the timeout from `moved_at`. With `stays`, no other member is asked meanwhile."""
    # S26: the release of a lock cannot be cancelled, so it has to end in time.
    if call.is_shielded or call.code in _SMALL_CALLS or call.attempts + call.lost_links >= _FAILURES_MAX:
        return
    # An earlier deadline means that the bytes moved before the call was made.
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
