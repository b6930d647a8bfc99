"""Node's client, `etcd3`."""

from __future__ import annotations

from tests.integration.processes import ProcessCluster

from .tools import build_directory, download, run_through_failovers


def check(cluster: ProcessCluster) -> None:
    place = build_directory("node")
    download("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", directory=place)
    run_through_failovers(cluster, "node", str(place / "main.js"))
