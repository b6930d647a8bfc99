"""Three real processes on storage that they share, and that becomes slow (S48) or stalls (S54)."""

from __future__ import annotations

import signal
import time
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from tests.integration.cluster import NodeProcess
from tests.integration.conftest import MakeCluster
from tests.integration.secured import SecuredCluster
from tests.integration.soak.partial_faults import use_faulty_disk

pytestmark = pytest.mark.slow


@pytest.mark.nightly
def test_a_lock_outlasts_the_loss_of_a_follower_and_a_new_leader_is_elected(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    for node in cluster.nodes.values():
        use_faulty_disk(node)
    cluster.start()
    leader = cluster.leader()
    follower = cluster.followers()[0]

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


def test_a_lock_outlasts_the_first_stall_of_fast_storage(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    for node in cluster.nodes.values():
        use_faulty_disk(node)
        node.directory.mkdir(parents=True, exist_ok=True)
        (node.directory / "remote").touch()
    cluster.start()

    with coord.connect_sync(cluster.endpoints, timeout=40) as client, client.session(ttl=4) as session:
        with session.lock("job") as lock:
            for _ in range(200):
                client.put("k", b"1")
            for node in cluster.nodes.values():
                (node.directory / "hung").touch()
            try:
                with pytest.raises(coord.errors.OutcomeUnknown):
                    client.put("k", b"2", timeout=7)
                lock.check()
            finally:
                for node in cluster.nodes.values():
                    (node.directory / "hung").unlink()
            client.put("k", b"3", fence=lock)
        cluster[cluster.leader()].wait_for_event("node.disk.stuck")


@pytest.mark.nightly
def test_a_serving_node_writes_no_bytecode(node: NodeProcess, tmp_path: Path) -> None:
    cache = tmp_path / "bytecode"
    # coord imports all its own code before it serves, so a signal stands in for a library that imports late.
    (tmp_path / "sitecustomize.py").write_text(
        "import signal\nsignal.signal(signal.SIGURG, lambda *_: __import__('late'))"
    )
    (tmp_path / "late.py").write_text("import os\nos.remove(__file__)")
    node.spawn(environ={"PYTHONPYCACHEPREFIX": str(cache), "PYTHONDONTWRITEBYTECODE": "", "PYTHONPATH": str(tmp_path)})
    node.wait_ready()
    assert list(cache.rglob("coord/server/main.*.pyc"))
    node.process.send_signal(signal.SIGURG)
    until(lambda: not (tmp_path / "late.py").exists(), 30, "the late import")
    assert not list(cache.rglob("late.*.pyc"))


def test_a_client_connects_by_tls_while_the_files_of_the_certificates_do_not_answer(tmp_path: Path) -> None:
    cluster = SecuredCluster(tmp_path, 1)
    node = cluster["n1"]
    use_faulty_disk(node)
    (node.directory / "remote").touch()
    try:
        cluster.start()
        cluster.put("k", b"1")
        (node.directory / "hung").touch()
        with coord.connect_sync(cluster.endpoints, **cluster.access) as client:
            assert client.get("k").value == b"1"
    finally:
        cluster.cleanup()
