"""The frames that carry calls. Pure."""

from __future__ import annotations

from coord.client.core.calls import Call, Connection
from coord.protocol import client_protocol as protocol


def single_call_frame(call: Call, connection: Connection) -> bytes:
    """Do the same as the two functions below, without lists of one item."""
    bytes_max = connection.frame_bytes_max
    if not call.is_write:
        return protocol.requests_frame(((call.id, call.code, call.timeout_ms, call.arguments),), bytes_max)
    sequence = call.sequence
    client, low = (sequence.client_id, sequence.low) if sequence is not None else (0, 0)
    write = (call.number, call.code, call.guard, call.arguments)
    waits = [[0, *call.lock_wait]] if call.lock_wait and connection.has_lock_wait else ()
    return protocol.writes_frame(((call.id, call.timeout_ms),), (write,), client, low, bytes_max, waits)


def requests_frame(calls: list[Call], bytes_max: int) -> bytes:
    """Return the frame of calls that are no writes."""
    return protocol.requests_frame([(call.id, call.code, call.timeout_ms, call.arguments) for call in calls], bytes_max)


def writes_frame(calls: list[Call], bytes_max: int) -> bytes:
    """Return the frame of writes under one client id."""
    sequence = calls[0].sequence
    client, low = (sequence.client_id, sequence.low) if sequence is not None else (0, 0)
    ids = [(call.id, call.timeout_ms) for call in calls]
    writes = [(call.number, call.code, call.guard, call.arguments) for call in calls]
    waits = [[position, *call.lock_wait] for position, call in enumerate(calls) if call.lock_wait]
    # An older node gets the same write without the wait, so that a repeat is recognized on either kind (S18).
    is_known = waits and calls[0].connection is not None and calls[0].connection.has_lock_wait
    return protocol.writes_frame(ids, writes, client, low, bytes_max, waits if is_known else ())
