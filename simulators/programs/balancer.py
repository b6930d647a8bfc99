"""A TCP load balancer in front of a simulated cluster. Like a Service of Kubernetes, it picks a member at random."""

from __future__ import annotations

import random
from typing import Any

import trio
from attrs import define, field

from coord.client.client import connect
from coord.client.connection.endpoints import Endpoint
from coord.protocol.ops import SUBPROTOCOL
from coord.testing.cluster import Cluster
from coord.testing.deterministic import fork, process
from coord.testing.programs import OUTSIDE
from coord.testing.sim.node import client_url
from coord.transport.link import CLIENT_PING_TIMEOUTS, Link, LinkFailed


@define(eq=False)
class Balancer:
    """Has no health checks, so it also picks members that are down or cut off."""

    cluster: Cluster
    randomness: random.Random
    picks: list[str] = field(factory=list)
    """The members that the next dials reach, in order. When the list is empty, the balancer picks at random."""
    dialed_at: list[float] = field(factory=list)

    def client(self, **options: Any) -> connect:
        """Return a client whose only endpoint is this balancer. Faults address its links as those of any client."""
        program = process.get().partition("#")[0] or OUTSIDE
        network = self.cluster.network.endpoint(program, SUBPROTOCOL, CLIENT_PING_TIMEOUTS)

        async def dial(to: Endpoint, timeout: float) -> Link:
            self.dialed_at.append(trio.current_time())
            member = self.picks.pop(0) if self.picks else self.randomness.choice(self.cluster.names)
            with trio.move_on_after(timeout):
                return await network.dial(client_url(member))
            raise LinkFailed(f"{to}: no answer within {timeout:g} s")

        options = {"profile": "", "namespace": "", "clock": trio.current_time, **options}
        return connect("balancer", name=program, random=fork(self.randomness), dial=dial, **options)
