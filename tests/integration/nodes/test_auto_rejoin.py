"""Real nodes with `--auto-rejoin` have one command line: at the first start, and after a lost data directory."""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path

import pytest

from bench.launcher import START_TIMEOUT_S, until
from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow


def wait_until_ready(node: NodeProcess) -> None:
    def is_ready() -> bool:
        with suppress(OSError):
            return node.http("/readyz")[0] == 200
        return False

    until(is_ready, START_TIMEOUT_S, f"{node.name} is ready")


def test_a_node_says_what_it_waits_for_and_rejoins_after_a_lost_directory(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, flags=("--auto-rejoin",))
    first = cluster["n1"]
    try:
        first.spawn()
        first.wait_for_event("node.arrival.waiting")
        assert first.http("/livez")[0] == 200
        status, text = first.http("/readyz")
        assert status == 503
        assert text.startswith("this node is empty: ")
        assert "n2, n3 did not" in text
        cluster.start()
        for node in cluster.nodes.values():
            wait_until_ready(node)
        cluster.put("a")
        first.kill()
        cluster.wipe("n1")
        first.start()
        wait_until_ready(first)
        cluster.check_agreement()
    finally:
        cluster.cleanup()


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("flags", [(), ("--auto-rejoin",)], ids=["plain", "auto-rejoin"])
def test_a_node_founds_no_cluster_until_its_backups_are_moved_away(tmp_path: Path, flags: tuple[str, ...]) -> None:
    (backups := tmp_path / "backups").mkdir()
    with NodeProcess(tmp_path, flags=(f"--backup-dir={backups}", *flags)) as node:
        backup = backups / node.wait_for_event("backup.file.finished")["file"]
        node.kill()
        shutil.rmtree(node.data)
        node.spawn()
        assert f"while its own backup {backup} exists." in node.wait_for_event("node.arrival.waiting")["reasons"][0]
        assert not node.events("node.service.ready")
        backup.unlink()
        wait_until_ready(node)
