"""What becomes of the data when the release, the volumes or the whole namespace go. The program pauses for that."""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from tests.kubernetes import manual, pods, release
from tests.kubernetes.release import KUBECTL
from tests.kubernetes.shell import RUN, delete, sh, until
from tests.kubernetes.staging.volumes import CLAIMED

_WATCHED_S = 30
"""Empty members would have founded a cluster, or have restored one, by then."""


def reinstall() -> None:
    """Uninstall the release, and install it again.

    Uninstalling and installing keeps the data, the CA and the team's Secret.
    """

    def kept() -> object:
        return release.written(), release.secret("coord", "coord-ca"), release.secret("shop", "coord-shop")

    release.stop_program()
    before = kept()
    _uninstall()
    with release.stranger_at_members():
        release.install()
        release.check_members()
    assert kept() == before
    release.start_program()


def _uninstall() -> None:
    sh(f"helm uninstall coord -n coord; {KUBECTL} wait --for=delete pods -l app.kubernetes.io/name=coord --timeout=2m")


def most_lost() -> None:
    """Lose the data of a majority. The empty members must not found a cluster.

    Two members lose their data at once, and wait. The manual's restore saves the data of the third.
    """
    release.stop_program()
    written = release.written()
    delete(KUBECTL, "pvc/data-coord-{1,2} pod/coord-{1,2}")
    release.advice("coord-1", "snapshot save --consistency=s")
    until(lambda: not _is_one_ready(), "the third member has no quorum")
    _check_none_gets_ready()
    for block in manual.blocks("Restore a backup"):
        manual.run(block)
    _check_restored(written)


def backups() -> None:
    """Save backups in both ways of the manual, and restore one.

    One backup is taken by `kubectl exec`, and one by the CronJob. The namespace is deleted. The first backup and the CA
    make a new cluster, which takes the team's old Secret.
    """
    release.stop_program()
    written = release.written()
    _run_cron_job()
    manual.run(*manual.blocks("Take backups out of the cluster"))
    manual.run(f"{sys.executable} -m coord snapshot verify coord.snapshot")
    secret = release.secret("shop", "coord-shop")
    pods.new_namespace("coord")
    manual.run("kubectl create -f coord-ca.yaml")
    with release.stranger_at_members(), ThreadPoolExecutor() as pool:
        installing = pool.submit(release.install, "--set restore=coord-0/last.snapshot")
        manual.run(release.advice("coord-0", " cp FILE ").replace("FILE", "coord.snapshot"))
        installing.result()
    assert release.secret("shop", "coord-shop") == secret
    _check_restored(written)


def _run_cron_job() -> None:
    release.upgrade("--set 'teams.vault.roles={backup}'")
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "vault"}, "spec": spec}
    sh(f"{KUBECTL} create -f -", json.dumps(claim))
    sh("kubectl create --warnings-as-errors -f -", *manual.blocks("Take backups out of the cluster", "yaml"))
    volume = sh(f"""{KUBECTL} create job now --from=cronjob/coord-vault >&2
        {KUBECTL} wait --for=condition=complete job/now --timeout=3m >&2
        {KUBECTL} get pvc vault -o jsonpath={{.spec.volumeName}}""")
    sh(f"{sys.executable} -m coord snapshot verify {CLAIMED / volume}/*.snapshot")


def gone_back() -> None:
    """Bring all data volumes back from snapshots.

    All data volumes are rolled back to earlier copies. After the manual's steps, the revision is higher than ever
    before.
    """
    release.stop_program()
    written = release.written()
    claims = " ".join(f"data-{pod}" for pod in release.members())
    volumes = sh(f"{KUBECTL} get pvc {claims} -o jsonpath={{..volumeName}}")
    _while_stopped(f"tar -C {CLAIMED} -cSf {RUN}/snapshots.tar {volumes}")
    release.start_program()
    release.stop_program()
    highest = _revision()
    _while_stopped(f"cd {CLAIMED}; rm -r {volumes}; tar -xf {RUN}/snapshots.tar; rm {RUN}/snapshots.tar")
    assert _revision() < highest
    for block in manual.blocks("Restore a backup"):
        manual.run(block)
    release.check_members()
    assert _revision() > highest, "a fence could repeat"
    _check_restored(written)


def _while_stopped(script: str) -> None:
    sh(f"{KUBECTL} scale statefulset/coord --replicas=0")
    until(lambda: not release.member_pods(), "the members have stopped")
    sh(script)
    sh(f"{KUBECTL} scale statefulset/coord --replicas={release.size()}")
    release.check_members()


def _revision() -> int:
    return int(json.loads(release.as_root("get any -w json"))["header"]["revision"])


def all_lost() -> None:
    """Lose all data, twice, and then the backups too.

    All members lose their data, and wait. The command in the log restores a backup. After another loss they wait again,
    though the value is still set. They also wait without their backup volumes, until the release is installed anew.
    """
    release.stop_program()
    written = release.written()
    release.as_root("snapshot save /backups/newest.snapshot")
    revision = json.loads(release.as_root("put later value -w json"))["header"]["revision"]
    with release.stranger_at_members():
        _lose_all_data()
        manual.run(release.advice("coord-0", "--set restore=coord-0/newest.snapshot"))
    later = json.loads(release.as_root("get later -w json"))
    assert not later.get("kvs")
    assert later["header"]["revision"] > revision, "a fence could go back"
    _check_restored(written)
    release.stop_program()
    _lose_all_data()
    delete(KUBECTL, " ".join(f"pvc/data-{pod} pvc/backups-{pod} pod/{pod}" for pod in release.members()))
    release.advice("coord-0", " cp FILE ")
    release.advice("coord-1", " cp FILE ")
    _check_none_gets_ready()
    _uninstall()
    release.install()
    release.check_members()


def automatic_backup() -> None:
    """Restore an automatic backup.

    All data is lost, and the command in the log restores a backup that a member has made by itself.
    """

    def made() -> int:
        return pods.log_of("coord", "coord-0").count("backup.file.finished")

    release.start_anew()
    release.install("--set settings.backup-interval=1m")
    release.start_program()
    release.stop_program()
    written = release.written()
    before = made()
    until(lambda: release.as_root("put later value") and made() > before + 1, "a backup has begun after the writes")
    _lose_all_data()
    manual.run(f"{release.advice('coord-0', '--set restore=')} --set restoreLongRevisions=true --wait")
    _check_restored(written)
    assert json.loads(release.as_root("get later -w json"))["header"]["revision"] > 10**14


def _lose_all_data() -> None:
    members = release.members()
    delete(KUBECTL, " ".join(f"pvc/data-{pod} pod/{pod}" for pod in members))
    for pod in members:
        release.advice(pod, "--set restore=")
    _check_none_gets_ready()


def _is_one_ready() -> bool:
    return any(map(release.is_ready, release.member_pods().values()))


def _check_none_gets_ready() -> None:
    deadline = time.monotonic() + _WATCHED_S
    while time.monotonic() < deadline:
        assert not _is_one_ready(), "members without the data serve"
        time.sleep(2)


def _check_restored(written: list[str]) -> None:
    release.check_members()
    assert release.written() == written
    release.start_program()
