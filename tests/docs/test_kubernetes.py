"""The manifests give valid settings, and agree with each other. `make clients` runs them."""

import json
from pathlib import Path
from typing import Any

import pytest

from coord.config import load
from tests.clients.manifests import CERTIFICATES, PLAIN, RESTORE, TLS, command_of, objects


def pod_of(manifest: dict[str, Any]) -> Any:
    holder = manifest.get("StatefulSet/coord") or manifest["Job/coord-restore"]
    return holder["spec"]["template"]["spec"]


def flags_of(path: Path, pod: str = "coord-0") -> dict[str, str]:
    words, _ = command_of(pod_of(objects(path))["containers"][0], pod)
    flags = (word.removeprefix("--").partition("=") for word in words if word.startswith("--"))
    return {name: value or "true" for name, _, value in flags}


@pytest.mark.parametrize("path", [PLAIN, TLS], ids=["plain", "tls"])
def test_the_settings_of_a_pod_are_valid(path: Path) -> None:
    config = load(flags_of(path, "coord-2"), {}, lambda _: "")
    assert (config.name, config.auto_rejoin) == ("coord-2", True)


def test_the_variants_differ_only_in_tls() -> None:
    plain, secured = objects(PLAIN), json.loads(json.dumps(objects(TLS)).replace("https://", "http://"))
    one, other = (pod_of(manifest)["containers"][0] for manifest in (plain, secured))
    del pod_of(secured)["volumes"]
    for name, words in (("args", "cert tls insecure whitelist"), ("env", "COORD_"), ("volumeMounts", "tls")):
        for container in (one, other):
            container[name] = [item for item in container[name] if not any(w in str(item) for w in words.split())]
    assert plain == secured


def test_the_restore_makes_the_data_of_the_first_pod() -> None:
    assert flags_of(RESTORE).items() <= flags_of(PLAIN).items()
    template = objects(PLAIN)["StatefulSet/coord"]["spec"]["volumeClaimTemplates"][0]
    assert objects(RESTORE)["PersistentVolumeClaim/data-coord-0"]["spec"] == template["spec"]


def test_the_certificate_is_one_for_members() -> None:
    asked = objects(CERTIFICATES)["Certificate/coord-tls"]["spec"]
    assert {"server auth", "client auth"} <= set(asked["usages"])
    assert asked["commonName"] == flags_of(TLS)["peer-cert-allowed-cn"]
