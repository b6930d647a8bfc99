"""What the programs of a simulation share, and what an observer sees of them from outside."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Protocol

from attrs import define, field

from coord.client.driver import Driver
from coord.loops.current import current_loop
from coord.loops.loop import Event, Loop
from coord.testing.deterministic import Trace
from simulators.loops.cluster import Cluster
from simulators.loops.network import Network
from simulators.loops.virtual import VirtualRun


class Owned(Protocol):
    """A lock."""

    @property
    def is_lost(self) -> bool:
        """Whether its owner would find it lost at this moment."""

    @property
    def fence(self) -> int:
        """The fencing token."""


@define(eq=False)
class Owner:
    """A client that believes that it holds a lock."""

    name: str
    lease: int
    owned: Owned


@define(eq=False)
class World:
    """A cluster, the network in front of it, and records of what the programs do."""

    on: str
    """The name of the event loop."""
    run: VirtualRun
    cluster: Cluster
    network: Network
    randomness: Random
    trace: Trace
    loop: Loop = field(factory=current_loop)
    over: Event = field(factory=lambda: current_loop().event())
    """Set when programs should end."""
    faults_open: int = 0
    calm_since: float = 0.0
    """When the last fault ended."""
    is_quiet: bool = False
    """The faults have ended, and so have their effects."""
    paused_s: float = 0.0
    """How long the process was paused."""
    revoked: set[int] = field(factory=set)
    """Leases that were ended early. Their owners cannot know it at once."""
    owners: list[Owner] = field(factory=list)
    drivers: list[Driver] = field(factory=list)
    """Those of the clients that are open."""
    violations: list[str] = field(factory=list)
    happened: Counter[str] = field(factory=Counter)

    @property
    def is_over(self) -> bool:
        """True when programs should end."""
        return self.over.is_set()

    @property
    def running_s(self) -> float:
        """How long the process has run. This leaves out its pauses."""
        return self.loop.now() - self.paused_s

    def calm_s(self) -> float:
        """Return how long there has been no fault."""
        return 0.0 if self.faults_open else self.loop.now() - self.calm_since

    def report_violation(self, what: str) -> None:
        """Record a violation."""
        self.trace("violation", text=what)
        self.violations.append(what)

    def own(self, owner: Owner) -> None:
        """Add an owner. By their own clocks, no two own a lock at once (S24)."""
        self.trace("owns", name=owner.name, lease=owner.lease, fence=owner.owned.fence)
        self.happened["locks owned"] += 1
        self.owners = [one for one in self.owners if not one.owned.is_lost]
        self.owners.append(owner)
        self.check_owner(owner)

    def check_owner(self, owner: Owner) -> None:
        """Check that a lock has no second owner, if this one still believes that it is theirs."""
        if owner.owned.is_lost or owner.lease in self.revoked:
            return
        for other in self.owners:
            is_rival = other is not owner and other.name == owner.name and not other.owned.is_lost
            if is_rival and other.lease not in self.revoked:
                fences = sorted((owner.owned.fence, other.owned.fence))
                self.report_violation(f"two own {owner.name} at once, with the fences {fences}")
