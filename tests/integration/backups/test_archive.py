"""An operator deletes everything by mistake, and gets back the state of the second before."""

from __future__ import annotations

import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from coord.limits import ARCHIVE_INTERVAL_S
from tests.integration.backups.test_restored import run
from tests.integration.conftest import MakeCluster
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow


def state(endpoint: str) -> tuple[str, str, str]:
    """Return all that users see: keys with their revisions, leases and users."""
    flag = f"--endpoints={endpoint}"
    keys = run("get", "--prefix", "", "-w", "jsonl", flag)
    return keys, run("lease", "list", flag), run("user", "list", flag)


def restore(cluster: ProcessCluster, backup: Path, archive: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    node = cluster["n1"]
    node_flags = (f"--name={node.name}", f"--data-dir={node.data}", f"--initial-advertise-peer-urls={node.peer_url}")
    command = [sys.executable, "-m", "coord", "snapshot", "restore", str(backup), f"--archive={archive}"]
    return subprocess.run(
        [*command, *node_flags, node.flags[0], *flags], check=False, capture_output=True, text=True, timeout=120
    )


@pytest.mark.nightly
def test_a_restore_goes_back_to_the_moment_before_a_mistake(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """The members share an archive. Their leader dies in between, and the whole cluster dies at the end."""
    archive = tmp_path / "archive"
    cluster = make_cluster(3, f"--archive-dir={archive}")
    cluster.start()
    backup = tmp_path / "backup"
    run("snapshot", "save", str(backup), f"--endpoints={cluster.endpoints}")
    with coord.connect_sync(cluster.endpoints, timeout=60) as client:
        short = client.lease_grant(2).id
        long = client.lease_grant(600).id
        client.put("short", b"x", lease=short)
        client.put("long", b"x", lease=long)
        client.put_many([(f"key/{number}", b"1") for number in range(500)])
        # Users can be added only once all members of a new cluster have joined.
        run("user", "add", "ann", "--no-password", f"--endpoints={cluster.endpoints}")
        leader = cluster.leader()
        cluster[leader].kill()
        client.put_many([(f"key/{number}", b"2") for number in range(100)])
        until(lambda: client.get("short") is None, 30, "the lease ends")
        cluster.start()
        client.compact(client.put("key/0", b"3"))
        before = state(cluster.endpoints)
        time.sleep(0.01)
        moment = datetime.now(UTC).isoformat()
        time.sleep(0.01)
        revision = client.revision
        assert client.delete("", prefix=True) > 500
        client.put("later", b"x")
    time.sleep(3 * ARCHIVE_INTERVAL_S)
    for node in cluster.nodes.values():
        node.kill()
        cluster.wipe(node.name, is_planned=True)

    result = restore(cluster, backup, archive, f"--at={revision + 99}")
    assert result.returncode == 1
    assert f"ends before revision {revision + 99}" in result.stderr
    for at in (moment, str(revision)):
        result = restore(cluster, backup, archive, f"--at={at}")
        assert result.returncode == 0, result.stderr
        assert f"The archive was replayed up to revision {revision}, written at 20" in result.stdout
        cluster["n1"].spawn()
        cluster["n1"].wait_ready()
        assert state(cluster["n1"].endpoint) == before
        cluster["n1"].kill()
        cluster.wipe("n1", is_planned=True)
    hidden = [path.name for path in cluster["n1"].directory.iterdir() if path.name.startswith(".")]
    assert hidden == [".data.coord-floor"], "a restore leaves only the revision that the next one must pass"
