"""Three real processes on storage that they share, and that becomes slow (S48)."""

from __future__ import annotations

import time

import pytest

import coord

from .conftest import MakeCluster
from .soak.partial_faults import use_faulty_disk

pytestmark = pytest.mark.slow


def test_a_lock_outlasts_the_loss_of_a_follower_and_a_new_leader_is_elected(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    for node in cluster.nodes.values():
        use_faulty_disk(node)
    cluster.start()
    leader, follower = cluster.leader(), cluster.followers()[0]

    with coord.connect_sync(cluster.endpoints, timeout=40) as client, client.session(ttl=8) as session:
        with session.lock("job") as lock:
            term = client.status().raft_term
            for node in cluster.nodes.values():
                (node.directory / "slow").write_text("3")
            client.put("k", b"1")
            cluster[follower].kill()
            (cluster[follower].directory / "slow").unlink()
            cluster[follower].start()
            client.put("k", b"2")
            lock.check()
            assert client.status().raft_term == term
            cluster[leader].wait_for_event("peer.link.opened", boot=2)
        (cluster[follower].directory / "slow").write_text("3")

    cluster[leader].kill()
    began = time.monotonic()
    assert cluster.leader(40, besides=leader) != leader
    print(f"elected after {time.monotonic() - began:.1f} s")
