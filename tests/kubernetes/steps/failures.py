"""Installations and upgrades that fail, and their rollbacks. `--wait` is the harder case, and Flux always waits."""

from __future__ import annotations

import json

from tests.kubernetes import manual, pods, release
from tests.kubernetes.release import KUBECTL, UPGRADE
from tests.kubernetes.shell import refused, sh, until

_REFUSED = "--set resources.limits.memory=512Mi"
"""The limit is below the request, so the API server refuses the StatefulSet after the first Job."""
_UNSCHEDULABLE = "--set resources.requests.memory=64Gi"


def failed_resize() -> None:
    """Fail an upgrade after its first Job has changed the members.

    Upgrades from 1 to 3 and from 5 to 3 fail after the members have changed, and are rolled back, once while a voter is
    down. A program keeps its lock.
    """
    release.start_anew()
    release.install("--set size=1")
    release.start_program()
    assert "must be less than or equal" in refused(f"{UPGRADE} --set size=3 {_REFUSED}")
    until(lambda: release.voters() == release.names(3), "the new members vote")
    _roll_back()
    assert release.size() == 1
    release.check()

    release.upgrade("--set size=5 --wait")
    assert "rolled back" in refused(f"{UPGRADE} --set size=3 {_REFUSED} --rollback-on-failure")
    release.check()
    # Now the rollback has to add members while a voter is down, which only the rollback itself mends.
    refused(f"{UPGRADE} --set size=3 {_UNSCHEDULABLE} --wait --timeout=40s")
    assert release.voters() == release.names(3)
    _roll_back()
    assert release.size() == 5
    release.check()


def mended_install() -> None:
    """Repair a failed installation, and an upgrade that has broken two of three pods.

    An upgrade repairs an installation whose pods find no host. A rollback repairs a cluster without a quorum.
    """
    release.start_anew()
    install = f"cd {manual.home()}; helm upgrade --install coord configs/chart -n coord -f values.yaml"
    refused(f"{install} {_UNSCHEDULABLE} --set size=5,jobTimeoutSeconds=5")
    sh(f"{install} --wait")
    release.check_members()
    release.start_program()
    release.stop_program()
    written = release.written()

    refused(f"{UPGRADE} {_UNSCHEDULABLE} --wait --timeout=40s")
    sh(f"{KUBECTL} delete pod/coord-1 --grace-period=5 --wait=false")
    until(lambda: not any(map(release.is_ready, release.member_pods().values())), "the quorum is lost")
    _roll_back()
    release.check_members()
    assert release.written() == written


def removed_team() -> None:
    """Remove teams, and roll back.

    A disabled team's program loses its access. A rollback succeeds although a team's namespace is gone, and restores a
    Secret's earlier content. A second release does not take that Secret.
    """
    release.start_anew()
    pods.new_namespace("old")
    release.install("--set size=1,teams.old.namespace=old/,teams.old.secretNamespace=old")
    release.start_program()
    pods.start_program("old", "coord-old")
    manual.run(manual.blocks("Take a team out")[0].replace("teams.shop", "teams.old"))
    until(lambda: "Traceback" in pods.log_of("old", "program"), "the team's program has lost its access")
    assert release.users() == ["root", "shop"]
    sh("kubectl delete namespace old")

    secret = release.secret("shop", "coord-shop")
    release.upgrade("--set teams.shop.namespace=other/,teams.shop.prefix=shop/")
    assert release.secret("shop", "coord-shop") != secret
    _roll_back("1")
    assert "Warning: the rollback continues despite this error" in release.logs_of_jobs()
    assert release.secret("shop", "coord-shop") == secret
    release.upgrade("--set teams.old.enabled=false")

    refused(f"{UPGRADE} --set image=localhost/coord:typo --timeout=5s")
    _roll_back()

    pods.new_namespace("second")
    second = f"cd {manual.home()}; helm install coord configs/chart -n second -f values.yaml --set size=1"
    assert "belongs to the release at coord.coord.svc" in refused(second)
    assert release.secret("shop", "coord-shop") == secret
    sh("kubectl delete namespace second --wait=false")
    release.check()


def _roll_back(revision: str = "") -> None:
    sh(f"helm rollback coord {revision} -n coord --wait")
    assert json.loads(sh("helm status coord -n coord -o json"))["info"]["status"] == "deployed"
