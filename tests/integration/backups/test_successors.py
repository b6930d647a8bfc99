"""S49: hosts that were given up return with their data, beside the cluster that has replaced them."""

from __future__ import annotations

import socket
import subprocess
import sys

import pytest

import coord
from bench.launcher import until
from coord.errors import Compacted
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow


def command(*words: str) -> subprocess.CompletedProcess[str]:
    line = [sys.executable, "-m", "coord", *words]
    return subprocess.run(line, capture_output=True, text=True, timeout=120, check=False, stdin=subprocess.DEVNULL)


def test_old_members_stop_until_an_operator_chooses_them(cluster: ProcessCluster) -> None:
    n1, n2, n3 = cluster.nodes.values()
    cluster.put("kept", b"x")
    cluster.check_agreement()
    n2.wait_for_event("node.directory.needs")
    n1.stop()
    recover = "recover", "--yes", f"--data-dir={n1.data}"
    assert "the cluster still has a quorum: it is running on n2 and n3" in command(*recover).stderr
    n2.kill()
    n3.kill()
    assert command(*recover).returncode == 0
    n1.start()

    with coord.connect_sync(cluster.endpoints, timeout=60) as client:
        new = client.status().header.cluster_id
        token = client.put("of the new cluster", b"x")
        for node in (n2, n3):
            node.spawn()
        for node in (n2, n3):
            assert (
                f"coord recover --resume --data-dir {node.data}"
                in node.wait_for_event("node.cluster.stopped")["remedy"]
            )
        n3.stop()
        assert (
            "has already replaced this one: it is running on n1"
            in command("recover", "--yes", f"--data-dir={n3.data}").stderr
        )
        n3.spawn()
        until(lambda: "n3 has stopped serving" in n3.http("/readyz")[1], 60, "n3 says why it is not ready")
        assert (n3.http("/readyz")[0], n3.http("/livez")[0]) == (503, 200)
        with socket.create_connection(("127.0.0.1", int(n3.endpoint.rpartition(":")[2])), 30) as grpc:
            grpc.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            assert grpc.recv(12) == b"HTTP/1.1 505", "etcd's clients would send a share of their writes here"
        health = command(
            "endpoint", "health", "--dial-timeout=1s", "--command-timeout=1s", f"--endpoints={n2.endpoint}"
        )
        assert f"was replaced by cluster {new:x}" in health.stderr
        assert "see /readyz for details" in health.stderr, "the reason is not cut off"

        with client.watch("kept") as watch:
            resume = "recover", "--resume", f"--data-dir={n2.data}"
            assert f"cluster {new:x} still runs at {n1.peer_url}" in command(*resume).stderr
            n1.stop()
            assert command(*resume).returncode == 0
            n2.wait_for_event("node.service.ready")
            n1.spawn()
            n1.wait_for_event("node.cluster.stopped")
            with pytest.raises(Compacted):
                next(iter(watch))
        assert client.get("kept", serializable=True).value == b"x"
        assert client.get("of the new cluster") is None
        assert client.put("of the old cluster", b"x") > token
    assert "cluster_stopped" in command("explain", "-w", "json", *map(str, (n1.log_path, n2.log_path))).stdout
