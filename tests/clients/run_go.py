"""Go's client, `clientv3`: the newest release with its recipes and wrappers, and an old release."""

from __future__ import annotations

from tests.integration.processes import ProcessCluster

from .tools import build_go, run, run_through_failovers


def build(name: str) -> str:
    """Build a Go program, and return its path."""
    return str(build_go(name, ".", f"{name}/program"))


def check(cluster: ProcessCluster) -> None:
    run_through_failovers(cluster, build("go"))


def check_old(cluster: ProcessCluster) -> None:
    run(build("go_old"), cluster.endpoints)
