"""Spreads reads over the followers while the leader is busy, by choosing a member for each batch of reads. Pure.

A follower confirms a read with ReadIndex just as the leader does (S8), so the choice affects only speed. A batch is
never split, because large frames have the lowest cost per read. On each connection, one read at a time is timed. A
follower that is distant, lagging or overloaded gets no reads for a while.
"""

from __future__ import annotations

from typing import Final

from attrs import define

from coord.client.core.calls import Call, Connection
from coord.client.core.retry import ATTEMPT_TIMEOUT_S_MIN
from coord.protocol.ops import Method

_METHODS: Final = frozenset(map(int, (Method.RANGE, Method.RANGE_PAGE)))
_FRAMES_BEFORE_SPREADING: Final = 4
"""This many frames of reads go to the leader before any go to a follower.

They measure the leader's latency as a baseline. A client that sends fewer is not what keeps the leader busy."""
_READS_BEFORE_DIALING: Final = 1_000
"""The client only opens extra connections to followers after this many reads.

Opening a TLS connection costs as much as several hundred reads."""
_SLOW_FACTOR: Final = 3
_SLOW_EXTRA_S: Final = 0.005
"""A follower counts as slow if its reads take longer than `_SLOW_FACTOR` times the leader's latency plus this
margin."""
_SMOOTHING: Final = 1 / 8
"""The weight of a new sample in the moving average of read latency, as in TCP's round-trip estimate."""
_REST_FACTOR: Final = 20
"""A slow follower gets no reads for this many times its read latency.

Callers therefore spend only about a twentieth of the time waiting for it."""
_REST_S_MAX: Final = 5.0


def may_spread(call: Call) -> bool:
    """Return whether a call may go to a follower: only the first attempt of a range read may.

    Retries go to the leader.
    """
    return not (call.is_write or call.sends or call.is_done) and call.code in _METHODS


@define(eq=False)
class Spreading:
    """Distributes reads between the leader and the followers.

    An instance exists only while `leader` is the active connection, and its node reports that it is busy.
    """

    leader: Connection
    members: int
    """The estimated number of members, taken from the number of the client's endpoints."""
    _turn: int
    """The round-robin counter. It starts at a random value, so that clients do not all pick the same member at once."""
    _frames: int = 0
    _reads: int = 0

    @property
    def wants_connections(self) -> bool:
        """True if this client has made enough reads to justify a connection to each member."""
        return self._reads >= _READS_BEFORE_DIALING

    def choose(self, connections: list[Connection], reads: list[Call], now: float) -> Connection:
        """Choose the connection, to the leader or to a follower, on which this batch of reads is sent."""
        self._frames += 1
        self._turn += 1
        self._reads += len(reads)
        chosen = self.leader
        # Rotate over `members + 1` slots, of which the leader gets only one. It gets the smallest share of the reads,
        # because it also has to confirm the followers' reads with ReadIndex.
        rounds, place = divmod(self._turn, self.members + 1)
        open_calls = len(reads) + sum(len(one.pending) for one in connections)
        is_due = place and self._frames > _FRAMES_BEFORE_SPREADING and 2 * open_calls >= chosen.spread_from
        if is_due and (followers := [one for one in connections if self._serves(one, now)]):
            chosen = followers[(self._turn - rounds) % len(followers)]
            # Shorten the attempt deadline, so that a read sent to a hung follower is retried on the leader sooner than
            # usual.
            deadline = now + ATTEMPT_TIMEOUT_S_MIN + self._slow_s
            for call in reads:
                call.is_spread = True
                if deadline < call.attempt_deadline:
                    call.attempt_deadline = deadline
        if chosen.timed_read is None:
            chosen.timed_read = reads[-1].id, now
        return chosen

    def heard(self, connection: Connection, now: float) -> None:
        """Update a connection's average read latency, if the one read that is being timed on it has been answered.

        If the member turns out to be slow, no reads are diverted to it for a while.
        """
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
