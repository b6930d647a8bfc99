"""Starts clusters of `coord serve` processes on free loopback ports, for the benchmarks."""

from __future__ import annotations

import sys
import tempfile
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from attrs import define

from harness import secured
from launcher import Server, until

STOP_TIMEOUT_S = 12.0
READY_TIMEOUT_S = 30.0
HOST = "127.0.0.1"


@define(eq=False)
class Cluster:
    """Nodes that form a cluster."""

    nodes: list[Server]

    @property
    def endpoints(self) -> str:
        return ",".join(node.endpoint for node in self.nodes)

    @property
    def initial_cluster(self) -> str:
        return ",".join(f"{node.name}={node.peer_url}" for node in self.nodes)

    def leader(self) -> Server:
        """Return the node that reports itself as the leader."""
        return leader_of(self.nodes)

    def metrics(self) -> Counter[str]:
        """Return the sums of all nodes' metrics."""
        sums: Counter[str] = Counter()
        for node in self.nodes:
            sums.update(metrics(node.endpoint))
        return sums

    def start(self) -> None:
        for node in self.nodes:
            node.flags = (f"--initial-cluster={self.initial_cluster}", *node.flags)
            node.spawn()
        for node in self.nodes:
            node.wait_ready()


@contextmanager
def running(count: int, *flags: str, logs: bool = False) -> Iterator[Cluster]:
    """Run `count` nodes in a temporary directory, with their logs if `logs` is set. All of them are ready."""
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory:
        names = [f"n{number + 1}" for number in range(count)]
        flags = (f"--log-level={'info' if logs else 'error'}", *flags)
        cluster = Cluster([Server(Path(directory, name), name, flags=flags) for name in names])
        try:
            cluster.start()
            yield cluster
        finally:
            for node in cluster.nodes:
                node.stop()
                if node.lives and not logs:
                    sys.stderr.write(node.log_path.read_text())


def leader_of(nodes: list[Server], system: str = "coord") -> Server:
    """Wait until a node reports itself as the leader."""

    def leads(node: Server) -> bool:
        with suppress(OSError):
            return bool(metrics(node.endpoint)[f"{system}_server_is_leader"])
        return False

    leader: Server = until(lambda: next(filter(leads, nodes), None), READY_TIMEOUT_S, f"a leader of {system}")
    return leader


def metrics(endpoint: str) -> dict[str, float]:
    """Return a node's metrics, by name with labels."""
    with urllib.request.urlopen(
        f"{secured.scheme()}://{endpoint}/metrics", timeout=READY_TIMEOUT_S, context=secured.for_pages()
    ) as answer:
        lines = answer.read().decode().splitlines()
    pairs = (line.rpartition(" ") for line in lines if not line.startswith("#"))
    return {name: float(value) for name, _, value in pairs}
