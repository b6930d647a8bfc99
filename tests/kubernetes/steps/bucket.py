"""Backups in a bucket, by the manual and under Argo CD."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bench.harness.seaweedfs import BUCKET, SECRET, variables
from tests.clients.tools import started
from tests.integration.object_storage import object_storage
from tests.kubernetes import argo, manual, pods, relay, release
from tests.kubernetes.release import KUBECTL
from tests.kubernetes.shell import attempt, get, sh, until
from tests.kubernetes.staging.network import GATEWAY

_JOBS = "-l app.kubernetes.io/name=coord-bucket"
_EACH_MINUTE = {"url": f"s3://{BUCKET}/coord/", "secret": "cloud", "schedule": "* * * * *"}


def bucket() -> None:
    """Save backups to a bucket, and restore from there.

    The value `bucket` saves to SeaweedFS. The namespaces of coord and of the team are deleted. The bucket and the CA
    make a new cluster, whose CronJob saves by its schedule. A Job that cannot reach the bucket fails.
    """
    release.stop_program()
    written = release.written()
    ca = release.secret("shop", "coord-shop")["ca.crt"]
    with _storage() as cloud:
        _save(cloud)
        sh("kubectl delete namespace coord")
        pods.new_namespace("shop")
        start = f'coord() {{ {sys.executable} -m coord "$@"; }}\n'
        start += "".join(f"export {name}={value}\n" for name, value in cloud.items())
        fetch, install = manual.blocks("Restore in a new Kubernetes cluster")
        manual.run(start + fetch.replace("YOUR-BUCKET", BUCKET))
        _create_secret(cloud)
        manual.run(f"echo 'bucket: {json.dumps(_EACH_MINUTE)}' >> values.yaml\n{install}")
        _wait_for_backup()
        manual.run(f"{start}coord snapshot verify {_EACH_MINUTE['url']}")
    _wait_for_failure()
    release.upgrade("--set bucket.url=")
    assert release.secret("shop", "coord-shop")["ca.crt"] == ca
    release.check_members()
    assert release.written() == written
    release.start_program()


def synced_bucket() -> None:
    """Check that neither a CronJob that has never run nor a failed backup holds up Argo CD.

    Under Argo CD, the CronJob saves a backup and then fails. The application stays healthy, and the next commit gives a
    team its Secret.
    """
    release.start_anew()
    values = {"size": 1, "bucket": _EACH_MINUTE}
    with argo.running():
        with _storage() as cloud:
            _create_secret(cloud)
            argo.sync(**values)
            _wait_for_backup()
        _wait_for_failure()
        assert argo.health() == "Healthy"
        argo.sync(**values, teams={"shop": {"secretNamespace": "shop", "namespace": "shop/"}})
        # Only `finish` makes a Secret in another namespace.
        assert release.secret("shop", "coord-shop")
        argo.declare("ServerSideApply=true")
        argo.sync(**values)
        argo.sync(size=1)
        assert not get("-n coord cronjobs")["items"]


@contextmanager
def _storage() -> Iterator[dict[str, str]]:
    """Run a server that the pods can reach, and yield the cloud's variables."""
    with (
        TemporaryDirectory() as directory,
        object_storage(Path(directory)) as port,
        started(sys.executable, "-I", relay.__file__, GATEWAY, str(port), f"{directory}/s3.socket"),
    ):
        yield variables(port) | {"AWS_ENDPOINT_URL": f"http://{GATEWAY}:{port}"}


def _save(cloud: dict[str, str]) -> None:
    (block,) = manual.blocks("Save to a bucket")
    for placeholder, value in (
        ("YOUR-BUCKET", BUCKET),
        ("YOUR-KEY", cloud["AWS_ACCESS_KEY_ID"]),
        ("YOUR-SECRET", SECRET),
        ("YOUR-REGION", f"us-east-1 --from-literal=AWS_ENDPOINT_URL={cloud['AWS_ENDPOINT_URL']}"),
    ):
        block = block.replace(placeholder, value)
    manual.run(block)
    assert "Warning" not in sh(f"{KUBECTL} logs {_JOBS}")
    assert "--expect-every=24h" in sh(f"{KUBECTL} get job first-backup -o yaml")


def _create_secret(cloud: dict[str, str]) -> None:
    literals = " ".join(f"--from-literal={name}={value}" for name, value in cloud.items())
    sh(f"{KUBECTL} create secret generic cloud {literals}")


def _status() -> Any:
    return get("-n coord cronjob coord-bucket")["status"]


def _wait_for_backup() -> None:
    until(lambda: "lastSuccessfulTime" in _status(), "the CronJob saves a backup by its schedule")


def _wait_for_failure() -> None:
    """Return when the CronJob's last run has failed, as it would stay for a day with the usual schedule."""
    until(lambda: "does not answer" in attempt(f"{KUBECTL} logs {_JOBS}")[1], "a Job says why it cannot save")
    # Each later run is now too late. Argo CD would undo a change of the schedule.
    sh(f"""{KUBECTL} patch cronjob coord-bucket -p '{{"spec": {{"startingDeadlineSeconds": 0}}}}'""")
    # The Job starts three pods in turn, and each tries its save three times.
    until(lambda: "active" not in _status(), "the Job ends", 600)
    assert "Failed" in sh(f"{KUBECTL} get jobs {_JOBS} -o jsonpath={{..conditions[*].type}}").split()
    assert _status()["lastSuccessfulTime"] < _status()["lastScheduleTime"]
