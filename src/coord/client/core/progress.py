"""Gives calls more time while their answers arrive (S45). Pure.

A second request would share the narrow link with the first, and a retry after a timeout would start from nothing.

Only a whole message shows which calls it answers. So the client goes by what each call has asked for. One with a small
answer, such as a renewal, gains nothing by waiting behind a large one, and goes to another member as usual.
"""

from __future__ import annotations

from typing import Final

from coord.client.core.calls import Call, Connection
from coord.client.core.retry import ATTEMPT_TIMEOUT_S_MAX
from coord.protocol.ops import Method, Op
from coord.protocol.ranges import RangeRequest

_REFUSALS_MAX: Final = 3
"""A node answers each attempt by its deadline. Without this bound, other answers could prolong retries for ever."""
_SMALL_REQUESTS: Final = (Method.LEASE_KEEP_ALIVE, Method.LOCK_WAIT, Method.WATCH_CREATE, Method.WATCH_PROGRESS)
_PREV_KV_PLACES: Final[dict[int, int]] = {Op.PUT: 3, Op.DELETE_RANGE: 2}


def prolong_arriving(connection: Connection, now: float) -> None:
    """Move the deadlines of the calls whose answers may be arriving on a connection."""
    stalled_at = connection.partial_at + ATTEMPT_TIMEOUT_S_MAX
    if stalled_at <= now:
        return
    calls = [*connection.pending.values(), *connection.late.values()]
    arriving = list(filter(_is_bulk_read, calls))
    if not (arriving or connection.subscriptions):
        arriving = list(filter(_may_return_values, calls))
    for call in arriving:
        deadline = connection.partial_at + call.timeout
        # An earlier deadline means that the bytes came before the call was made.
        if deadline >= call.deadline and call.attempts < _REFUSALS_MAX:
            call.attempt_deadline = max(call.attempt_deadline, stalled_at)
            # S26: the release of a lock cannot be cancelled, so a write has to end in time.
            if not call.is_change:
                call.deadline = deadline


def _is_bulk_read(call: Call) -> bool:
    if call.code in (Method.RANGE, Method.RANGE_PAGE):
        asked = RangeRequest(*call.arguments)
        return bool(asked.range_end) and asked.limit != 1 and not asked.count_only
    return call.code in (Method.TXN, Method.SNAPSHOT)


def _may_return_values(call: Call) -> bool:
    if (place := _PREV_KV_PLACES.get(call.code)) is not None:
        return any(call.arguments[place : place + 1])
    return call.code == Op.TXN if call.is_write else call.code not in _SMALL_REQUESTS
