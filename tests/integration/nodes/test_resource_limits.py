"""A node that runs short of a resource turns callers away, but no member ends."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import coord
from coord.errors import CoordError
from coord.limits import FLUSH_DUE_BYTES, WAL_SEGMENT_BYTES
from tests.integration.cluster import NodeProcess
from tests.integration.conftest import MakeCluster

pytestmark = pytest.mark.slow

FILES_MAX = 100
FEW_FILES = ("sh", "-c", f'ulimit -n {FILES_MAX}; exec "$@"', "sh")


def connect_until_refused(stack: ExitStack, endpoint: str) -> int:
    """Connect until a client is turned away; return how many were let in."""
    for count in range(FILES_MAX):
        client = stack.enter_context(coord.connect_sync(endpoint, timeout=5))
        try:
            client.status()
        except CoordError as error:
            if "too many connections" not in str(error):
                raise
            return count
    raise AssertionError("nobody was turned away")


def test_clients_cannot_exhaust_the_file_descriptors_of_the_log(node: NodeProcess) -> None:
    node.wrapper = FEW_FILES
    node.start()
    with coord.connect_sync(node.endpoint, timeout=20) as client, ExitStack() as stack:
        client.put("a", b"1")
        assert connect_until_refused(stack, node.endpoint) > FILES_MAX // 5
        value = bytes(1024 * 1024)
        for number in range(WAL_SEGMENT_BYTES // len(value) + 4):
            client.put(f"b{number % 8}", value)
        assert node.events("wal.segment.rolled")
        assert node.http("/readyz")[0] == 200
        assert node.http("/metrics")[0] == 200
    assert node.events("node.descriptors.limited")
    assert node.terminate() == 0


@pytest.mark.nightly
def test_clients_cannot_exhaust_the_file_descriptors_for_peer_links(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    for node in cluster.nodes.values():
        node.wrapper = FEW_FILES
    cluster.start()
    follower, other = cluster.followers()
    with coord.connect_sync(cluster[other].endpoint, timeout=20) as client, ExitStack() as stack:
        client.put("a", b"1")
        for node in cluster.nodes.values():
            connect_until_refused(stack, node.endpoint)
        cluster[follower].kill()
        # It becomes ready after the others have accepted it and sent it the writes.
        cluster[follower].start()
        client.put("a", b"2")


def test_the_command_lists_the_clients_of_a_node_that_takes_no_more(
    node: NodeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("COORD_CLIENT_NAME", raising=False)
    node.wrapper = ("env", "COORD_MAX_CONNECTIONS=5")
    node.start()
    with ExitStack() as stack:
        assert connect_until_refused(stack, node.endpoint) == 4
        command = [sys.executable, "-m", "coord", "clients", "--endpoints", node.endpoint, "-w", "json"]
        assert json.loads(subprocess.run(command, capture_output=True, check=True).stdout)["count"] >= 5


@pytest.mark.nightly
def test_a_node_that_only_writes_keeps_little_of_its_store_mapped(node: NodeProcess) -> None:
    node.start()
    pairs = {f"k{number}": bytes(1000) for number in range(FLUSH_DUE_BYTES // 1000)}
    mapped_kib = []
    with coord.connect_sync(node.endpoint, timeout=20) as client:
        for _ in range(40):
            client.put_many(pairs)
            maps = Path(f"/proc/{node.pid}/smaps").read_text()
            mapped_kib.append(int(re.search(r"/data\.mdb\n.*?Rss: +(\d+)", maps, re.DOTALL)[1]))
    assert min(mapped_kib[-10:]) < 1024
