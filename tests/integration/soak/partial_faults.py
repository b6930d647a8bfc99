"""The partial faults of a soak. Each lasts for several TTLs, and the cluster must work meanwhile where it can."""

from __future__ import annotations

import itertools
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from attrs import define

import coord
from bench.launcher import until
from coord.cli.commands.nodes.dev.fault_proxy import LinkFault
from coord.errors import ResourceExhausted
from coord.limits import KIB, MIB
from tests.integration.cluster import NodeProcess
from tests.integration.fault_injector import UNNOTICED, Fault, FaultInjector

from .clients import TTL_S, WAIT_TIMEOUT_S, Round

QUOTA_BYTES = 12 * MIB
FILLER_KEY = "filler"
FILLER_BYTES = 128 * KIB


def use_faulty_disk(node: NodeProcess) -> None:
    """Make a node run today's release from its next start on, with a disk that can have faults."""
    node.wrapper = (sys.executable, str(Path(__file__).parents[1] / "faulty_disk.py"), str(node.directory))


@define(eq=False)
class PartialFaults:
    """More faults for the `injector`. `round` returns the round that runs, and `root` opens a client."""

    injector: FaultInjector
    round: Callable[[], Round]
    root: Callable[[], coord.BlockingClient]

    @property
    def faults(self) -> tuple[Fault, ...]:
        disks = self.slow_disk, self.hung_disk, self.full_disk
        return *disks, self.long_round_trips, self.narrow_links, self.dropped_flows, self.full_store

    def slow_disk(self) -> str:
        return self._disk("slow")

    def hung_disk(self) -> str:
        return self._disk("hung")

    def full_disk(self) -> str:
        return self._disk("full")

    def _disk(self, fault: str) -> str:
        victim = self.injector.victim()
        flag = victim.directory / fault
        noticed = victim.directory / "noticed"
        noticed.unlink(missing_ok=True)
        flag.touch()
        victim.note("fill disk" if fault == "full" else "hang disk")
        self._expect_progress()
        flag.unlink()
        victim.note("repair disk")
        self._expect_recovery()
        return f"{fault} disk of {victim.name}" + ("" if noticed.exists() else UNNOTICED)

    def long_round_trips(self) -> str:
        """The nodes have the default timers. So only one member is as far away as an election timeout."""
        cluster = self.injector.cluster
        one = [self.injector.victim().name]
        everybody = list(cluster.nodes)
        names, round_trip_s = self.injector.randomness.choice(((one, 0.6), (one, 1.0), (everybody, 0.3)))
        for name in names:
            cluster.proxies.isolate(name, LinkFault(delay_s=round_trip_s / 2))
        self._expect_progress()
        self._expect_recovery()
        return f"round trips of {round_trip_s} s to {', '.join(names)}"

    def narrow_links(self) -> str:
        """The clients' values are small, so a large one occupies the links for some seconds."""
        victim = self.injector.victim().name
        bytes_per_s = self.injector.randomness.choice((64_000, 250_000))
        self.injector.cluster.proxies.isolate(victim, LinkFault(bytes_per_s=bytes_per_s))
        with self.root() as root:
            root.put(FILLER_KEY, bytes(3 * bytes_per_s))
        self._expect_progress()
        self._expect_recovery()
        return f"links of {victim} with {bytes_per_s} bytes/s"

    def dropped_flows(self) -> str:
        """Nobody repairs this. The members must notice it, and dial again."""
        victim = self.injector.victim().name
        links = [link for link in itertools.permutations(self.injector.cluster.nodes, 2) if victim in link]
        links = self.injector.randomness.sample(links, self.injector.randomness.choice((1, len(links))))
        dropped = sum(self.injector.cluster.proxies.drop_flows(*link) for link in links)
        self._expect_progress()
        self._expect_recovery()
        return f"dropped flows {links}" + ("" if dropped else UNNOTICED)

    def fill_history(self) -> int:
        """Leave history that `full_store` can compact without ending the next round's watches. Return its end."""
        with self.root() as root:
            for _ in range(QUOTA_BYTES // 3 // FILLER_BYTES):
                until(lambda: _fill(root), WAIT_TIMEOUT_S, "space after a compaction")
            return root.revision

    def full_store(self) -> str:
        """Reads must go on at the quota, and a compaction alone must end the alarm."""
        with self.root() as root:
            until(lambda: not _fill(root) and root.alarms().alarms, WAIT_TIMEOUT_S, "the alarm NOSPACE")
            self._expect_progress("reads")
            root.compact(self.round().revision)
        self._expect_recovery()
        return "a store at its quota"

    def _expect_progress(self, kind: str = "writes") -> None:
        time.sleep(TTL_S * self.injector.randomness.uniform(2, 4))
        self.round().wait_for(kind)

    def _expect_recovery(self) -> None:
        self.injector.cluster.proxies.heal()
        for node in self.injector.cluster.nodes.values():
            node.wait_ready()
        with self.root() as root:
            self.round().wait(lambda: not root.alarms().alarms or time.sleep(0.5), "the end of all alarms")


def _fill(root: coord.BlockingClient) -> bool:
    """Add a large value to the history. Return False if there is no space."""
    with suppress(ResourceExhausted):
        return bool(root.put(FILLER_KEY, bytes(FILLER_BYTES)))
    time.sleep(0.2)
    return False
