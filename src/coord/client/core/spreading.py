"""Chooses a member for each frame of reads while the leader is busy. Pure.

A follower confirms a read by ReadIndex as the leader does (S8), so the choice decides only the speed. A frame is never
split, because a large one costs least for each read. One read at a time is timed on each connection, and a follower
that is far away, behind or overloaded gets none for a while.
"""

from __future__ import annotations

from typing import Final

from attrs import define

from coord.client.core.calls import Call, Connection
from coord.client.core.retry import ATTEMPT_TIMEOUT_S_MIN
from coord.protocol.ops import Method

_METHODS: Final = frozenset(map(int, (Method.RANGE, Method.RANGE_PAGE)))
_FRAMES_BEFORE_SPREADING: Final = 4
"""They show how fast the leader is. A client with fewer is not what keeps it busy."""
_READS_BEFORE_DIALING: Final = 1_000
"""A connection with TLS costs as much as some hundred reads."""
_SLOW_FACTOR: Final = 3
_SLOW_EXTRA_S: Final = 0.005
"""A follower is slow if it takes that many times as long as the leader, and this much more."""
_SMOOTHING: Final = 1 / 8
"""The weight of a new sample, as in TCP's estimate of the round trip."""
_REST_FACTOR: Final = 20
"""A slow follower rests so many times as long as it takes. So callers wait for it a twentieth of the time."""
_REST_S_MAX: Final = 5.0


def may_spread(call: Call) -> bool:
    """Return whether a follower may serve a call. Any further attempt goes to the leader."""
    return not (call.is_write or call.sends or call.is_done) and call.code in _METHODS


@define(eq=False)
class Spreading:
    """Lasts while the node of `leader` says that it is busy, and gets the client's calls."""

    leader: Connection
    members: int
    """How many there seem to be, by the client's endpoints."""
    _turn: int
    """Begins at random, so that clients do not move in step."""
    _frames: int = 0
    _reads: int = 0

    @property
    def wants_connections(self) -> bool:
        """True if this client reads enough to pay for a connection to each member."""
        return self._reads >= _READS_BEFORE_DIALING

    def choose(self, connections: list[Connection], reads: list[Call], now: float) -> Connection:
        """Return the connection for these reads."""
        self._frames += 1
        self._turn += 1
        self._reads += len(reads)
        chosen = self.leader
        # The leader gets the smallest share, because it also confirms the reads of the others.
        rounds, place = divmod(self._turn, self.members + 1)
        open_calls = len(reads) + sum(len(one.pending) for one in connections)
        is_due = place and self._frames > _FRAMES_BEFORE_SPREADING and 2 * open_calls >= chosen.spread_from
        if is_due and (followers := [one for one in connections if self._serves(one, now)]):
            chosen = followers[(self._turn - rounds) % len(followers)]
            # A follower that hangs must not cost a read the usual time of an attempt.
            deadline = now + ATTEMPT_TIMEOUT_S_MIN + self._slow_s
            for call in reads:
                call.is_spread = True
                if deadline < call.attempt_deadline:
                    call.attempt_deadline = deadline
        if chosen.timed_read is None:
            chosen.timed_read = reads[-1].id, now
        return chosen

    def heard(self, connection: Connection, now: float) -> None:
        """Judge a connection, if its timed read has ended."""
        if connection.timed_read is None or connection.timed_read[0] in connection.pending:
            return
        took_s = now - connection.timed_read[1]
        connection.timed_read = None
        before_s = connection.read_s or self.leader.read_s or took_s
        connection.read_s = before_s + _SMOOTHING * (took_s - before_s)
        if min(took_s, connection.read_s) > self._slow_s:
            connection.rests_until = now + min(_REST_FACTOR * connection.read_s, _REST_S_MAX)

    @property
    def _slow_s(self) -> float:
        return _SLOW_FACTOR * self.leader.read_s + _SLOW_EXTRA_S

    def _serves(self, connection: Connection, now: float) -> bool:
        if connection.member_id == self.leader.member_id or connection.rests_until > now or connection.is_degraded:
            return False
        return not connection.pending or connection.timed_read is None or now - connection.timed_read[1] <= self._slow_s
