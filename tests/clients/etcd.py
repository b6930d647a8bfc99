"""Clusters of the real etcd, with the same interface as coord's."""

from __future__ import annotations

import json
import urllib.request
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from attrs import define

from bench.launcher import free_port
from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster

CALL_TIMEOUT_S = 2


def etcd_node(directory: Path, program: str, **more: Any) -> NodeProcess:
    """Return a member of the etcd at `program`."""
    return NodeProcess(directory, program=(program, "--log-level=error"), ready_path="/health", **more)


@define(eq=False)
class EtcdCluster(ProcessCluster):
    """A cluster of the etcd at `program`."""

    program: str = "etcd"

    def _add(self, name: str, client_port: int = 0) -> NodeProcess:
        directory = self.directory / name
        directory.mkdir()
        self.nodes[name] = etcd_node(directory, self.program, name=name, client_port=client_port or free_port())
        return self.nodes[name]

    def status(self, name: str) -> Any:
        request = urllib.request.Request(f"http://{self[name].endpoint}/v3/maintenance/status", data=b"{}")
        with suppress(OSError), urllib.request.urlopen(request, timeout=CALL_TIMEOUT_S) as answer:
            output = json.load(answer)
            return SimpleNamespace(leader_id=output.get("leader"), header=SimpleNamespace(**output["header"]))
        return None
