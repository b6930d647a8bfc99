"""The links between simulated clients and a cluster, and how they fail."""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import define, field

from coord.client.connection.endpoints import Endpoint
from coord.loops.current import current_loop
from coord.loops.loop import Nursery
from coord.testing.memory_links import MemoryWire
from coord.transport.link import Link, LinkClosed, LinkFailed
from simulators.loops.cluster import Cluster, Connection

TICK_S: Final = 1 / 1024
"""Delays are multiples of this. Sums of them are exact, so that often several things happen at the same moment."""


@define(eq=False)
class Network:
    """Endpoints, the nodes behind them, and all links to them."""

    cluster: Cluster
    nursery: Nursery
    randomness: Random
    names: tuple[str, ...]
    wires: list[tuple[str, MemoryWire]] = field(factory=list)
    down: set[str] = field(factory=set)
    """Nodes that refuse connections."""
    silent: set[str] = field(factory=set)
    """Nodes that accept connections, but are silent on all of them."""

    async def dial(self, endpoint: Endpoint, timeout: float) -> Link:
        """Open a link, as a client does."""
        loop = current_loop()
        name = str(endpoint)
        await loop.sleep(min(self.randomness.choice((0, 1, 20)) * TICK_S, timeout))
        if name in self.down:
            raise LinkFailed(f"{name}: connection refused", is_refused=True)
        wire = MemoryWire(client="client", server=name, delay_s=self.randomness.choice((0, 1, 1, 2, 5, 30)) * TICK_S)
        self.wires.append((name, wire))
        if name in self.silent:
            wire.hold()
        self.nursery.start_soon(self._serve, name, wire)
        return wire.client

    async def _serve(self, name: str, wire: MemoryWire) -> None:
        connection = Connection(self.cluster, self.names.index(name) + 1, wire.server.send)
        connection.open()
        try:
            while True:
                for message in await wire.server.recv_many():
                    connection.receive(message)
        except LinkClosed:
            connection.close()
            self.wires.remove((name, wire))

    def of(self, name: str) -> list[MemoryWire]:
        """Return the links to a node."""
        return [wire for where, wire in self.wires if where == name]
