"""The files of `configs/kubernetes/`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import yaml

CONFIGS = Path(__file__).parents[2] / "configs"
PLAIN = CONFIGS / "kubernetes" / "coord.yaml"
TLS = CONFIGS / "kubernetes" / "tls" / "coord.yaml"
CERTIFICATES = CONFIGS / "kubernetes" / "tls" / "certificates.yaml"
RESTORE = CONFIGS / "kubernetes" / "restore" / "job.yaml"
NAMESPACE = "coord"


def objects(path: Path) -> dict[str, Any]:
    """Return the objects of a file by `Kind/name`."""
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in yaml.safe_load_all(path.read_text())}


def command_of(container: Any, pod: str) -> tuple[list[str], dict[str, str]]:
    """Return a container's command line and variables. As in Kubernetes, `$(NAME)` is a variable from before."""
    fields = {"metadata.name": pod, "metadata.namespace": NAMESPACE}
    environ: dict[str, str] = {}

    def expanded(text: str) -> str:
        for name, value in environ.items():
            text = text.replace(f"$({name})", value)
        assert "$(" not in text, text
        return text

    for one in container["env"]:
        field = one.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
        environ[one["name"]] = fields[field] if field else expanded(one["value"])
    return [*map(expanded, container["command"] + container["args"])], environ
