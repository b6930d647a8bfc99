"""The chart without a cluster."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import yaml

from tests.kubernetes.shell import ROOT, RUN, refused, sh

_RENDER = "helm template coord configs/chart -n coord --set image=some --set teams.shop.namespace=shop/"


def templates() -> None:
    """Check the rendered chart.

    Rendering twice gives the same text, without a Secret. The schema refuses bad values. The PodMonitor selects the
    members, and the PrometheusRule has the alerts. Labels reach the pods, and no name collides with those of `helm
    create`.
    """
    sh("helm lint --strict configs/chart --set image=some")
    assert sh(_RENDER) == sh(_RENDER)
    assert not {"Secret", "PodMonitor", "PrometheusRule"} & _objects("").keys()
    for no_user in ("auto", "null"):
        assert "runAsUser:" not in sh(f"{_RENDER} --set runAsUser={no_user}")
    assert "runAsUser" in refused(f"{_RENDER} --set runAsUser=root")
    assert "--set image=" in refused("helm template coord configs/chart")
    for name, value in (("size", 4), ("replicas", 5), ("runAsUser", 0), ("teams.shop.qouta", 1), ("restore", "file")):
        assert name.split(".")[-1] in refused(f"{_RENDER} --set {name}={value}")

    objects = _objects("--api-versions=monitoring.coreos.com/v1/PodMonitor")
    assert objects["PrometheusRule"]["spec"] == yaml.safe_load((ROOT / "configs/monitoring/alerts.yml").read_text())
    monitor = objects["PodMonitor"]["spec"]
    pod = objects["StatefulSet"]["spec"]["template"]
    assert monitor["selector"]["matchLabels"] == pod["metadata"]["labels"]
    assert monitor["podMetricsEndpoints"][0]["port"] in [port["name"] for port in pod["spec"]["containers"][0]["ports"]]
    _check_limits_of_jobs()
    _check_metadata()
    _check_bucket()
    _check_dependency()


def _check_limits_of_jobs() -> None:
    for value, cpu in (
        ("resources.limits.cpu=2", "500m"),
        ("jobResources=null", "500m"),
        ("jobResources.limits.cpu=1", 1),
    ):
        objects = _objects(f"--set bucket.url=s3://vault/coord/,{value}")
        for job in (objects["Job"], objects["CronJob"]["spec"]["jobTemplate"]):
            (container,) = job["spec"]["template"]["spec"]["containers"]
            assert container["resources"]["limits"] == {"cpu": cpu, "memory": "512Mi"}


def _check_metadata() -> None:
    objects = _objects("--set podLabels.a=1,podAnnotations.b=true,jobLabels.c=x,jobAnnotations.d=y")
    member = objects["StatefulSet"]["spec"]["template"]["metadata"]
    assert member == {"labels": {"a": "1", "app.kubernetes.io/name": "coord"}, "annotations": {"b": "true"}}
    of_pod = objects["Job"]["spec"]["template"]["metadata"]
    for metadata in (objects["Job"]["metadata"], of_pod):
        assert (metadata["labels"]["c"], metadata["annotations"]["d"]) == ("x", "y")
    assert of_pod["labels"]["sidecar.istio.io/inject"] == "false"
    for value in ("jobTimeoutSeconds=9", "teams.shop.enabled=false", "monitoring.labels.a=b"):
        assert _objects(f"--no-hooks --set {value}")["ConfigMap"] != _objects("--no-hooks")["ConfigMap"]


def _check_bucket() -> None:
    assert "CronJob" not in _objects("").keys() | _objects("--set bucket=null").keys()
    value = "--set bucket.url=s3://vault/coord/"
    objects = _objects(f"{value},bucket.secret=cloud")
    pod = objects["CronJob"]["spec"]["jobTemplate"]["spec"]["template"]
    (container,) = pod["spec"]["containers"]
    assert container["args"][:2] == ["s3://vault/coord/", "--keep=7"]
    (rule,) = objects["CronJob"]["spec"]["jobTemplate"]["spec"]["podFailurePolicy"]["rules"]
    assert (rule["action"], rule["onExitCodes"]["values"]) == ("FailJob", [90])
    assert "sys.exit(90 " in container["command"][-1]
    assert container["envFrom"] == [{"secretRef": {"name": "cloud"}}]
    assert pod["spec"]["volumes"][0]["secret"]["secretName"] == "coord-bucket-backup"
    assert '"bucket-backup":{"roles":["backup"]}' in str(objects["Job"])
    assert pod["metadata"]["labels"]["app.kubernetes.io/name"] == "coord-bucket"
    assert "coord-bucket" in str(objects["NetworkPolicy"])
    assert objects["StatefulSet"] == _objects("")["StatefulSet"], "the members would restart"
    assert "ends in a slash" in refused(f"{_RENDER} --set bucket.url=s3://vault/file")
    assert "--expect-every=24h" in container["args"]
    # With --reuse-values, the values of an older release may be missing.
    assert "'--expect-every=24h'" in str(_objects(f"{value},bucket.expectEvery=null,bucket.schedule=null")["CronJob"])
    assert "'--expect-every=never'" in str(_objects(f"{value},bucket.expectEvery=never")["CronJob"])
    derived = {
        "24h": ("@hourly", "30  */6 ? * *"),
        "1d": ("0 0 */1 * *",),
        "12d": ("0 3 */12 * ?",),
        "7d": ("@weekly", "0 3 * * 1-5"),
    }
    for interval, schedules in derived.items():
        for schedule in schedules:
            assert f"'--expect-every={interval}'" in str(_objects(f"{value},bucket.schedule='{schedule}'")["CronJob"])
    for schedule in ("@monthly", "0 3 */13 * *", "0 3 * 1 *"):
        rare = f"{value},bucket.schedule='{schedule}'"
        assert "set bucket.expectEvery" in refused(f"{_RENDER} {rare}")
        assert "'--expect-every=48h'" in str(_objects(f"{rare},bucket.expectEvery=48h")["CronJob"])
    for wrong in ("daily", "0h"):
        assert "such as 24h" in refused(f"{_RENDER} {value},bucket.expectEvery={wrong}")
    assert "rename the team" in refused(f"{_RENDER} {value},teams.bucket-backup.namespace=a/")


def _check_dependency() -> None:
    render = f"helm template shop {parent_chart()} --set coord.image=some"
    names = [(one["kind"], one["metadata"]["name"]) for one in yaml.safe_load_all(sh(render))]
    assert len(set(names)) == len(names)
    assert ("StatefulSet", "shop-coord") in names
    assert "coord" not in sh(f"{render} --set coord.enabled=false")
    assert "shop-coord" not in sh(f"{render} --set coord.fullnameOverride=shop")


def parent_chart() -> Path:
    """Return the output of `helm create shop`, with coord as its dependency."""
    sh(f"rm -rf {RUN}/shop; helm create {RUN}/shop; cp -r configs/chart {RUN}/shop/charts/coord")
    return RUN / "shop"


def _objects(flags: str) -> dict[str, Any]:
    return {one["kind"]: one for one in yaml.safe_load_all(sh(f"{_RENDER} {flags}"))}
