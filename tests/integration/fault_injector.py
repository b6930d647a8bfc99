"""The faults of `make torture` and `make soak`."""

from __future__ import annotations

import random
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from coord.cli.commands.nodes.dev.fault_proxy import LinkFault

from .cluster import NodeProcess
from .faults import CUT, HEALTHY, SILENT
from .processes import ProcessCluster

Fault = Callable[[], str]
DISK_COPY = "old"
"""The copy of a node's data directory, beside it."""
UNNOTICED = " (without effect)"


class FaultInjector:
    """Causes one fault after the other in a cluster. Each is over before the next begins."""

    def __init__(self, cluster: ProcessCluster, randomness: random.Random) -> None:
        self.cluster = cluster
        self.randomness = randomness
        self.faults = (
            self.kill,
            self.kill_all,
            self.stop,
            self.pause,
            self.isolate,
            self.one_way,
            self.slow,
            self.reset,
            self.disk_rollback,
        )
        self.fired: Counter[str] = Counter()
        """How often each fault had an effect."""

    def inject(self, fault: Fault | None = None) -> str:
        """Cause a fault, or any, and undo it; return its description."""
        fault = fault or self.randomness.choice(self.faults)
        ended = [node.log_path for node in self.cluster.nodes.values() if node not in self.cluster.running]
        assert not ended, f"a node has ended by itself: {ended}"
        faults_on_live_links = self.cluster.proxies.faults_on_live_links
        description = fault()
        if (
            fault in (self.isolate, self.one_way, self.slow, self.reset)
            and self.cluster.proxies.faults_on_live_links == faults_on_live_links
        ):
            description += UNNOTICED
        self.fired[fault.__name__] += not description.endswith(UNNOTICED)
        return description

    def victim(self) -> NodeProcess:
        if self.randomness.random() < 0.5:
            return self.cluster[self.cluster.leader()]
        return self.randomness.choice(list(self.cluster.nodes.values()))

    def last(self) -> None:
        """Wait while a fault lasts, for less or more than two election timeouts."""
        time.sleep(self.randomness.choice((0.05, 0.5, 1.5, 3.0)))

    def kill(self) -> str:
        victim = self.victim()
        victim.kill()
        self.last()
        victim.start()
        return f"kill {victim.name}"

    def kill_all(self) -> str:
        for node in self.cluster.running:
            node.kill()
        self.cluster.start()
        return "kill all"

    def stop(self) -> str:
        victim = self.victim()
        shut_down_gracefully(victim)
        self.last()
        victim.start()
        return f"stop {victim.name}"

    def pause(self) -> str:
        victims = {self.victim().name, self.victim().name}
        for name in victims:
            self.cluster.pause(name)
        self.last()
        for name in victims:
            self.cluster.resume(name)
        return f"pause {victims}"

    def isolate(self) -> str:
        victim = self.victim().name
        self.cluster.proxies.isolate(victim, self.randomness.choice((CUT, SILENT)))
        self.last()
        self.cluster.proxies.heal()
        return f"isolate {victim}"

    def one_way(self) -> str:
        source, target = self.randomness.sample(sorted(self.cluster.nodes), 2)
        self.cluster.proxies.set_link_fault(source, target, self.randomness.choice((CUT, SILENT)))
        self.last()
        self.cluster.proxies.heal()
        return f"spoil {source} to {target}"

    def slow(self) -> str:
        delay_s = self.randomness.choice((0.01, 0.1, 0.3))
        for link in self._links():
            self.cluster.proxies.set_link_fault(*link, LinkFault(delay_s=delay_s))
        self.last()
        self.cluster.proxies.heal()
        return f"slow by {delay_s}"

    def reset(self) -> str:
        for _ in range(10):
            link = self.randomness.choice(self._links())
            self.cluster.proxies.set_link_fault(*link, LinkFault(bytes_left=self.randomness.randrange(50_000)))
            time.sleep(0.1)
            self.cluster.proxies.set_link_fault(*link, HEALTHY)
        return "reset in mid-frame"

    def disk_rollback(self) -> str:
        """Roll a node's data directory back to a copy: a new one, or the one from the last time."""
        victim = self.victim()
        copy = victim.directory / DISK_COPY
        if not copy.exists() or self.randomness.random() < 0.5:
            victim.kill()
            _copy(victim.data, copy)
            victim.start()
            self.last()
        victim.kill()
        # Both others then have all that the victim forgets. So nothing may be lost, however slowly they answer.
        self.cluster.put("old/disk", b"%d" % time.monotonic_ns())
        _copy(copy, victim.data)
        victim.note("put back")
        victim.start()
        return f"rollback of {victim.name}" + ("" if "node.past.lost" in victim.log_path.read_text() else UNNOTICED)

    def _links(self) -> list[tuple[str, str]]:
        names = list(self.cluster.nodes)
        return [(source, target) for source in names for target in names if source != target]


def shut_down_gracefully(node: NodeProcess) -> None:
    """On a starved machine, a node may give up waiting for its disk. It then says so."""
    assert node.terminate() == 0 or "node.shutdown.forced" in node.log_path.read_text(), node.log_path


def _copy(source: Path, target: Path) -> None:
    """Most of a data directory is zeros, which `cp` does not write."""
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)
