"""A restored node meets other nodes at the addresses of its members."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from attrs import frozen

import coord
from bench.launcher import START_TIMEOUT_S, Server, until
from coord.cli.main import main
from coord.errors import Compacted, FenceLost
from coord.mvcc.revisions.restore import JUMP
from coord.protocol.features import NEWEST
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow


def run(*words: str) -> str:
    """Run a command to its successful end, and return what it prints."""
    done = subprocess.run(
        [sys.executable, "-m", "coord", *words], check=True, capture_output=True, text=True, timeout=120
    )
    return done.stdout


def restore(cluster: ProcessCluster, name: str, file: Path) -> None:
    node = cluster[name]
    flags = (f"--name={name}", f"--data-dir={node.data}", f"--initial-advertise-peer-urls={node.peer_url}")
    run("snapshot", "restore", str(file), *flags, node.flags[0])


def add_user(client: coord.BlockingClient) -> None:
    """Add a user with a role, as soon as all members know users."""
    until(lambda: client.status().cluster_version == NEWEST, 60, "the first version of a new cluster")
    client.user_add("ann", "secret")
    client.role_add("reader")
    client.user_grant("ann", "reader")


@pytest.mark.nightly
def test_a_restored_node_does_not_serve_beside_another_cluster(cluster: ProcessCluster, tmp_path: Path) -> None:
    """Nodes that started too early join when they are emptied, in whatever order all are started then (S1)."""
    revision = cluster.put("kept", b"x")
    run("snapshot", "save", str(tmp_path / "file"), f"--endpoints={cluster.endpoints}")
    cluster["n1"].kill()
    cluster.wipe("n1", is_planned=True)
    restore(cluster, "n1", tmp_path / "file")
    cluster["n1"].spawn()
    assert (
        "'coord member remove' and 'coord member add'" in cluster["n1"].wait_for_event("node.cluster.stopped")["remedy"]
    )
    for node in cluster.running:
        node.kill()

    cluster.wipe("n1", is_planned=True)
    restore(cluster, "n1", tmp_path / "file")
    for name in ("n2", "n3"):
        cluster.wipe(name, is_planned=True)
        cluster[name].spawn()
    for name in ("n2", "n3"):
        cluster[name].wait_ready()
    cluster["n1"].spawn()
    reason = cluster["n1"].wait_for_event("node.addresses.taken")["reason"]
    assert reason.startswith("n2 and n3 started before this restored node")
    assert cluster["n1"].http("/readyz")[0] == 0
    for name in ("n2", "n3"):
        cluster[name].kill()
        cluster.wipe(name, is_planned=True)
        cluster[name].spawn()
    for node in cluster.nodes.values():
        node.wait_ready()
    with coord.connect_sync(cluster.endpoints) as client:
        assert client.get("kept").value == b"x"  # type: ignore[union-attr]
        assert client.revision > revision + JUMP
        until(lambda: all(not member.is_learner for member in client.member_list().members), 60, "all vote")
    cluster.check_agreement()


@frozen
class Held:
    """A lock that its holder believes it still has."""

    key: bytes
    fence: int

    def check(self) -> None:
        """Nothing is known to be lost."""


@pytest.mark.nightly
def test_one_restored_and_two_empty_nodes_have_everything(cluster: ProcessCluster, tmp_path: Path) -> None:
    with coord.connect_sync(cluster.endpoints, timeout=120) as client:
        client.put_many({f"key/{number}": b"%d" % number for number in range(100)})
        lease = client.lease_grant(600).id
        client.put("leased", b"x", lease=lease)
        add_user(client)
        client.put("of a dead owner", b"x", lease=client.lease_grant(30).id)
        run("snapshot", "save", str(tmp_path / "file"), f"--endpoints={cluster.endpoints}")
        lock = Held(b"lock/owner", client.put("lock/owner", b""))
        client.put("guarded", b"1", fence=lock)
        last = client.revision

        with client.watch("key/", prefix=True) as watch:
            for node in cluster.running:
                node.kill()
                cluster.wipe(node.name, is_planned=True)
            restore(cluster, "n1", tmp_path / "file")
            cluster["n1"].spawn()
            cluster["n1"].wait_ready()
            restored = cluster["n1"].wait_for_event("node.cluster.restored")
            assert restored["revision"] > last
            assert restored["index"] == cluster["n1"].wait_for_event("raft.state.restored")["applied"]
            assert client.get("of a dead owner") is not None, "its owner has the full time to renew it"
            assert client.revision > last, "no client sees the revision fall"
            with pytest.raises(Compacted):
                next(iter(watch))
        with pytest.raises(FenceLost):  # S38
            client.put("guarded", b"2", fence=lock)

        for name in ("n2", "n3"):
            cluster[name].spawn()
            cluster[name].wait_ready()
        until(lambda: all(not member.is_learner for member in client.member_list().members), 60, "all vote")
        cluster["n1"].kill()
        assert {pair.key: pair.value for pair in client.range("key/", prefix=True)} == {
            b"key/%d" % number: b"%d" % number for number in range(100)
        }
        assert client.lease_time_to_live(lease, keys=True).keys == [b"leased"]
        assert client.user_get("ann").names == ["reader"]
        until(lambda: client.get("of a dead owner") is None, 120, "the keys of a dead owner end")
    cluster["n1"].spawn()
    cluster["n1"].wait_ready()
    cluster.check_agreement()


def test_a_running_client_follows_a_later_restore_with_a_lower_id(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = [3, 2]
    monkeypatch.setattr("coord.store.offline.restore.restored_id", lambda old, *_: old + (steps[0] << 32))
    file = str(tmp_path / "file")
    fence = 0
    with Server(tmp_path) as node, coord.connect_sync(node.endpoint, timeout=START_TIMEOUT_S) as client:
        client.put("k", b"")
        run("snapshot", "save", file, f"--endpoints={node.endpoint}")
        while steps:
            node.kill()
            shutil.rmtree(node.data)
            flags = f"--name={node.name}", f"--data-dir={node.data}", f"--initial-advertise-peer-urls={node.peer_url}"
            assert main(["snapshot", "restore", file, *flags]) == 0
            node.start()
            assert client.get("k") is not None
            with client.lock("job") as lock:
                assert lock.fence > fence
                fence = lock.fence
            del steps[0]
