"""An unchanged control plane of Kubernetes, which keeps its objects in a cluster of the test."""

from __future__ import annotations

import json
import os
import secrets
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any

from attrs import define, field

from bench.launcher import free_port, until
from tests.integration.certificates import Files
from tests.integration.processes import ProcessCluster

from .tools import TIMEOUT_S, Fault, started

PROGRAMS = "kube-apiserver", "kube-controller-manager", "kube-scheduler"
LOG_LINES = 10


def program(name: str) -> str:
    """Return the path of a program of Kubernetes, or an empty text."""
    return shutil.which(name, path=os.environ.get("KUBE_BIN")) or shutil.which(name) or ""


def lacks() -> str:
    """Return what is missing, and where to get it."""
    missing = ", ".join(name for name in PROGRAMS if not program(name))
    return missing and f"{missing} on the PATH or in KUBE_BIN (conda-forge has them in kubernetes-server)"


@define(eq=False)
class ControlPlane:
    """kube-apiserver, the controller manager and the scheduler. No kubelet runs the pods."""

    cluster: ProcessCluster
    address: str = "127.0.0.1"
    flags: tuple[str, ...] = ()
    """More flags of kube-apiserver."""
    port: int = field(factory=free_port)
    token: str = field(factory=secrets.token_hex)
    processes: dict[str, subprocess.Popen[str]] = field(factory=dict)
    running: ExitStack = field(factory=ExitStack)

    def path(self, name: str) -> Path:
        return self.cluster.directory / name

    def configure(self) -> None:
        files = Files(self.cluster.directory)
        files.issue("apiserver", self.address, "10.96.0.1")
        self.path("tokens").write_text(f"{self.token},admin,1,system:masters\n")
        server = {"server": f"https://{self.address}:{self.port}", "certificate-authority": str(files.ca)}
        config = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
        }
        self.path("kubeconfig").write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))

    def start_apiserver(self) -> None:
        key = self.path("apiserver.key")
        self.start(
            "kube-apiserver",
            "--etcd-servers=" + ",".join(f"http://{node.endpoint}" for node in self.cluster.nodes.values()),
            "--etcd-compaction-interval=20s", f"--bind-address={self.address}", f"--advertise-address={self.address}",
            f"--secure-port={self.port}", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24",
            f"--tls-cert-file={self.path('apiserver.crt')}", f"--tls-private-key-file={key}",
            f"--token-auth-file={self.path('tokens')}", "--authorization-mode=RBAC",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
            f"--service-account-issuer=https://{self.address}:{self.port}",
            "--disable-admission-plugins=TaintNodesByCondition", *self.flags,
        )  # fmt: skip
        until(lambda: self.call("GET", "/readyz")[0] == 200, TIMEOUT_S, "kube-apiserver is ready")

    def kill_apiserver(self) -> None:
        self.processes["kube-apiserver"].kill()
        self.processes.pop("kube-apiserver").wait()

    def start_controllers(self, *controllers: str) -> None:
        """Start the scheduler, and the controller manager with some controllers."""
        # They end if they lose their lease, so it has to outlast a restart of kube-apiserver.
        lease = f"--leader-elect-lease-duration={2 * TIMEOUT_S}s", f"--leader-elect-renew-deadline={TIMEOUT_S}s"
        common = f"--kubeconfig={self.path('kubeconfig')}", "--secure-port=0", *lease
        own = f"--controllers=serviceaccount,{','.join(controllers)}", f"--root-ca-file={self.path('ca.crt')}"
        self.start("kube-controller-manager", *common, *own)
        self.start("kube-scheduler", *common)

    def start(self, name: str, *flags: str) -> None:
        """Run a program as long as the control plane."""
        log = self.running.enter_context(self.path(f"{name}.log").open("a"))
        self.processes[name] = self.running.enter_context(started(program(name), *flags, stdout=log, stderr=log))

    @contextmanager
    def request(self, method: str, path: str, body: Any = None) -> Iterator[HTTPResponse]:
        context = ssl.create_default_context(cafile=self.path("ca.crt"))
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}
        with closing(HTTPSConnection(self.address, self.port, context=context, timeout=TIMEOUT_S)) as connection:
            connection.request(method, path, body and json.dumps(body), headers)
            with connection.getresponse() as response:
                yield response

    def call(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Return the status and the answer. The status is 0 if there is no answer."""
        if ended := [name for name, process in self.processes.items() if process.poll() is not None]:
            raise Fault(f"{ended[0]} has ended")
        try:
            with self.request(method, path, body) as response:
                is_json = "json" in response.headers.get("Content-Type", "")
                return response.status, json.load(response) if is_json else response.read().decode()
        except OSError, HTTPException:
            return 0, None

    def get(self, path: str) -> Any:
        """Return an object or a list. Like a controller, this tries again after a failure."""
        return until(lambda: (answer := self.call("GET", path))[0] == 200 and answer[1], TIMEOUT_S, f"GET {path}")

    def create(self, path: str, name: str, **fields: Any) -> None:
        """Create an object. A conflict shows that an attempt without an answer has done it."""
        body = {**fields, "metadata": {"name": name, **fields.get("metadata", {})}}
        until(lambda: self.call("POST", path, body)[0] in (201, 409), TIMEOUT_S, f"POST {path}/{name}")


@contextmanager
def control_plane(cluster: ProcessCluster, *controllers: str, **options: Any) -> Iterator[ControlPlane]:
    """Run a control plane. A failure in the block gets the ends of its logs."""
    plane = ControlPlane(cluster, **options)
    with plane.running:
        plane.configure()
        try:
            plane.start_apiserver()
            plane.start_controllers(*controllers)
            yield plane
        except (Fault, AssertionError) as error:
            logs = [log.read_text().splitlines()[-LOG_LINES:] for log in cluster.directory.glob("kube-*.log")]
            raise Fault("\n".join([str(error), *(line for lines in logs for line in lines)])) from None
