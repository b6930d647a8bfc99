"""A node's process from outside: systemd, health checks, logs, a second process, and a client that never reads."""

from __future__ import annotations

import json
import os
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from crc32c import crc32c
from prometheus_client.parser import text_string_to_metric_families

import coord
from bench.launcher import START_TIMEOUT_S, STOP_TIMEOUT_S, free_port
from coord.codec import encode
from coord.limits import MIB
from coord.protocol.features import NEWEST
from tests.integration.cluster import NodeProcess

pytestmark = pytest.mark.slow

READ_TIMEOUT_S = 60.0


def refusal(node: NodeProcess, *flags: str) -> str:
    """Start a node that must refuse to run, and return the reason from its log."""
    process = node.spawn(*flags)
    assert process.wait(START_TIMEOUT_S) == 1
    (failed,) = node.events("node.process.failed")
    return str(failed["error"])


def test_a_second_process_on_a_data_directory_is_refused(node: NodeProcess, tmp_path: Path) -> None:
    node.start()
    other = tmp_path / "other"
    other.mkdir()
    second = NodeProcess(other)
    (other / "data").symlink_to(node.data)
    assert f"is in use by process {node.pid}: stop that process, or choose another data directory" in refusal(second)
    with coord.connect_sync(node.endpoint) as client:
        client.put("a", b"1")
    assert node.terminate() == 0


@pytest.mark.nightly
def test_a_data_directory_of_another_member_cluster_or_release_is_refused(node: NodeProcess) -> None:
    node.start()
    assert node.terminate() == 0

    node.name = "n2"
    assert "set --name and the peer URLs back to their previous values" in refusal(node)
    node.name = "n1"
    assert "set --initial-cluster-token back to its previous value" in refusal(node, "--initial-cluster-token=other")

    identity = node.data / "identity"
    before = identity.read_bytes()
    payload = encode([9, NEWEST + 1, "0.99", "whatever that release has"])
    identity.write_bytes(crc32c(payload).to_bytes(4, "big") + payload)
    assert "it needs coord 0.99 or later: start such a release on this data directory" in refusal(node)
    identity.write_bytes(before[:-1])
    assert "is corrupt" in refusal(node)

    identity.write_bytes(before)
    node.start()


def test_an_overridden_flag_and_a_missing_unit_are_reported_as_events_of_the_log(node: NodeProcess) -> None:
    node.start("--log-level=info", "--corrupt-check-time=86400")
    assert [event["means"] for event in node.events("config.unit.assumed")] == ["86.4s"]
    (event,) = node.events("config.flag.ignored")
    assert event["reason"].startswith("--log-level was given more than once with different values")


def test_a_port_in_use_is_named(node: NodeProcess) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        node.client_port = taken.getsockname()[1]
        assert f"cannot listen on http://127.0.0.1:{node.client_port}: Address already in use" in refusal(node)


