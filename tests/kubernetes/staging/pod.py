"""Stands in for what the kubelet does for one pod: it starts, probes, restarts and stops it, and reports all that."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count
from typing import Any

from tests.kubernetes import images
from tests.kubernetes.shell import LOGS, RUN

from . import network
from .container import Container
from .objects import Objects
from .volumes import Missing, Volumes

_REFRESH_S = 15
"""A changed ConfigMap or Secret reaches a pod this late. A real kubelet may take over a minute."""
_BACK_OFF_S = 1, 10, 20, 40, 80, 160, 300


class Pod:
    def __init__(self, objects: Objects, pod: Any) -> None:
        self._objects = objects
        self._pod = pod
        self._spec = pod["spec"]["containers"][0]
        self._path = "/api/v1/namespaces/{namespace}/pods/{name}".format_map(pod["metadata"])
        self._files = RUN / "pods" / pod["metadata"]["uid"]
        self._volumes = Volumes(objects.plane, pod, self._files)
        self.container: Container | None = None
        self.restarts = 0
        self.log = LOGS / "{namespace}.{name}.{creationTimestamp}.log".format_map(pod["metadata"])
        self.log_starts = [0]
        """Where in the log each container has begun."""

    def run(self) -> None:
        self._files.mkdir(parents=True)
        with network.linked() as address:
            self._write_names(address)
            while not self._is_ending() and self._run_container():
                self._pause(_BACK_OFF_S[min(self.restarts, len(_BACK_OFF_S) - 1)])
                self.restarts += 1
        while not self._is_ending():
            time.sleep(0.5)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self._pod["metadata"]["uid"]}}
        self._objects.plane.call("DELETE", self._path, options)

    def _write_names(self, address: str) -> None:
        name = self._pod["metadata"]["name"]
        namespace = self._pod["metadata"]["namespace"]
        domain = self._pod["spec"].get("subdomain")
        full = f"{name}.{domain}.{namespace}.svc.cluster.local" if domain else ""
        (self._files / "hosts").write_text(f"127.0.0.1 localhost\n{address} {full} {name}\n")
        (self._files / "resolv.conf").write_text(network.resolv_conf(namespace))
        self._pod["status"]["podIP"] = address

    def _is_cut_off(self) -> bool:
        return self._objects.is_cut_off(self._pod["spec"]["nodeName"])

    def _is_ending(self) -> bool:
        pod = self._objects.current(self._pod)
        return pod is None or ("deletionTimestamp" in pod["metadata"] and not self._is_cut_off())

    def _pause(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline and not self._is_ending():
            time.sleep(0.2)

    def _run_container(self) -> bool:
        """Run one container to its end. Return True if another has to follow."""
        while True:
            with suppress(Missing):
                volumes = self._volumes.refresh()
                variables = self._links() | self._volumes.variables(self._spec)
                if images.exists(self._spec["image"]):
                    break
            if self._is_ending():
                return False
            time.sleep(1)
        with self.log.open("ab") as log:
            self.log_starts.append(log.tell())
            self.container = container = Container(self._pod, volumes, self._files, variables, log)
        self._report("Running", {"running": {}})
        self._watch(container)
        metadata = (self._objects.current(self._pod) or self._pod)["metadata"]
        grace_s = metadata.get("deletionGracePeriodSeconds", self._pod["spec"]["terminationGracePeriodSeconds"])
        status = container.stop(grace_s)
        self.container = None
        policy = self._pod["spec"]["restartPolicy"]
        goes_on = not self._is_ending() and (policy == "Always" or (policy == "OnFailure" and status != 0))
        last_phase = "Failed" if status else "Succeeded"
        self._report("Running" if goes_on else last_phase, {"terminated": {"exitCode": status}})
        return goes_on

    def _links(self) -> dict[str, str]:
        links = {"KUBERNETES_SERVICE_HOST": "10.96.0.1", "KUBERNETES_SERVICE_PORT": "443"}
        for service in self._objects["services"] if self._pod["spec"]["enableServiceLinks"] else []:
            address = service["spec"]["clusterIP"]
            port = service["spec"]["ports"][0]["port"]
            if service["metadata"]["namespace"] == self._pod["metadata"]["namespace"] and address != "None":
                name = service["metadata"]["name"].upper().replace("-", "_")
                links |= {f"{name}_SERVICE_HOST": address, f"{name}_PORT": f"tcp://{address}:{port}"}
        return links

    def _watch(self, container: Container) -> None:
        """Probe the container until it has ended, or has to end."""
        probes = {kind: self._spec.get(f"{kind}Probe") for kind in ("startup", "liveness", "readiness")}
        has_started = False
        is_ready = False
        failures: Counter[str] = Counter()
        for second in count(1):
            self._pause(1)
            if self._is_ending() or container.process.poll() is not None:
                return
            if self._is_cut_off():
                continue
            if second % _REFRESH_S == 0:
                with suppress(Missing):
                    self._volumes.refresh()
            for kind in ("liveness", "readiness") if has_started else ("startup",):
                if (probe := probes[kind]) and second % probe["periodSeconds"]:
                    continue
                failures[kind] = 0 if not probe or self._passes(probe) else failures[kind] + 1
                has_failed = probe and failures[kind] >= probe["failureThreshold"]
                if kind != "readiness" and has_failed:
                    return
                has_started = has_started or not failures[kind]
                if kind == "readiness" and (has_failed if is_ready else not failures[kind]):
                    is_ready = not is_ready
                    self._report("Running", {"running": {}}, is_ready=is_ready)

    def _passes(self, probe: Any) -> bool:
        port = network.port_of(self._pod, probe["httpGet"]["port"])
        connection = HTTPConnection(self._pod["status"]["podIP"], port, timeout=probe["timeoutSeconds"])
        with suppress(OSError, HTTPException), closing(connection):
            connection.request("GET", probe["httpGet"]["path"])
            return 200 <= connection.getresponse().status < 400
        return False

    def _report(self, phase: str, state: Any, *, is_ready: bool = False) -> None:
        address = self._pod["status"]["podIP"]
        container = {"name": self._spec["name"], "state": state, "ready": is_ready, "restartCount": self.restarts}
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
        status = {"phase": phase, "podIP": address, "conditions": [ready], "containerStatuses": [container]}
        # With the uid, this cannot change a later pod of the same name.
        patch = {"metadata": {"uid": self._pod["metadata"]["uid"]}, "status": status}
        self._objects.plane.call("PATCH", f"{self._path}/status", patch)
