"""Stands in for the hosts of a cluster and for a provisioner of volumes."""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Callable
from copy import deepcopy
from itertools import count, filterfalse
from typing import Any

from tests.clients.control_plane import ControlPlane
from tests.kubernetes.shell import sh

from . import network, streams
from .objects import Objects
from .pod import Pod
from .volumes import CLAIMED

ZONES = {f"h{number}": "abc"[number % 3] for number in range(7)}
"""Five members leave room for a drain and for a lost host."""
APPS = "apps"
"""A host for programs. Only pods that name it run there, so no drain touches them."""
_READY = {"type": "Ready", "status": "True"}
_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"


class Hosts:
    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._objects = Objects(plane)
        self._pods: dict[tuple[str, str], Pod] = {}
        self._started: set[str] = set()
        self._volumes: dict[str, int] = {}
        self._volume_numbers = count()

    def start(self) -> None:
        for name, zone in ZONES.items():
            self._register(name, {"topology.kubernetes.io/zone": zone}, [])
        self._register(APPS, {}, [{"key": APPS, "effect": "NoSchedule"}])
        _in_background(self._follow)
        _in_background(self._send_heartbeats)
        _in_background(lambda: streams.serve_streams(self._plane, self._pods))

    def _register(self, name: str, labels: dict[str, str], taints: list[Any]) -> None:
        room = {"cpu": "8", "memory": "32Gi", "pods": "50"}
        status = {
            "capacity": room,
            "conditions": [_READY],
            "addresses": [{"type": "InternalIP", "address": network.GATEWAY}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": streams.PORT}},
        }
        labels = {**labels, "kubernetes.io/hostname": name, "staged": "true"}
        self._plane.create("/api/v1/nodes", name, metadata={"labels": labels}, spec={"taints": taints}, status=status)

    def _send_heartbeats(self) -> None:
        """Also for the guest, whose own clock is too slow for the control plane."""
        while True:
            spec = {"renewTime": time.strftime("%FT%T.000000Z", time.gmtime())}
            nodes = {node["metadata"]["name"]: node for node in self._objects["nodes"]}
            for name in filterfalse(self._objects.is_cut_off, nodes):
                # On a busy machine, a heartbeat can be so late that the control plane gives the host up.
                if name in (*ZONES, APPS) and any(
                    one["status"] == "Unknown" for one in nodes[name]["status"]["conditions"]
                ):
                    self._plane.call("PATCH", f"/api/v1/nodes/{name}/status", {"status": {"conditions": [_READY]}})
                if self._plane.call("PATCH", f"{_LEASES}/{name}", {"spec": spec})[0] == 404:
                    self._plane.create(_LEASES, name, spec=spec)
            time.sleep(10)

    def _follow(self) -> None:
        rules = ""
        while self._objects.changed.wait():
            self._objects.changed.clear()
            self._provide_volumes()
            for pod in self._objects["pods"]:
                meta = pod["metadata"]
                if pod["spec"].get("nodeName") in (*ZONES, APPS) and meta["uid"] not in self._started:
                    self._started.add(meta["uid"])
                    staged = self._pods[meta["namespace"], meta["name"]] = Pod(self._objects, deepcopy(pod))
                    _in_background(staged.run)
            if (new := network.rules(self._objects)) != rules:
                sh("nft -f -", rules := new)

    def _provide_volumes(self) -> None:
        """Give each claim a new volume, which any host can mount. It goes with its claim."""
        claims = {claim["metadata"]["uid"]: claim for claim in self._objects["persistentvolumeclaims"]}
        for uid in self._volumes.keys() - claims.keys():
            shutil.rmtree(CLAIMED / f"v{self._volumes.pop(uid)}", ignore_errors=True)
        for uid in claims.keys() - self._volumes.keys():
            number = self._volumes[uid] = next(self._volume_numbers)
            anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
            spec = {
                "capacity": claims[uid]["spec"]["resources"]["requests"],
                "accessModes": claims[uid]["spec"]["accessModes"],
                "claimRef": {key: claims[uid]["metadata"][key] for key in ("name", "namespace", "uid")},
                # The guest has such directories too.
                "local": {"path": f"/volumes/v{number}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            }
            self._plane.create("/api/v1/persistentvolumes", f"v{number}", spec=spec)


def _in_background(work: Callable[[], None]) -> None:
    threading.Thread(target=work, daemon=True).start()
