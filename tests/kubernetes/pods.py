"""Namespaces, and the pods that steps run besides the members."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from .images import IMAGE
from .shell import WAIT_S, attempt, get, sh, until
from .staging.hosts import APPS


def new_namespace(name: str) -> None:
    """Make an empty namespace, in which only restricted pods may run."""
    sh(f"""kubectl delete namespace {name} --ignore-not-found; kubectl create namespace {name}
        kubectl label namespace {name} pod-security.kubernetes.io/{{enforce,warn}}=restricted
        kubectl -n {name} wait --for=create serviceaccount/default""")


def manifest(name: str, *, host: str = APPS, user: int = 0, secret: str = "", **container: Any) -> Any:
    """Return a pod of the image. With `secret`, it has that Secret at /coord."""
    security = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    container = {
        "name": name,
        "image": IMAGE,
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "coord", "mountPath": "/coord"}] if secret else [],
        **container,
    }
    spec = {
        "nodeName": host,
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "securityContext": security | ({"runAsUser": user} if user else {}),
        "containers": [container],
        "volumes": [{"name": "coord", "secret": {"secretName": secret}}] if secret else [],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def start(namespace: str, name: str, **options: Any) -> None:
    sh(f"kubectl -n {namespace} delete pod {name} --ignore-not-found")
    sh(f"kubectl -n {namespace} create -f -", json.dumps(manifest(name, **options)))


def log_of(namespace: str, pod: str) -> str:
    """Return the log of a pod's container, or an empty text if none has started."""
    status, log = attempt(f"kubectl -n {namespace} logs {pod}")
    return "" if status else log


def start_program(
    namespace: str, secret: str, *, file: str = "program.py", timeout_s: float = WAIT_S, **options: Any
) -> None:
    """Run a program of this folder with the profile in a Secret. `options` are those of `manifest`."""
    command = ["python", "-c", Path(__file__).with_name(file).read_text()]
    env = [{"name": "COORD_PROFILE", "value": "/coord/profile.toml"}]
    start(namespace, "program", secret=secret, command=command, env=env, **options)
    check_program(namespace, timeout_s)


def check_program(namespace: str, timeout_s: float = WAIT_S) -> None:
    """Wait until the program has found its lock and all its writes, in a check that begins after this call."""

    def checks() -> list[str]:
        phase = get(f"-n {namespace} pod program")["status"]["phase"]
        log = log_of(namespace, "program")
        assert phase in ("Pending", "Running"), f"the program has ended:\n{log[-3000:]}"
        return [line for line in log.splitlines() if "writes are there" in line]

    before = len(checks())
    print("  ", until(lambda: checks()[before + 1 :], "the program writes", timeout_s)[-1], flush=True)
