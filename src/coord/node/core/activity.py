"""Statistics of one client connection: its traffic in the last few seconds, its leases and its watches.

For each frame, the connection only increments plain counters. It needs no clock to compute rates, because the node
periodically ends the measuring period for all connections with traffic at once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from attrs import define, field

Traffic = tuple[int, int, int]
"""The traffic counters of one connection: `(requests, received_bytes, sent_bytes)`."""
NO_TRAFFIC: Final[Traffic] = (0, 0, 0)
_NEWEST_LEASES: Final = 1_024
"""This many of a connection's newest leases are never pruned, because their grants may not be applied yet."""


@define(eq=False)
class Activity:
    """Traffic counters of one connection for the current measuring period. All its sinks share one `Activity`."""

    requests: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0
    before: Traffic = NO_TRAFFIC
    """The traffic of the previous measuring period."""
    leases: dict[int, int] = field(factory=dict)
    """The leases that this connection has requested or renewed, each with the number of its renewals. The one that was
    used last comes last. Some may have ended since."""
    watches: int = 0
    is_open: bool = False
    """True while the connection is open, and registered with the client listener."""
    on_traffic: Callable[[Activity], None] | None = None
    """A one-shot callback for the next time that bytes are read or written.

    The node learns from it that an idle connection has become active, and so never has to poll idle connections."""
    _leases_max: int = 2 * _NEWEST_LEASES

    @property
    def traffic(self) -> Traffic:
        """The traffic of the current and the previous measuring period, added up."""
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
        """Start a new measuring period, and drop ended leases from `leases` if that table has doubled in size."""
        self.before = self.requests, self.received_bytes, self.sent_bytes
        self.requests = self.received_bytes = self.sent_bytes = 0
        if len(self.leases) > self._leases_max:
            leases = list(self.leases.items())
            self.leases = {lease: renewals for lease, renewals in leases[:-_NEWEST_LEASES] if lease_exists(lease)}
            self.leases.update(leases[-_NEWEST_LEASES:])
            self._leases_max = 2 * len(self.leases)

    def note_leases(self, leases: Iterable[int], renewals: int = 0) -> None:
        """Record that this connection has requested these leases, or has renewed them if `renewals` is 1."""
        known = self.leases
        for lease in leases:
            known[lease] = known.pop(lease, 0) + renewals

    def note_denied(self, leases: Iterable[int]) -> None:
        """Take back the last renewal of these leases, which was noted before its permissions were checked."""
        for lease in filter(self.leases.get, leases):
            self.leases[lease] -= 1

    def add_traffic(self, other: Activity) -> None:
        """Add another connection's counters to these, for both the current and the previous measuring period."""
        self.requests += other.requests
        self.received_bytes += other.received_bytes
        self.sent_bytes += other.sent_bytes
        mine = self.before
        theirs = other.before
        self.before = mine[0] + theirs[0], mine[1] + theirs[1], mine[2] + theirs[2]
