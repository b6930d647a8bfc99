"""The chart without Helm's releases: as plain manifests, and under Argo CD."""

from __future__ import annotations

import time
from typing import Any

import yaml

from tests.kubernetes import argo, manual, pods, release
from tests.kubernetes.release import KUBECTL
from tests.kubernetes.shell import delete, refused, sh, until

_TEAM = "--set teams.billing.namespace=billing/"
_SHOP = {"shop": {"secretNamespace": "shop", "namespace": "shop/"}}
_OTHERS = {"billing": {"namespace": "billing/"}, "mail": {"namespace": "mail/"}}


def rendered() -> None:
    """Use the chart as plain manifests. kubectl applies hooks too, deletes nothing, and cannot change a Job.

    kubectl applies the rendered objects, at first in reverse order. A team comes and goes, and the size goes 3 → 1 → 3,
    while a program keeps its lock. A lost CA is not replaced.
    """
    release.start_anew()
    clean, apply, wait = manual.blocks("Apply the rendered manifests")[0].splitlines()
    with release.stranger_at_members():
        for one in reversed(_render("")):
            _apply([one])
            time.sleep(1)
        manual.run(f"{apply}\n{wait}")
    release.start_program()
    # Twice the release returns to values whose Jobs have run before.
    for flags, size in ((_TEAM, 3), ("", 3), ("--set size=1", 1), ("", 3)):
        manual.run(f"{apply.replace(' |', f' {flags} |')}\n{wait}")
        assert ("billing" in release.users()) == (flags == _TEAM)
        release.check_members(count=size)
        pods.check_program("shop")

    # No Job comes, and the size is back while two voters delay their stop.
    _apply([one for one in _render("--set size=1") if one["kind"] != "Job"])
    time.sleep(15)
    manual.run(f"{clean}\n{apply}\n{wait}")
    release.check_members(count=3)
    pods.check_program("shop")

    release.stop_program()
    sh(f"{KUBECTL} delete secret coord-ca coord-ca.active; kubectl -n shop delete secret coord-shop")
    _apply(_render(_TEAM))
    until(lambda: "with the cluster's CA is missing" in release.logs_of_jobs(), "a Job misses the CA")
    assert "not found" in refused(f"{KUBECTL} get secret coord-ca")


def synced() -> None:
    """Manage the chart with Argo CD.

    The real Argo CD installs the chart, and changes teams and sizes, also with server-side apply. While a pod is down,
    it holds back a commit until the manual's command ends its sync.
    """
    release.start_anew()
    with argo.running():
        argo.sync(size=1, teams=_SHOP)
        release.start_program()
        argo.sync(size=3, teams=_SHOP | _OTHERS)
        release.check_members(count=3)
        assert _OTHERS.keys() <= set(release.users())

        host = release.member_pods()["coord-2"]["spec"]["nodeName"]
        sh(f"kubectl cordon {host}; kubectl label node {host} cut-off=true")
        try:
            _remove_teams_while_a_pod_is_down()
        finally:
            sh(f"kubectl label node {host} cut-off-; kubectl uncordon {host}")
        # Unlike a kubelet, a staged host does not report a pod as ready again.
        delete(KUBECTL, "pod/coord-2")

        argo.sync(size=1, teams=_SHOP)
        release.check_members(count=1)
        pods.check_program("shop")
        argo.declare("ServerSideApply=true")
        argo.sync(size=1, teams=_SHOP | _OTHERS)
        assert _OTHERS.keys() <= set(release.users())


def _remove_teams_while_a_pod_is_down() -> None:
    until(lambda: not release.is_ready(release.member_pods()["coord-2"]), "Kubernetes notices the lost host")
    argo.commit(size=3, teams=_SHOP | {"mail": _OTHERS["mail"]})
    until(lambda: "billing" not in release.users(), "the first commit takes its team out")
    argo.commit(size=3, teams=_SHOP)
    time.sleep(20)
    assert "mail" in release.users(), "Argo CD no longer holds commits back, so correct the manual"
    manual.run(manual.blocks("When Argo CD waits for a pod")[0])
    until(lambda: "mail" not in release.users(), "the second commit takes its team out")


def _render(flags: str) -> list[Any]:
    return list(yaml.safe_load_all(manual.run(f"helm template coord configs/chart -n coord -f values.yaml {flags}")))


def _apply(objects: list[Any]) -> None:
    sh("kubectl apply -f -", yaml.safe_dump_all(objects))
