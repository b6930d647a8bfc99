"""Kubernetes stores 200 MB while each member is killed in turn. After a restart, kube-apiserver has all of it."""

from __future__ import annotations

import json
import random
import time
from concurrent.futures import ThreadPoolExecutor

from bench.launcher import until
from coord.cli.commands.monitoring.explain.log_sources.files import read_logs
from coord.cli.commands.monitoring.explain.log_sources.lines import LineReader
from coord.explain.explainer import Explainer
from tests.integration.processes import ProcessCluster

from .control_plane import ControlPlane, control_plane
from .tools import TIMEOUT_S, Fault

MAPS = "/api/v1/namespaces/default/configmaps"
MAP_COUNT = 600
MAP_BYTES = 334_000
WRITERS = 4
LOSSES = "lock_lost", "service_lost", "large_delete", "keys_deleted"


def check(cluster: ProcessCluster) -> None:
    with control_plane(cluster, "deployment", "replicaset") as plane:
        plane.create("/api/v1/nodes", "node", status={"capacity": {"pods": "100"}})
        deploy(plane, "before")
        leader = cluster.leader()
        names = [leader, *(name for name in cluster.nodes if name != leader)]
        for turn, name in enumerate(names):
            load_without(plane, name, range(turn, MAP_COUNT, len(names)))
            deploy(plane, f"after-{name}")
        # Its cache is gone then, so all that it shows comes from the store.
        plane.kill_apiserver()
        plane.start_apiserver()
        stored = {one["metadata"]["name"]: one["data"]["text"] for one in plane.get(MAPS)["items"]}
        if lost := [number for number in range(MAP_COUNT) if stored.get(f"map-{number}") != content(number)]:
            raise Fault(f"these config maps are lost or changed: {lost}")
        deploy(plane, "after-restart")
        if len(pods := scheduled(plane, "")) != 2 * (len(names) + 2):
            raise Fault(f"pods are lost or doubled: {pods}")
    if alleged := alleged_losses(cluster):
        raise Fault(f"coord explain takes the ordinary work of Kubernetes for losses: {alleged}")


def alleged_losses(cluster: ProcessCluster) -> list[str]:
    explainer = Explainer()
    logs = [str(path) for node in cluster.nodes.values() for path in node.directory.glob(f"{node.name}.*.log")]
    read_logs(logs, LineReader(explainer.feed, time.time()))
    incidents = explainer.incidents()
    if not any(one.kind == "member_died" for one in incidents):
        raise Fault("coord explain does not tell of the killed members")
    return [one.summary for one in (*incidents, *explainer.changes) if one.kind in LOSSES]


def content(number: int) -> str:
    return random.Random(number).randbytes(MAP_BYTES // 2).hex()


def load_without(plane: ControlPlane, member: str, numbers: range) -> None:
    """Create config maps, and kill a member meanwhile. A watch has to see each of them once, and in order."""
    version = plane.get(f"{MAPS}?limit=1")["metadata"]["resourceVersion"]
    with ThreadPoolExecutor(WRITERS + 1) as pool:
        watching = pool.submit(watch, plane, version, len(numbers))
        calls = [pool.submit(lambda n: plane.create(MAPS, f"map-{n}", data={"text": content(n)}), n) for n in numbers]
        calls[len(calls) // 3].result()
        plane.cluster[member].kill()
        for call in calls:
            call.result()
        seen = watching.result()
    if sorted(name for _, name in seen) != sorted(f"map-{number}" for number in numbers) or seen != sorted(seen):
        raise Fault(f"without {member}, a watch saw: {seen}")
    plane.cluster.restore()


def watch(plane: ControlPlane, version: str, count: int) -> list[tuple[int, str]]:
    """Return the version and the name of the next `count` changes of config maps."""
    seen: list[tuple[int, str]] = []

    def follow() -> bool:
        # kube-apiserver drops a slow reader, which then goes on from its last version.
        with plane.request("GET", f"{MAPS}?watch=1&resourceVersion={seen[-1][0] if seen else version}") as lines:
            for event in map(json.loads, lines):
                if event.get("type") != "ADDED":
                    raise Fault(f"a watch got {str(event)[:500]}")
                seen.append((int(event["object"]["metadata"]["resourceVersion"]), event["object"]["metadata"]["name"]))
                if len(seen) == count:
                    return True
        return False

    until(follow, TIMEOUT_S, "a watch sees all config maps")
    return seen


def deploy(plane: ControlPlane, name: str) -> None:
    """Create a deployment, and wait until the controllers have made its pods and the scheduler has placed them."""
    labels = {"app": name}
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "app", "image": "never-pulled"}]}}
    spec = {"replicas": 2, "selector": {"matchLabels": labels}, "template": pod}
    plane.create("/apis/apps/v1/namespaces/default/deployments", name, spec=spec)
    until(lambda: len(scheduled(plane, name)) == 2, TIMEOUT_S, f"the pods of {name} are scheduled")


def scheduled(plane: ControlPlane, prefix: str) -> list[str]:
    pods = plane.get("/api/v1/namespaces/default/pods")["items"]
    return [name for pod in pods if "nodeName" in pod["spec"] and (name := pod["metadata"]["name"]).startswith(prefix)]
