"""The chart without Helm's releases: as plain manifests, and in the order of Argo CD."""

from __future__ import annotations

import time
from typing import Any

import yaml

from tests.kubernetes import manual, pods, release
from tests.kubernetes.release import KUBECTL
from tests.kubernetes.shell import attempt, refused, sh, until

_TEAM = "--set teams.billing.namespace=billing/"


def rendered() -> None:
    """kubectl applies all objects at once, hooks too. It deletes nothing, and cannot change a Job."""
    release.start_anew()
    clean, apply, wait = manual.blocks("Deploy from Git")[0].splitlines()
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
    until(lambda: "with the CA of the cluster is gone" in release.logs_of_jobs(), "a Job misses the CA")
    assert "not found" in refused(f"{KUBECTL} get secret coord-ca")


def synced() -> None:
    """As under Argo CD, nothing happens unless an object differs that is no hook."""
    release.start_anew()
    assert _sync("--set size=1")
    release.start_program()
    for flags, size in ((_TEAM, 3), ("", 3), ("--set size=1", 1)):
        assert _sync(flags)
        assert ("billing" in release.users()) == (flags == _TEAM)
        release.check_members(count=size)
        pods.check_program("shop")
        assert not _sync(flags), "the Jobs have changed what Git declares"


def _sync(flags: str) -> bool:
    """Return False if there is nothing to do. The last Job runs only when all pods are ready."""
    objects = _render(flags)
    ordinary = [one for one in objects if not _annotation(one, "hook")]
    if attempt("kubectl diff -f -", yaml.safe_dump_all(ordinary))[0] == 0:
        return False
    _run_hooks(objects, "pre-upgrade")
    _apply(ordinary)
    sh(f"{KUBECTL} rollout status statefulset/coord --timeout=5m")
    _run_hooks(objects, "post-upgrade")
    _delete([one for one in objects if "hook-succeeded" in _annotation(one, "hook-delete-policy")])
    return True


def _run_hooks(objects: list[Any], phase: str) -> None:
    hooks = [one for one in objects if phase in _annotation(one, "hook")]
    hooks.sort(key=lambda one: int(_annotation(one, "hook-weight") or 0))
    _delete(hooks)
    sh("kubectl apply --field-manager=argocd-controller -f -", yaml.safe_dump_all(hooks))
    sh(f"{KUBECTL} wait --for=condition=complete job/{hooks[-1]['metadata']['name']} --timeout=5m")


def _render(flags: str) -> list[Any]:
    return list(yaml.safe_load_all(manual.run(f"helm template coord configs/chart -n coord -f values.yaml {flags}")))


def _annotation(one: Any, name: str) -> str:
    return one["metadata"].get("annotations", {}).get(f"helm.sh/{name}", "")


def _apply(objects: list[Any]) -> None:
    sh("kubectl apply -f -", yaml.safe_dump_all(objects))


def _delete(objects: list[Any]) -> None:
    sh("kubectl delete --ignore-not-found -f -", yaml.safe_dump_all(objects))
