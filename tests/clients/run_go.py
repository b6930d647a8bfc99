"""Go's client, `clientv3`: the newest release with its recipes and wrappers, and an old release."""

from __future__ import annotations

from contextlib import suppress

import coord
from tests.integration.processes import ProcessCluster

from .tools import Fault, build_go, run, run_through_failovers


def build(name: str) -> str:
    """Build a Go program, and return its path."""
    return str(build_go(name, ".", f"{name}/program"))


def check(cluster: ProcessCluster) -> None:
    run_through_failovers(cluster, build("go"))


def check_old(cluster: ProcessCluster) -> None:
    run(build("go_old"), cluster.endpoints)


def check_namespace(cluster: ProcessCluster) -> None:
    """Go's package `namespace` and coord's client share keys, locks and elections."""
    program = str(build_go("go", "./namespace", "go/namespace"))
    with coord.connect_sync(cluster.endpoints, namespace="") as whole:
        whole.put("team0", b"beyond the namespace")
    with coord.connect_sync(cluster.endpoints, namespace="team/") as client, client.session(600) as session:
        client.put_many({"x": b"", "y/z": b""})
        with session.lock("of-python"), session.lead("leader", b"python"):
            run(program, cluster.endpoints)
        seen = client.get("seen")
        if seen is None or seen.value != b"mutex: Locked by another session, <nil>, python, x, y/z":
            raise Fault(f"Go has seen {seen}")
        with suppress(coord.errors.LockTimeout), session.lock("of-go", wait=0):
            raise Fault("both clients hold one lock")
