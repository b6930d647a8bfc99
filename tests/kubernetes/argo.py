"""The real Argo CD beside the cluster, and an Application `coord` that follows a repository with the chart."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from .images import IMAGE
from .shell import LOGS, RUN, WAIT_S, get, sh, until

_HOME = RUN / "argo"
_REPOSITORY = _HOME / "repository"
_KUBECTL = "kubectl -n argocd"
_REFRESH = "argocd.argoproj.io/refresh"
_REDIS = "--redis=127.0.0.1:16379"
_PROGRAMS = {
    "redis": f"redis-server --bind 127.0.0.1 --port 16379 --dir {_HOME}",
    "argocd-repo-server": f"argocd {_REDIS} --address=127.0.0.1 --port=18081 --disable-tls",
    "argocd-application-controller": (
        f"argocd {_REDIS} -n argocd --repo-server=127.0.0.1:18081 --repo-server-plaintext "
        f"--repo-server-timeout-seconds={WAIT_S}"
    ),
}
_VARIABLES = {
    "ARGOCD_FAKE_IN_CLUSTER": "true",
    "ARGOCD_GPG_ENABLED": "false",
    "ARGOCD_ASK_PASS_SOCK": str(_HOME / "ask.sock"),
    "TMPDIR": str(_HOME),
    **{f"ARGOCD_{name}": str(_HOME) for name in ("TLS_DATA_PATH", "SSH_DATA_PATH", "GNUPGHOME", "PLUGINSOCKFILEPATH")},
}


@contextmanager
def running() -> Iterator[None]:
    _prepare()
    with ExitStack() as stack:
        for name, command in _PROGRAMS.items():
            log = stack.enter_context((LOGS / f"{name}.log").open("w"))
            environ = os.environ | _VARIABLES | {"ARGOCD_BINARY_NAME": name}
            process = stack.enter_context(subprocess.Popen(command.split(), stdout=log, stderr=log, env=environ))
            stack.callback(process.kill)
        declare()
        yield


def _prepare() -> None:
    sh(f"""rm -rf {_HOME}; git init -q -b main {_REPOSITORY}; cp -r configs/chart {_REPOSITORY}/chart
        kubectl delete namespace argocd --ignore-not-found; kubectl create namespace argocd
        {_KUBECTL} create configmap argocd-cm
        {_KUBECTL} create secret generic argocd-secret --from-literal=server.secretkey=unused
        {_KUBECTL} label configmap/argocd-cm secret/argocd-secret app.kubernetes.io/part-of=argocd""")
    for kind in ("Application", "AppProject"):
        _define(kind)
    sh("kubectl wait --for=condition=established crd --all")
    _apply("AppProject", "default", sourceRepos=["*"], destinations=[{"server": "*", "namespace": "*"}])


def _define(kind: str) -> None:
    """The package has no definitions of Argo's kinds. Their schemas would only validate."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "argoproj.io",
        "scope": "Namespaced",
        "names": {"kind": kind, "plural": plural},
        "versions": [{"name": "v1alpha1", "served": True, "storage": True, "schema": schema}],
    }
    head = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    sh("kubectl apply -f -", json.dumps({**head, "metadata": {"name": f"{plural}.argoproj.io"}, "spec": spec}))


def _apply(kind: str, name: str, **spec: Any) -> None:
    one = {"apiVersion": "argoproj.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    sh(f"{_KUBECTL} apply -f -", json.dumps(one))


def declare(*options: str) -> None:
    """Make or change the Application. It syncs, prunes and heals by itself."""
    source = {"repoURL": f"file://{_REPOSITORY}", "targetRevision": "main", "path": "chart"}
    _apply(
        "Application",
        "coord",
        project="default",
        destination={"server": "https://kubernetes.default.svc", "namespace": "coord"},
        source={**source, "helm": {"valueFiles": ["mine.yaml"]}},
        syncPolicy={"automated": {"prune": True, "selfHeal": True}, "syncOptions": options},
    )


def commit(**values: Any) -> str:
    """Commit these values, and return the commit's id."""
    (_REPOSITORY / "chart/mine.yaml").write_text(json.dumps({"image": IMAGE, **values}))
    git = f"git -C {_REPOSITORY} -c user.name=test -c user.email=test@example.org"
    sh(f"{git} add -A; {git} commit -qm values")
    sh(f"{_KUBECTL} annotate --overwrite application coord {_REFRESH}=normal")
    return sh(f"{git} rev-parse HEAD")


def health() -> str:
    """Have Argo CD look at the objects again, and return the Application's health."""
    sh(f"{_KUBECTL} annotate --overwrite application coord {_REFRESH}=normal")
    until(lambda: _REFRESH not in sh(f"{_KUBECTL} get application coord -o jsonpath={{.metadata}}"), "Argo CD looks")
    return sh(f"{_KUBECTL} get application coord -o jsonpath={{.status.health.status}}")


def sync(**values: Any) -> None:
    """Commit these values, and wait until Argo CD has applied them and finds no difference."""
    revision = commit(**values)

    def is_synced() -> bool:
        status = get("-n argocd application coord").get("status", {})
        operation = status.get("operationState", {})
        if operation.get("syncResult", {}).get("revision") != revision:
            return False
        assert operation["phase"] not in ("Failed", "Error"), operation["message"]
        found = operation["phase"], status["sync"]["status"], status["health"]["status"]
        return found == ("Succeeded", "Synced", "Healthy")

    until(is_synced, f"Argo CD has synced {values}")
