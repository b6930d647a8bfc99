"""A TCP load balancer in front of a simulated cluster, with the usual ways to pick a member."""

from __future__ import annotations

import random
from collections import Counter
from enum import Enum
from functools import partial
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


class Policy(Enum):
    """How a balancer picks a member."""

    RANDOM = "at random, as a Service of Kubernetes does"
    IN_TURN = "as HAProxy's `roundrobin`"
    FEWER_OF_TWO = "the one with fewer connections of two random draws, as HAProxy's `random`"
    FEWEST = "the one with the fewest connections, or the first of those, as HAProxy's `leastconn`"


@define(eq=False)
class Balancer:
    """Has no health checks, so it also picks members that are down or cut off."""

    cluster: Cluster
    randomness: random.Random
    picks: list[str] = field(factory=list)
    """The members that the next dials reach, in order. When the list is empty, `policy` decides."""
    policy: Policy = Policy.RANDOM
    bystanders: Counter[str] = field(factory=Counter)
    """For each member, the connections of further programs, which are not simulated."""
    dialed_at: list[float] = field(factory=list)
    _dialing: Counter[str] = field(factory=Counter)
    _links: dict[Link, str] = field(factory=dict)

    def connections(self) -> Counter[str]:
        """Return how many connections each member has, including the dials that it has not answered yet."""
        self._links = {link: member for link, member in self._links.items() if link.closed is None}
        return self.bystanders + self._dialing + Counter(self._links.values())

    def _pick(self) -> str:
        names = self.cluster.names
        if self.picks:
            return self.picks.pop(0)
        match self.policy:
            case Policy.RANDOM:
                return self.randomness.choice(names)
            case Policy.IN_TURN:
                return names[len(self.dialed_at) % len(names)]
            case Policy.FEWER_OF_TWO:
                return min(self.randomness.choices(names, k=2), key=self.connections().__getitem__)
            case Policy.FEWEST:
                return min(names, key=self.connections().__getitem__)

    async def dial(self, program: str, to: Endpoint, timeout: float) -> Link:
        """Connect a program to the member that this balancer picks. Raises `LinkFailed`."""
        network = self.cluster.network.endpoint(program, SUBPROTOCOL, CLIENT_PING_TIMEOUTS)
        self.dialed_at.append(trio.current_time())
        member = self._pick()
        self._dialing[member] += 1
        try:
            with trio.move_on_after(timeout):
                link = await network.dial(client_url(member))
                self._links[link] = member
                return link
        finally:
            self._dialing[member] -= 1
        raise LinkFailed(f"{to}: no answer within {timeout:g} s")

    def client(self, endpoints: str = "balancer", **options: Any) -> connect:
        """Return a client whose endpoints all lead here. Faults address its links as those of any client."""
        program = process.get().partition("#")[0] or OUTSIDE
        dial = partial(self.dial, program)
        options = {"profile": "", "namespace": "", "clock": trio.current_time, **options}
        return connect(endpoints, name=program, random=fork(self.randomness), dial=dial, **options)
