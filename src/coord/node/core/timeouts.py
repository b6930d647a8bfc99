"""Timeouts between members. All are derived from the heartbeat interval and the election timeout (S45)."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.limits import (
    PEER_DIAL_TIMEOUT_S,
    PEER_HELLO_TIMEOUT_S,
    PEER_PING_IDLE_S,
    PEER_PING_TIMEOUT_S,
    PEER_REDIAL_S_MAX,
)
from coord.transport.link import PingTimeouts

_ROUND_TRIP_S_DEFAULT: Final = 0.1
"""The network round-trip time that the default timers and all fixed timeouts are designed for."""
_HELLO_ROUND_TRIPS: Final = 10
"""The round trips that a handshake between two members can take.

TCP, TLS, the WebSocket upgrade and the hello take up to five. The other member dials back before it answers (S1), which
doubles that."""


@frozen
class PeerTimeouts:
    """Derives the timeouts for talking to other members from the two configured Raft timers.

    The manual tells operators to set the heartbeat interval to one network round trip, and the election timeout to ten.
    """

    heartbeat_s: float
    election_s: float

    @property
    def dial_s(self) -> float:
        """The timeout for connecting to a member and the transport handshakes, or for a whole probe.

        It allows twice the round trips that a dial and its hello need.
        """
        return max(PEER_DIAL_TIMEOUT_S, 2 * self.election_s)

    @property
    def hello_s(self) -> float:
        """The timeout for a hello, or the reply to it, on a link that is already open.

        It can be generous, because pings detect a dead member sooner, and a busy member should get time.
        """
        return PEER_HELLO_TIMEOUT_S * self.dial_s / PEER_DIAL_TIMEOUT_S

    @property
    def probe_s(self) -> float:
        """The timeout for a probe that delays this node's start, or its reply to another member's hello.

        Whatever the timers are, each of the probe's five round trips may take 250 ms, because a safety check that gets
        no reply lets the member pass.
        """
        return 0.75 * self.dial_s

    @property
    def connect_s(self) -> float:
        """The timeout for name resolution and the TCP connect alone.

        TCP backs off between its retries, so a longer attempt could miss the short time (`listen_s`) for which a
        starting member listens.
        """
        return max(PEER_DIAL_TIMEOUT_S, 4 * self.heartbeat_s)

    @property
    def listen_s(self) -> float:
        """How long a starting member listens for connections from members that it does not know about (S34).

        A single-node cluster waits too. So this does not grow with the election timeout, which operators often raise
        because of a slow disk.
        """
        return 1.5 * PEER_REDIAL_S_MAX + _HELLO_ROUND_TRIPS * max(0.0, self.heartbeat_s - _ROUND_TRIP_S_DEFAULT)

    @property
    def break_s(self) -> float:
        """If a quorum confirms no read for this long, the cluster's service counts as interrupted (S49).

        It is long enough that an election or a quick restart does not count.
        """
        return 5 * max(self.election_s, 1.0)

    @property
    def pings(self) -> PingTimeouts:
        """The ping timeouts of peer links. A link tolerates silence for at least one election timeout, as Raft does."""
        return PingTimeouts(PEER_PING_IDLE_S, max(PEER_PING_TIMEOUT_S, self.election_s))

    @property
    def slack_s(self) -> float:
        """Extra time to add to a fixed timeout for another member's reply. It is 0 with the default timers.

        The round-trip time is estimated from both timers. A client is waiting meanwhile, so the estimate from the
        election timeout is capped at one second.
        """
        round_trip_s = max(self.heartbeat_s, min(self.election_s / 10, 1.0))
        return 2 * max(0.0, round_trip_s - _ROUND_TRIP_S_DEFAULT)
