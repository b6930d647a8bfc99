"""Kubernetes stores 200 MB while each member is killed in turn. After a restart, kube-apiserver has all of it.

A second check gives the manifests of `configs/kubernetes/` to a real control plane.
"""

from __future__ import annotations

import json
import random
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from bench.launcher import until
from tests.integration.processes import ProcessCluster

from .control_plane import ControlPlane, control_plane
from .manifests import PLAIN, RESTORE, TLS
from .tools import TIMEOUT_S, Fault

MAPS = "/api/v1/namespaces/default/configmaps"
MAP_COUNT, MAP_BYTES = 600, 334_000
WRITERS = 4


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


def check_manifests(cluster: ProcessCluster) -> None:
    """Apply each variant where only restricted pods may run. The controllers have to make all that it asks for."""
    with control_plane(cluster, "statefulset", "disruption", "job") as plane:
        for namespace, variant in (("plain", PLAIN), ("tls", TLS)):
            labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
            plane.create("/api/v1/namespaces", namespace, metadata={"labels": labels})
            files = f"--filename={RESTORE}", f"--filename={variant}"
            plane.kubectl("apply", f"--namespace={namespace}", "--validate=strict", "--warnings-as-errors", *files)
            wait_for_controllers(plane, namespace)


def wait_for_controllers(plane: ControlPlane, namespace: str) -> None:
    def names(kind: str, selector: Any = None) -> list[str]:
        query = ",".join(f"{label}={value}" for label, value in (selector or {}).items())
        found = plane.get(f"/api/v1/namespaces/{namespace}/{kind}?labelSelector={query}")["items"]
        return sorted(one["metadata"]["name"] for one in found)

    members = [f"coord-{number}" for number in range(3)]
    until(lambda: len(names("pods")) == len(members) + 1, TIMEOUT_S, "the pods of the members, and of the restore")
    for service in plane.get(f"/api/v1/namespaces/{namespace}/services")["items"]:
        if (selected := names("pods", service["spec"]["selector"])) != members:
            raise Fault(f"the Service {service['metadata']['name']} selects {selected}")
    claims = names("persistentvolumeclaims")
    if claims != [f"{volume}-{member}" for volume in ("backups", "data") for member in members]:
        raise Fault(f"the volumes are {claims}")
    budget = f"/apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets/coord"
    until(lambda: plane.get(budget)["status"]["desiredHealthy"] == 2, TIMEOUT_S, "the budget keeps a quorum")
