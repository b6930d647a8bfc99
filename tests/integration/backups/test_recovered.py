"""Two of three nodes are lost for good, and the third one goes on as a cluster of its own."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from coord.disk import RealDisk
from coord.mvcc.revisions.restore import JUMP
from coord.store.offline.reader import open_member
from tests.integration.backups.test_restored import add_user, run
from tests.integration.cluster import NodeProcess
from tests.integration.conftest import MakeCluster
from tests.integration.processes import ProcessCluster
from tests.integration.releases import TODAY, Release

pytestmark = pytest.mark.slow


def refused(*words: str) -> str:
    """Run a command that fails, and return what it says."""
    command = [sys.executable, "-m", "coord", *words]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=120, stdin=subprocess.DEVNULL)
    assert done.returncode != 0, done.stdout
    return done.stderr


@pytest.mark.nightly
def test_the_last_node_is_recovered_after_the_loss_of_the_quorum(cluster: ProcessCluster, tmp_path: Path) -> None:
    n3 = cluster["n3"]
    with coord.connect_sync(cluster.endpoints, timeout=120) as client:
        client.put_many({f"key/{number}": b"x" * number for number in range(200)})
        lease = client.lease_grant(600).id
        client.put("leased", b"x", lease=lease)
        add_user(client)
        last = client.put("last", b"x")
        until(lambda: cluster.status("n3").header.revision >= last, 60, "n3 has the last write")  # type: ignore[union-attr]
        assert "is in use by process" in refused("recover", "--show", f"--data-dir={n3.data}")
        assert "is in use by process" in refused("recover", "--yes", f"--data-dir={n3.data}")
        n3.kill()
        assert "nothing was changed" in refused("recover", f"--data-dir={n3.data}")
        assert f"revision {last}" in run("recover", "--show", f"--data-dir={n3.data}")
        said = run("recover", "--yes", "--force", f"--data-dir={n3.data}")
        assert f"Recovered 202 keys in {n3.data}. The revision is now " in said
        assert "needs no other member" in refused("recover", "--yes", f"--data-dir={n3.data}")

        for node in cluster.running:
            node.kill()
        for name in ("n1", "n2"):
            cluster.wipe(name, is_planned=True)

        for _ in range(2):
            n3.spawn()
            n3.wait_ready()
            assert client.get("last").value == b"x"  # type: ignore[union-attr]
            assert client.put("more", b"x") > last + JUMP, "the same client goes on"
            n3.kill()
        n3.spawn()
        n3.wait_ready()
        for name in ("n1", "n2"):
            cluster[name].spawn()
            cluster[name].wait_ready()
        until(lambda: all(not member.is_learner for member in client.member_list().members), 60, "all vote")
        assert client.lease_time_to_live(lease, keys=True).keys == [b"leased"]
        assert client.user_get("ann").names == ["reader"]
        assert len(list(client.range("key/", prefix=True))) == 200
    cluster.check_agreement()

    for node in cluster.running:
        node.kill()
    n1 = cluster["n1"]
    n2 = cluster["n2"]
    run("recover", "--yes", f"--data-dir={n1.data}")
    n1.spawn()
    n1.wait_ready()
    assert cluster.put("a member that had joined goes on too") > last + 2 * JUMP
    n2.spawn()
    assert "was replaced by" in n2.wait_for_event("node.cluster.stopped")["reason"], "an old member does not come back"


@pytest.mark.nightly
def test_a_directory_of_an_earlier_release_is_recovered(make_cluster: MakeCluster, earlier: Release) -> None:
    cluster = make_cluster()
    for node in cluster.nodes.values():
        earlier.put_on(node)
    cluster.start()
    last = cluster.put("kept", b"x")
    until(lambda: cluster.status("n3").header.revision >= last, 60, "n3 has the write")  # type: ignore[union-attr]
    for node in cluster.running:
        node.kill()
    run("recover", "--yes", f"--data-dir={cluster['n3'].data}")
    for name in ("n3", "n1", "n2"):
        if name != "n3":
            cluster.wipe(name, is_planned=True)
        TODAY.put_on(cluster[name])
        cluster[name].spawn()
        cluster[name].wait_ready()
    with coord.connect_sync(cluster.endpoints, timeout=120) as client:
        assert client.get("kept").value == b"x"  # type: ignore[union-attr]
        until(lambda: all(not member.is_learner for member in client.member_list().members), 60, "all vote")
    cluster.check_agreement()


def test_a_node_that_is_started_meanwhile_waits_for_recover(node: NodeProcess) -> None:
    node.start()
    node.kill()
    with open_member(RealDisk(), node.data):
        node.spawn()
        assert "which is running 'coord recover'" in node.wait_for_event("node.directory.busy")["reason"]
    node.wait_ready()