@pytest.mark.nightly
def test_a_first_start_that_failed_does_not_refuse_the_next(node: NodeProcess) -> None:
    """The directory already has an id after the failed start. The id follows from the name, the URLs and the token."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        node.client_port = free_port()
        node.peer_port = taken.getsockname()[1]
        assert "Address already in use" in refusal(node, "--initial-cluster-token=typo")
    node.name = "n2"
    node.peer_port = free_port()
    node.start()
    assert node.terminate() == 0


@contextmanager
def service_manager(path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(path))
        manager.settimeout(READ_TIMEOUT_S)
        yield manager


def test_systemd_is_notified_of_ready_watchdog_and_stopping(node: NodeProcess) -> None:
    # The path of a socket has a short limit, which a test's directory may exceed.
    path = Path(f"/tmp/coord-notify-{os.getpid()}")
    try:
        with service_manager(path) as manager:
            node.start(environ={"NOTIFY_SOCKET": str(path), "WATCHDOG_USEC": "1000000"})
            notifications: list[str] = []
            deadline = time.monotonic() + READ_TIMEOUT_S
            while notifications.count("WATCHDOG=1") < 3:
                assert time.monotonic() < deadline, notifications
                notifications += manager.recv(4096).decode().splitlines()
            assert node.terminate() == 0
            while "STOPPING=1" not in notifications:
                notifications += manager.recv(4096).decode().splitlines()
    finally:
        path.unlink(missing_ok=True)
    ready, watchdog, stopping = (notifications.index(what) for what in ("READY=1", "WATCHDOG=1", "STOPPING=1"))
    assert ready < stopping
    assert watchdog < stopping
    assert any(line.startswith("EXTEND_TIMEOUT_USEC=") for line in notifications[:ready]), "a long start is no hang"
    assert notifications[ready + 1].startswith("STATUS=leader term=1 commit=")
    assert notifications[-1] == "STATUS=stopping after SIGTERM"


def test_health_and_metrics_are_served_over_http(node: NodeProcess) -> None:
    node.start()
    with coord.connect_sync(node.endpoint) as client:
        client.put("a", b"1")
        client.put("b", b"1")
        assert node.http("/livez") == (200, "ok\n")
        status, checks = node.http("/readyz?verbose")
        assert status == 200
        assert "[+]linearizable_read ok\n" in checks
        assert json.loads(node.http("/version")[1])["coordserver"] == coord.__version__
        assert node.http("/nothing")[0] == 404
        status, page = node.http("/metrics")
    assert status == 200
    samples = [sample for family in text_string_to_metric_families(page) for sample in family.samples]
    assert len({(sample.name, *sorted(sample.labels.items())) for sample in samples}) == len(samples)
    found = {sample.name.removeprefix("coord_"): sample.value for sample in samples}
    assert found["mvcc_put_total"] == 2
    assert found["mvcc_keys_total"] == 2
    assert found["mvcc_current_revision"] == 3
    assert found["server_has_leader"] == 1
    assert found["client_connections"] == 1


def private_bytes(pid: int) -> int:
    rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
    return sum(int(line.split()[1]) * 1024 for line in rollup.splitlines() if line.startswith("Private_"))


def masked(payload: bytes) -> bytes:
    """Return a binary WebSocket message as a client sends it. A mask of zeros is valid."""
    assert len(payload) < 126
    return bytes([0x82, 0x80 | len(payload)]) + bytes(4) + payload


def write_much(client: coord.BlockingClient) -> float:
    """Write 120 MB to ten keys; return how long the slowest write took."""
    slowest_s = 0.0
    for number in range(600):
        started = time.monotonic()
        client.put(f"big/{number % 10}", bytes(200_000))
        slowest_s = max(slowest_s, time.monotonic() - started)
    return slowest_s


@pytest.mark.nightly
def test_a_client_that_never_reads_costs_bounded_memory_and_delays_no_other(node: NodeProcess) -> None:
    node.start("--quota-backend-bytes=0")
    with socket.socket() as deaf, coord.connect_sync(node.endpoint) as client:
        write_much(client)
        before = private_bytes(node.pid)
        deaf.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        deaf.connect(("127.0.0.1", node.client_port))
        deaf.sendall(
            f"GET / HTTP/1.1\r\nHost: {node.endpoint}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n"
            "Sec-WebSocket-Protocol: coord.v1\r\n\r\n".encode()
        )
        for number in range(20):
            deaf.sendall(masked(encode([1, [[number + 1, 30, 5000, [b"\0", b"\0", 0, number]]]])))
        slowest_s = write_much(client)
        # Events for 20 watches must not pile up in memory for a client that does not read.
        grown = private_bytes(node.pid) - before
        assert grown < 80 * MIB, grown / MIB
        assert slowest_s < 2.0
        assert node.http("/readyz")[0] == 200
    assert node.events("watch.client.lagging")
    assert node.terminate() == 0


def test_a_half_open_handshake_and_garbage_end_only_their_own_connections(node: NodeProcess) -> None:
    node.start()
    with socket.create_connection(("127.0.0.1", node.client_port)) as silent:
        silent.sendall(b"GET / HTTP/1.1\r\nHost: ")
        with socket.create_connection(("127.0.0.1", node.client_port)) as stranger:
            stranger.settimeout(READ_TIMEOUT_S)
            stranger.sendall(b"\x16\x03\x01" + bytes(100) + b"\r\n\r\n")
            assert stranger.recv(100)[:12] in (b"HTTP/1.1 400", b"")
        with coord.connect_sync(node.endpoint) as client:
            client.put("a", b"1")
        started = time.monotonic()
        assert node.terminate() == 0
        assert time.monotonic() - started < STOP_TIMEOUT_S


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("level", ["debug", "warn"])
def test_the_log_from_start_to_shutdown(node: NodeProcess, level: str) -> None:
    """The log tells who the node is, what it found, how it became the leader and how it ended."""
    node.start(f"--log-level={level}")
    with coord.connect_sync(node.endpoint) as client:
        revision = client.put("a", b"1")
        client.compact(revision, physical=True)
        client.lease_grant(5)
    assert node.terminate() == 0
    lines = node.log()
    if level == "warn":
        assert [line for line in lines if line["level"] in ("debug", "info")] == []
        return
    expected = [
        "node.process.started", "config.options.loaded", "node.identity.created", "node.identity.loaded",
        "wal.log.recovered", "store.environment.opened", "store.state.loaded", "raft.election.started",
        "raft.election.won", "cluster.identity.created", "lease.clock.started", "client.listener.opened",
        "node.service.ready", "client.connection.opened", "store.compaction.started", "store.compaction.finished",
        "node.shutdown.started", "node.shutdown.finished",
    ]  # fmt: skip
    names = iter([line["event"] for line in lines])
    assert all(name in names for name in expected), f"not in this order: {[line['event'] for line in lines]}"
    # The client's disconnect and the signal reach the node in either order.
    assert "client.connection.closed" in [line["event"] for line in lines]
    assert lines[-1]["cluster"] != "0"
    assert (lines[-1]["term"], lines[-1]["role"]) == (1, "leader")
