"""The chart without a cluster."""

from __future__ import annotations

from typing import Any

import yaml

from tests.kubernetes.shell import ROOT, refused, sh

_RENDER = "helm template coord configs/chart -n coord --set image=some --set teams.shop.namespace=shop/"


def templates() -> None:
    """They give the same text twice, and no Secret. Helm refuses bad values."""
    sh("helm lint --strict configs/chart --set image=some")
    assert sh(_RENDER) == sh(_RENDER)
    assert not {"Secret", "PodMonitor", "PrometheusRule"} & _objects("").keys()
    assert "runAsUser" not in sh(f"{_RENDER} --set runAsUser=null")
    assert "--set image=" in refused("helm template coord configs/chart")
    for name, value in (("size", 4), ("replicas", 5), ("runAsUser", 0), ("teams.shop.qouta", 1), ("restore", "file")):
        assert name.split(".")[-1] in refused(f"{_RENDER} --set {name}={value}")

    objects = _objects("--api-versions=monitoring.coreos.com/v1/PodMonitor")
    assert objects["PrometheusRule"]["spec"] == yaml.safe_load((ROOT / "configs/monitoring/alerts.yml").read_text())
    monitor = objects["PodMonitor"]["spec"]
    pod = objects["StatefulSet"]["spec"]["template"]
    assert monitor["selector"]["matchLabels"] == pod["metadata"]["labels"]
    assert monitor["podMetricsEndpoints"][0]["port"] in [port["name"] for port in pod["spec"]["containers"][0]["ports"]]


def _objects(flags: str) -> dict[str, Any]:
    return {one["kind"]: one for one in yaml.safe_load_all(sh(f"{_RENDER} {flags}"))}
