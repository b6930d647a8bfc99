"""Clusters of several `coord serve` processes, the faults between them, and the check at the end of a run."""

from __future__ import annotations

import signal
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, ClassVar

from attrs import define, field

import coord
from bench.launcher import free_port, until
from coord.client.responses import StatusResponse
from coord.errors import CoordError
from tests.integration.cluster import NodeProcess
from tests.integration.faults import FaultProxies
from tests.integration.recorded import keep_run

LEADER_TIMEOUT_S = 120.0
AGREE_TIMEOUT_S = 180.0
CALL_TIMEOUT_S = 2.0


@define(eq=False)
class ProcessCluster:
    """Nodes n1, n2, …, each with its own data directory. Every wait has a time limit."""

    has_tls: ClassVar[bool] = False

    directory: Path
    size: int = 3
    flags: tuple[str, ...] = ()
    has_proxies: bool = False
    access: dict[str, Any] = field(factory=dict)
    """What `coord.connect_sync` needs besides the endpoints."""
    credentials: tuple[str, ...] = ()
    """What other programs need: the CA, a client's certificate and its key, a user and a password."""
    nodes: dict[str, NodeProcess] = field(factory=dict)
    proxies: FaultProxies = field(init=False)

    def __attrs_post_init__(self) -> None:
        for number in range(1, self.size + 1):
            self._add(f"n{number}")
        self.proxies = FaultProxies(list(self.nodes.values()) if self.has_proxies else [], has_tls=self.has_tls)
        self.proxies.start()
        initial = ",".join(f"{node.name}={node.peer_url}" for node in self.nodes.values())
        for node in self.nodes.values():
            node.flags = (f"--initial-cluster={initial}", *self.flags)

    def _add(self, name: str, client_port: int = 0) -> NodeProcess:
        directory = self.directory / name
        directory.mkdir()
        node = self.nodes[name] = NodeProcess(directory, name, client_port or free_port())
        return node

    def add(self, name: str, initial_cluster: str, client_port: int = 0) -> NodeProcess:
        """Return another node, which joins an existing cluster."""
        node = self._add(name, client_port)
        node.flags = (
            f"--initial-cluster={initial_cluster},{name}={node.peer_url}",
            "--initial-cluster-state=existing",
            *self.flags,
        )
        return node

    def __getitem__(self, name: str) -> NodeProcess:
        return self.nodes[name]

    @property
    def running(self) -> list[NodeProcess]:
        return [node for node in self.nodes.values() if node.process is not None and node.process.poll() is None]

    @property
    def endpoints(self) -> str:
        return ",".join(node.endpoint for node in self.nodes.values())

    def start(self, environ: Mapping[str, str] | None = None) -> None:
        """Start all nodes that do not run, and wait until each serves."""
        stopped = [node for node in self.nodes.values() if node not in self.running]
        for node in stopped:
            node.spawn(environ=environ)
        for node in stopped:
            node.wait_ready()

    def wait_for_version(self) -> None:
        """Wait until a new cluster has raised its version, which it does when all members are linked.

        A member that misses this entry stands for no election. After a restart of all, only an operator raises it.
        """
        for node in self.nodes.values():
            node.wait_for_event("cluster.version.changed")

    def stop(self) -> None:
        """Stop all nodes cleanly, one after the other."""
        for node in self.running:
            assert node.terminate() == 0, node.name

    def restore(self) -> None:
        """Undo all faults, so that all nodes run and reach each other."""
        for node in self.running:
            node.send(signal.SIGCONT)
        self.proxies.heal()
        self.start()

    def cleanup(self) -> None:
        keep_run(self.nodes.values())
        for node in self.nodes.values():
            node.cleanup()
        self.proxies.stop()

    def pause(self, name: str) -> None:
        self[name].send(signal.SIGSTOP)

    def resume(self, name: str) -> None:
        self[name].send(signal.SIGCONT)

    def status(self, name: str) -> StatusResponse | None:
        """Return a node's status, or None if it does not answer."""
        try:
            with coord.connect_sync(self[name].endpoint, timeout=CALL_TIMEOUT_S, **self.access) as client:
                return client.status()
        except CoordError:
            return None

    def leader(self, timeout_s: float = LEADER_TIMEOUT_S, *, besides: str = "") -> str:
        """Wait until some node leads, other than `besides`; return its name."""

        def find() -> str:
            for node in self.running:
                if node.name == besides:
                    continue
                status = self.status(node.name)
                if status is not None and status.leader_id == status.header.member_id:
                    return node.name
            return ""

        name: str = until(find, timeout_s, "a leader")
        return name

    def followers(self) -> list[str]:
        leader = self.leader()
        return [node.name for node in self.running if node.name != leader]

    def wipe(self, name: str, *, is_planned: bool = False) -> None:
        """Delete a node's data directory, as if its disk was lost, or as a step of a restore or a replacement."""
        assert self[name] not in self.running
        lost = self[name].directory / f"lost{time.monotonic_ns()}"
        self[name].data.rename(lost)
        self[name].is_wipe_planned = is_planned

    def put(self, key: str, value: bytes = b"1", timeout_s: float = LEADER_TIMEOUT_S) -> int:
        """Write through any node."""
        with coord.connect_sync(self.endpoints, timeout=timeout_s, **self.access) as client:
            return client.put(key, value)

    def check_agreement(self) -> int:
        """Make a last write, check that all members have equal state at its revision, and return the revision."""
        revision = self.put("the/last", b"%d" % time.monotonic_ns(), AGREE_TIMEOUT_S)
        for node in self.nodes.values():
            until(lambda node=node: self._is_at(node.name, revision), AGREE_TIMEOUT_S, f"{node.name} at {revision}")
        hashes = {}
        for node in self.nodes.values():
            with coord.connect_sync(node.endpoint, timeout=AGREE_TIMEOUT_S, **self.access) as client:
                answer = client.hash_kv(revision=revision)
            hashes[node.name] = (answer.hash, answer.compact_revision)
        assert len(set(hashes.values())) == 1, hashes
        return revision

    def _is_at(self, name: str, revision: int) -> bool:
        status = self.status(name)
        return status is not None and status.header.revision >= revision
