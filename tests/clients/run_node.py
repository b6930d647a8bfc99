"""Node's client, `etcd3`."""

from __future__ import annotations

from pathlib import Path

from tests.integration.processes import ProcessCluster

from .tools import build_directory, download, run_through_failovers


def install(place: Path) -> None:
    download("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", directory=place)


def build() -> Path:
    """Return a directory with the programs and their libraries."""
    place = build_directory("node")
    install(place)
    return place


def check(cluster: ProcessCluster) -> None:
    run_through_failovers(cluster, "node", str(build() / "main.js"))
