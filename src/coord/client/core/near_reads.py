"""Sends serializable reads to a nearby member when the active connection goes to a distant one. Pure.

Each such read carries the highest revision that the client has seen (S29), so the choice of member affects only speed.
A connection's round-trip time is first measured with its hello. Probes update it later, but only while the program
makes serializable reads.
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
"""The least saving in round-trip time for which reads go to a nearer member.

A follower learns of a write a few milliseconds after the leader, which would cancel out a smaller saving."""
_PROBE_INTERVAL_S: Final = 2.0
_SAMPLES: Final = 3
"""How many round-trip samples are kept per connection. The minimum is used, because load only ever adds delay."""


@define(eq=False)
class NearReads:
    """Measures the round-trip time of each connection, and picks the nearest one for serializable reads."""

    core: ClientCore
    is_used: bool = False
    """True once the program has made a serializable read while the active connection had a long round-trip time."""
    _next_probe_at: float = -NEVER

    @property
    def wants_connection(self) -> bool:
        """True if it is worth dialing other members, because all working connections have a long round-trip time."""
        serving = [_round_trip_s(one) for one in self.core.connections if not one.has_failed]
        return self.is_used and min(serving, default=0.0) >= _GAIN_S_MIN

    def is_worth_keeping(self, connection: Connection) -> bool:
        """Return whether a connection is useful for reads because it is much nearer than all other working ones."""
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
        """Queue a latency probe on each connection if the probe interval has passed, and return whether it did so.

        With fewer than two connections there is nothing to compare, so nothing is probed.
        """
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
    # Check whether the member lags behind the others. A partitioned member still answers quickly, so a program that
    # only reads would otherwise get its stale data forever.
    connection.is_behind = reply[1] < revision
    connection.probed_revision = reply[1]
    # Record the probe's round-trip time, unless a large message was arriving meanwhile. The probe's answer was then
    # queued behind that message, so its delay does not reflect the distance to the node.
    if connection.partial_at < sent_at:
        connection.round_trips_s = (*connection.round_trips_s, connection.heard_at - sent_at)[-_SAMPLES:]


def _round_trip_s(connection: Connection) -> float:
    return min(connection.round_trips_s)


def _is_nearer(one: Connection, other: Connection) -> bool:
    other_s = _round_trip_s(other)
    return _round_trip_s(one) <= min(other_s / 2, other_s - _GAIN_S_MIN)
