"""What a connection does: its traffic in the last seconds, its leases and its watches.

The connection adds to plain numbers for each frame. Rates need no clock there, because the node ends a period for all
connections with traffic at once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from attrs import define, field

Traffic = tuple[int, int, int]
"""`(requests, received_bytes, sent_bytes)`."""
NO_TRAFFIC: Final[Traffic] = (0, 0, 0)
_NEWEST_LEASES: Final = 1_024
"""These are never pruned, because their grants may not be applied yet."""


@define(eq=False)
class Activity:
    """The numbers are those of the current period. All sinks of a connection share one `Activity`."""

    requests: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0
    before: Traffic = NO_TRAFFIC
    """The period before."""
    leases: dict[int, None] = field(factory=dict)
    """Those that it has asked for or renewed. Some may have ended."""
    watches: int = 0
    is_open: bool = False
    """True while the client listener has the connection."""
    on_traffic: Callable[[Activity], None] | None = None
    """Called once, at the next bytes. So the node need not visit idle connections."""
    _leases_max: int = 2 * _NEWEST_LEASES

    @property
    def traffic(self) -> Traffic:
        """The sums of both periods."""
        requests, received_bytes, sent_bytes = self.before
        return requests + self.requests, received_bytes + self.received_bytes, sent_bytes + self.sent_bytes

    def add_bytes(self, received_bytes: int, sent_bytes: int) -> None:
        """Count what the connection has read or written."""
        self.received_bytes += received_bytes
        self.sent_bytes += sent_bytes
        if self.on_traffic is not None:
            self.on_traffic(self)
            self.on_traffic = None

    def end_period(self, lease_exists: Callable[[int], bool]) -> None:
        """Begin the next period. Ended leases are dropped when the table has doubled."""
        self.before = self.requests, self.received_bytes, self.sent_bytes
        self.requests = self.received_bytes = self.sent_bytes = 0
        if len(self.leases) > self._leases_max:
            leases = list(self.leases)
            self.leases = {lease: None for lease in leases[:-_NEWEST_LEASES] if lease_exists(lease)}
            self.note_leases(leases[-_NEWEST_LEASES:])
            self._leases_max = 2 * len(self.leases)

    def note_leases(self, leases: Iterable[int]) -> None:
        """Note grants or renewals."""
        self.leases.update(dict.fromkeys(leases))

    def add_traffic(self, other: Activity) -> None:
        """Add the traffic of another connection, period by period."""
        self.requests += other.requests
        self.received_bytes += other.received_bytes
        self.sent_bytes += other.sent_bytes
        mine = self.before
        theirs = other.before
        self.before = mine[0] + theirs[0], mine[1] + theirs[1], mine[2] + theirs[2]
