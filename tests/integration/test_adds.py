"""After the cluster version is lowered, release 0.9 reads what adds have left, and refuses them alike (S36)."""

from __future__ import annotations

from pathlib import Path

import pytest
from websockets.sync.client import connect

import coord
from bench.launcher import until
from coord.codec import decode, encode
from coord.protocol.features import ADDS
from coord.protocol.ops import Op

from .releases import NINTH, unpack

pytestmark = pytest.mark.slow
ADD = [int(Op.PUT), None, [b"n", b"5", 0, False, False, False, True]]


def test_release_0_9_takes_over_a_counter(make_cluster, tmp_path: Path) -> None:
    cluster = make_cluster(1)
    cluster.start()
    (node,) = cluster.nodes.values()

    def send(client: int, write: list) -> list:
        with connect(f"ws://{cluster.endpoints.split('://')[-1]}/", subprotocols=["coord.v1"], proxy=None) as link:
            link.recv()
            link.send(encode([2, client, int(client > 0), [[1, 30_000]], encode([write])]))
            return decode(link.recv())[5][0][2:]

    with coord.connect_sync(cluster.endpoints, timeout=30) as admin:
        admin.set_cluster_version(ADDS.since)
        (client,) = send(0, [0, int(Op.REGISTER), None, []])
        (added,) = send(client, [1, *ADD])
        assert added[5] == b"5"
        admin.set_cluster_version(ADDS.since - 1)
        until(lambda: admin.status().needed_version == ADDS.since - 1, 30)
        refusal = send(client, [2, *ADD])
        assert refusal[1][0] == "Unimplemented"
        node.kill()
        unpack(NINTH, tmp_path / "0.9").put_on(node)
        node.start()
        assert admin.get("n").value == b"5"
        assert admin.status().version == "0.9.0"
        assert send(client, [2, *ADD]) == refusal
        assert admin.increment("n") == 6
