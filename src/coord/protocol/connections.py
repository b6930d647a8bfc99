"""A client's connection as `connection` of coord.cddl has it, and the orders of a list of them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple


class Connection(NamedTuple):
    """One connection of a client to the member `node`. Requests and bytes are those of the last `window_ms`.

    `leases` were granted or renewed on it. `behind_revisions` is how far its slowest watch lags, and `unsent_bytes` is
    what the node holds because the client has not read it.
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
        """Requests a second."""
        return self.requests * 1000 / self.window_ms

    @property
    def bytes_per_s(self) -> float:
        """Bytes a second, in both directions together."""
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
"""Texts go upwards. Numbers go downwards, because people look for the largest."""


def sort_connections(connections: list[Connection], column: str, is_reversed: bool) -> None:
    """Sort by one of `ORDERS`. Equal ones keep their places from one answer to the next."""
    order = ORDERS[column]
    connections.sort(key=lambda one: (order(one), one.name, one.node, one.address), reverse=is_reversed)
