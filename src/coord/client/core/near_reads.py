"""Chooses a near member for serializable reads, if the member for all other calls is far away. Pure.

Each such read names the revision that the client has seen (S29), so the choice decides only the speed. The hello gives
the first round trip of a connection. Probes give later ones, but only while the program makes serializable reads.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from attrs import define

from coord.client.core.calls import NEVER, Connection
from coord.client.core.client_core import ClientCore
from coord.protocol.client_protocol import Frame
from coord.protocol.ops import Method

_GAIN_S_MIN: Final = 0.01
"""A follower learns of a write some milliseconds after the leader, so a smaller gain is none."""
_PROBE_INTERVAL_S: Final = 2.0
_SAMPLES: Final = 3
"""The least of so many round trips counts, because load only adds to them."""


@define(eq=False)
class NearReads:
    """Measures and compares the connections of a client."""

    core: ClientCore
    is_used: bool = False
    """The program has made a serializable read while its active connection was far."""
    _next_probe_at: float = -NEVER

    @property
    def wants_connection(self) -> bool:
        """True if a member without a connection could be much nearer than those with one."""
        serving = [_round_trip_s(one) for one in self.core.connections if not one.has_failed]
        return self.is_used and min(serving, default=0.0) >= _GAIN_S_MIN

    def is_worth_keeping(self, connection: Connection) -> bool:
        """Return whether a connection is much nearer than all others that serve."""
        others = [one for one in self.core.connections if one is not connection and not one.has_failed]
        return self.is_used and not connection.has_failed and all(_is_nearer(connection, one) for one in others)

    def choose(self, now: float) -> Connection | None:
        """Return the connection for a serializable read; None means the active one."""
        active = self.core.active
        if active is not None and _round_trip_s(active) < _GAIN_S_MIN:
            return None
        self.is_used |= active is not None
        usable = (
            one
            for one in self.core.connections
            if not (one.is_degraded or one.is_behind) and one.rests_until <= now and one.capacity
        )
        nearest = min(usable, key=_round_trip_s, default=None)
        return nearest if nearest is not None and (active is None or _is_nearer(nearest, active)) else None

    def probe(self, now: float) -> bool:
        """Queue a probe on each connection if it is time for that, and return whether it was."""
        if now < self._next_probe_at or len(self.core.connections) < 2:
            return False
        self._next_probe_at = now + _PROBE_INTERVAL_S
        revision = max(one.probed_revision for one in self.core.connections)
        for connection in self.core.connections:
            if all(method != Method.WATCH_CANCEL for method, _ in connection.own_requests.values()):
                number = self.core.next_id()
                connection.queue_probe(number)
                connection.own_requests[number] = Method.WATCH_CANCEL, partial(_note_answer, connection, now, revision)
        return True


def _note_answer(connection: Connection, sent_at: float, revision: int, _: Frame, reply: Any) -> None:
    # A member that is cut off answers fast. A program that only reads would get its old data for ever.
    connection.is_behind = reply[1] < revision
    connection.probed_revision = reply[1]
    # An answer that has waited behind a large one says nothing of the distance.
    if connection.partial_at < sent_at:
        connection.round_trips_s = (*connection.round_trips_s, connection.heard_at - sent_at)[-_SAMPLES:]


def _round_trip_s(connection: Connection) -> float:
    return min(connection.round_trips_s)


def _is_nearer(one: Connection, other: Connection) -> bool:
    other_s = _round_trip_s(other)
    return _round_trip_s(one) <= min(other_s / 2, other_s - _GAIN_S_MIN)
