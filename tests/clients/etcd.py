"""Clusters of the real etcd, with the same interface as coord's."""

from __future__ import annotations

import json
import subprocess
import urllib.request
from collections.abc import Mapping
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from attrs import define

from tests.integration.cluster import NodeProcess, free_port
from tests.integration.processes import ProcessCluster, until

START_TIMEOUT_S = 60
CALL_TIMEOUT_S = 2


@define(eq=False)
class EtcdNode(NodeProcess):
    """An etcd member. `wrapper` is the command that runs etcd."""

    def spawn(self, *flags: str, environ: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
        self.lives += 1
        client = f"http://{self.endpoint}"
        command = [
            *self.wrapper, f"--name={self.name}", f"--data-dir={self.data}",
            f"--listen-client-urls={client}", f"--advertise-client-urls={client}",
            f"--listen-peer-urls={self.peer_url}", f"--initial-advertise-peer-urls={self.peer_url}",
            "--log-level=error", *self.flags, *flags,
        ]  # fmt: skip
        with self.log_path.open("wb") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=environ)
        return self.process

    def wait_ready(self, timeout_s: float = START_TIMEOUT_S) -> None:
        until(lambda: self.http("/health")[0] == 200, timeout_s, f"etcd is ready, see {self.log_path}")


@define(eq=False)
class EtcdCluster(ProcessCluster):
    """A cluster of the etcd at `program`."""

    program: str = "etcd"

    def _add(self, name: str, client_port: int = 0) -> NodeProcess:
        directory = self.directory / name
        directory.mkdir()
        self.nodes[name] = EtcdNode(directory, name, client_port or free_port(), wrapper=(self.program,))
        return self.nodes[name]

    def status(self, name: str) -> Any:
        request = urllib.request.Request(f"http://{self[name].endpoint}/v3/maintenance/status", data=b"{}")
        with suppress(OSError), urllib.request.urlopen(request, timeout=CALL_TIMEOUT_S) as answer:
            output = json.load(answer)
            return SimpleNamespace(leader_id=output.get("leader"), header=SimpleNamespace(**output["header"]))
        return None
