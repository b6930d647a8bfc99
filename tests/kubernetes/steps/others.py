"""Other installations of the chart."""

from __future__ import annotations

import tomllib
from base64 import b64decode

from tests.kubernetes import guest as machine
from tests.kubernetes import pods, release
from tests.kubernetes.release import KUBECTL
from tests.kubernetes.shell import RUN, get, refused, sh

from .image import RANDOM_UID


def own_ca() -> None:
    """With a CA as cert-manager makes it, and with a uid as OpenShift gives it."""
    release.start_anew()
    sh(f"""cd {RUN}; openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /CN=own -keyout own.key -out own.crt \
            -addext keyUsage=critical,keyCertSign,digitalSignature,keyEncipherment
        {KUBECTL} create secret tls own --cert=own.crt --key=own.key""")
    before = release.secret("coord", "own")
    with release.stranger_at_members():
        release.install(f"--set caSecret=own --set runAsUser={RANDOM_UID} --wait")
        release.check_members()
    assert sh(f"{KUBECTL} exec coord-0 -- id -u") == str(RANDOM_UID)
    assert release.secret("coord", "own") == before
    assert "not found" in refused(f"{KUBECTL} get secret coord-ca")
    profile = tomllib.loads(b64decode(release.secret("shop", "coord-shop")["profile.toml"]).decode())
    assert profile["cacert"].strip() == (RUN / "own.crt").read_text().strip()
    release.start_program()


def one_member() -> None:
    """A single member grows to three, and `helm rollback` shrinks it again. A program keeps its lock."""
    release.start_anew()
    release.install("--set size=1")
    release.start_program()
    release.upgrade("--set size=3 --wait")
    release.check()
    release.as_root("move-leader coord-2")
    sh("helm rollback coord -n coord")
    assert release.size() == 1
    release.check()


def guest() -> None:
    """The installation and a team's program, under a real kubelet and containerd."""
    release.start_anew()
    with machine.booted():
        # The guest has one processor, and 3 GB.
        small = "--set resources.requests.cpu=100m --set resources.requests.memory=256Mi"
        release.install(f"{small} --timeout={machine.WAIT_S}s --set jobTimeoutSeconds={machine.WAIT_S}")
        release.check_members(machine.WAIT_S)
        pods.start_program("shop", "coord-shop", host="guest", timeout_s=machine.WAIT_S)
        for pod in get("pods --all-namespaces")["items"]:
            (container,) = pod["status"]["containerStatuses"]
            if pod["metadata"]["namespace"] in ("coord", "shop"):
                assert container["containerID"].startswith("containerd://")
                assert container["restartCount"] == 0, f"{pod['metadata']['name']} has restarted"
        sh("kubectl delete namespace coord shop")
