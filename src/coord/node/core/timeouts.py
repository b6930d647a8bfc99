"""How long a member waits for another one. All of it follows from the two timers of the settings (S45)."""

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
"""The default timers, and all fixed timeouts, allow for this round trip."""
_HELLO_ROUND_TRIPS: Final = 10
"""TCP, TLS, the WebSocket and the hello take up to five. The other member dials back before it answers (S1)."""


@frozen
class PeerTimeouts:
    """The manual asks for a heartbeat interval of one round trip, and an election timeout of ten."""

    heartbeat_s: float
    election_s: float

    @property
    def dial_s(self) -> float:
        """For connecting and the handshakes, or for a whole probe: twice the round trips of a dial and its hello."""
        return max(PEER_DIAL_TIMEOUT_S, 2 * self.election_s)

    @property
    def hello_s(self) -> float:
        """For a hello, or its answer, on an open link. It is long, since pings tell a busy member from a dead one."""
        return PEER_HELLO_TIMEOUT_S * self.dial_s / PEER_DIAL_TIMEOUT_S

    @property
    def probe_s(self) -> float:
        """For a probe that holds up a start, or the answer to a hello.

        Its five round trips may take 250 ms each, whatever the timers: a guard that hears nothing lets a member pass.
        It is below `dial_s`, because the first releases wait only so long for a member that dials back.
        """
        return 0.75 * self.dial_s

    @property
    def connect_s(self) -> float:
        """For the name and TCP alone. TCP retries ever more rarely, and would miss a member's `listen_s`."""
        return max(PEER_DIAL_TIMEOUT_S, 4 * self.heartbeat_s)

    @property
    def listen_s(self) -> float:
        """How long a member waits at its start for the hellos of members that it does not know (S34).

        A single node waits too. So this ignores the election timeout, which is often raised for a slow disk.
        """
        return 1.5 * PEER_REDIAL_S_MAX + _HELLO_ROUND_TRIPS * max(0.0, self.heartbeat_s - _ROUND_TRIP_S_DEFAULT)

    @property
    def break_s(self) -> float:
        """A quorum that confirms no read for so long has had a break (S49). An election or a quick restart is none."""
        return 5 * max(self.election_s, 1.0)

    @property
    def pings(self) -> PingTimeouts:
        """A link outlasts any silence that Raft does."""
        return PingTimeouts(PEER_PING_IDLE_S, max(PEER_PING_TIMEOUT_S, self.election_s))

    @property
    def slack_s(self) -> float:
        """What to add to a fixed wait for another member's answer. It is 0 with the default timers.

        A client waits meanwhile, so the election timeout alone stands for a round trip of one second at most.
        """
        round_trip_s = max(self.heartbeat_s, min(self.election_s / 10, 1.0))
        return 2 * max(0.0, round_trip_s - _ROUND_TRIP_S_DEFAULT)
