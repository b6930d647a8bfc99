"""Node's client, `etcd3`."""

from __future__ import annotations

from tests.integration.processes import ProcessCluster

from .tools import BUILD_TIMEOUT_S, build_directory, run, run_through_failovers


def check(cluster: ProcessCluster) -> None:
    place = build_directory("node")
    run("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", timeout_s=BUILD_TIMEOUT_S, directory=place)
    run_through_failovers(cluster, "node", str(place / "main.js"))
