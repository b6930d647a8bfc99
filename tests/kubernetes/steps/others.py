"""Other installations of the chart."""

from __future__ import annotations

import json

import coord
from coord.hosts.certs.cluster_ca import new_ca
from tests.integration.releases import LAST
from tests.kubernetes import guest as machine
from tests.kubernetes import images, manual, pods, release
from tests.kubernetes.release import KUBECTL
from tests.kubernetes.shell import get, sh

from . import templates


def former_chart() -> None:
    """Upgrade from the last chart.

    A release of that chart is upgraded and rolled back with its objects. Meanwhile, a program with the last release's
    client holds a lock and works on a queue. That chart also runs the new image.
    """

    def kept() -> object:
        uids = sh(f"{KUBECTL} get statefulsets,services,pvc -o jsonpath={{..metadata.uid}}")
        return uids, release.secret("coord", "coord-ca"), release.secret("shop", "coord-shop")

    image, source = images.build_old(LAST)
    release.start_anew()
    manual.run(f"helm install coord {source}/configs/chart -n coord -f values.yaml --set image={image}")
    pods.start_program("shop", "coord-shop", file="worker.py", image=image)
    before = kept()
    release.upgrade(f"--set image={images.IMAGE} --wait")
    release.check()
    assert release.as_root("endpoint status --cluster").count(coord.__version__) == release.size()
    release.as_root("upgrade finish")
    sh("helm rollback coord -n coord --wait")
    release.check()
    assert coord.__version__ not in release.as_root("endpoint status --cluster")
    assert kept() == before
    manual.run(f"helm upgrade coord {source}/configs/chart -n coord -f values.yaml --set size=5,teams.new.prefix=new/")
    release.check()
    assert "new" in release.users()


def dependency() -> None:
    """Install the chart as a dependency.

    `helm install --wait` installs a parent chart whose pod needs a team's Secret to get ready. The parent brings the
    CA's Secret, and the namespace has a quota on `limits.cpu`, for which only `resources` is set.
    """
    release.start_anew()
    # The cluster runs no controller of quotas, which would write this status.
    status = {"status": {"hard": {"limits.cpu": "20"}, "used": {"limits.cpu": "0"}}}
    sh(f"""kubectl -n shop create quota cpu --hard=limits.cpu=20
        kubectl -n shop patch quota cpu --subresource=status --type=merge -p '{json.dumps(status)}'""")
    command = ["sh", "-c", "coord put a b --profile=/coord/profile.toml && exec python -m http.server"]
    probe = {"httpGet": {"path": "/", "port": 8000}, "periodSeconds": 2}
    pod = pods.manifest("web", secret="shop-coord-web", command=command, readinessProbe=probe)
    pod["spec"]["restartPolicy"] = "Always"
    pod["spec"]["containers"][0]["resources"] = {"limits": {"cpu": "1"}, "requests": {"cpu": "100m"}}
    parent = templates.parent_chart()
    # The Deployment of `helm create` needs an image of nginx.
    (parent / "templates/deployment.yaml").write_text(json.dumps(pod))
    ca = {"type": "kubernetes.io/tls", "stringData": dict(zip(("tls.crt", "tls.key"), new_ca(), strict=True))}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own"}, **ca}
    (parent / "templates/ca.yaml").write_text(json.dumps(secret))
    values = f"coord.image={images.IMAGE},coord.size=1,coord.teams.web.namespace=web/,coord.caSecret=own"
    values += ",coord.resources.limits.cpu=2"
    sh(f"helm install shop {parent} -n shop --set {values} --wait --wait-for-jobs")
    assert sh("kubectl -n shop exec shop-coord-0 -- coord get web/a --print-value-only") == "b"


def one_member() -> None:
    """Grow a single member to three, and shrink it again.

    The size goes from 1 to 3, and by `helm rollback` back to 1, while a program keeps its lock.
    """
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
    """Run the chart under a real kubelet.

    The installation and a team's program run under a real kubelet and containerd in qemu. All pods are on that one
    node, and request less than by default.
    """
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
