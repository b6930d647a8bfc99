"""The statistics of a client's connection (`connection` in coord.cddl), and the ways to sort a list of them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple


class Connection(NamedTuple):
    """Statistics of one client connection to the member `node`.

    The counts of requests and bytes cover the last `window_ms`. `leases` counts the leases that were granted or renewed
    on the connection. `behind_revisions` is how far its slowest watch lags, and `unsent_bytes` is what the node has
    buffered because the client has not read it.
    """

    name: str
    user: str
    address: str
    protocol: str
    node: str
    window_ms: int
    requests: int
    received_bytes: int
    sent_bytes: int
    watches: int
    leases: int
    behind_revisions: int
    unsent_bytes: int
    connected_s: int

    @property
    def requests_per_s(self) -> float:
        """The number of requests per second."""
        return self.requests * 1000 / self.window_ms

    @property
    def bytes_per_s(self) -> float:
        """The number of bytes per second, sent and received together."""
        return (self.received_bytes + self.sent_bytes) * 1000 / self.window_ms


ORDERS: Final[Mapping[str, Callable[[Connection], tuple[str | float, ...]]]] = {
    "name": lambda one: (one.name,),
    "user": lambda one: (one.user,),
    "address": lambda one: (one.address,),
    "protocol": lambda one: (one.protocol.lower(),),
    "node": lambda one: (one.node,),
    "requests": lambda one: (-one.requests_per_s, -one.bytes_per_s),
    "bytes": lambda one: (-one.bytes_per_s,),
    "watches": lambda one: (-one.watches,),
    "leases": lambda one: (-one.leases,),
    "behind": lambda one: (-one.behind_revisions, -one.unsent_bytes),
}
"""The sort key for each column. Text columns sort in ascending order. Numeric columns sort in descending order, because
people look for the largest values."""


def sort_connections(connections: list[Connection], column: str, is_reversed: bool) -> None:
    """Sort the connections in place by `column`, which is a key of `ORDERS`.

    Ties are broken by name, node and address, so that rows do not swap places from one listing to the next.
    """
    order = ORDERS[column]
    connections.sort(key=lambda one: (order(one), one.name, one.node, one.address), reverse=is_reversed)
