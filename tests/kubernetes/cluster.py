"""A cluster of Kubernetes: the real control plane, CoreDNS and kube-proxy, and hosts that `staging/` stands in for.

It needs mount, network and process namespaces of its own. No link leads out of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from tests.clients.control_plane import ControlPlane, control_plane
from tests.integration.processes import ProcessCluster

from .shell import LOGS, RUN, sh
from .staging import network
from .staging.hosts import Hosts

KUBECONFIG = LOGS / "plane" / "kubeconfig"
_CONTROLLERS = (
    "statefulset,job,cronjob,ttl-after-finished,disruption,garbagecollector,podgc,namespace,root-ca-cert-publisher",
    "endpointslice,nodelifecycle,taint-eviction-controller,persistentvolume-binder,pvc-protection,pv-protection",
)
_API_FLAGS = (
    "--endpoint-reconciler-type=lease",
    "--kubelet-preferred-address-types=InternalIP",
    # So `kubectl exec` reaches a host as a WebSocket, and not as SPDY.
    "--feature-gates=TranslateStreamCloseWebsocketRequests=false",
)
_COREFILE = f""". {{
    bind {network.GATEWAY}
    kubernetes cluster.local {{
        kubeconfig {KUBECONFIG} test
    }}
}}
"""


def isolate() -> None:
    """Cover the places of this machine to which the programs would write."""
    sh(f"""for place in /run /dev/shm /var/lib /var/cache /var/tmp; do mount -t tmpfs none $place; done
        mkdir {RUN}; cat > {RUN}/resolv.conf; mount --bind {RUN}/resolv.conf /etc/resolv.conf""",
       network.resolv_conf("default"))  # fmt: skip
    network.create()


@contextmanager
def running() -> Iterator[None]:
    sh(f"rm -rf {LOGS}; mkdir -p {KUBECONFIG.parent} {RUN}/store; buildah rm --all; buildah rmi --prune")
    store = ProcessCluster(RUN / "store", 1)
    try:
        store.start()
        store.directory = KUBECONFIG.parent
        with control_plane(store, *_CONTROLLERS, address=network.GATEWAY, flags=_API_FLAGS) as plane:
            Hosts(plane).start()
            _start_services(plane)
            yield
    finally:
        store.cleanup()


def _start_services(plane: ControlPlane) -> None:
    (RUN / "Corefile").write_text(_COREFILE)
    plane.start("coredns", f"-conf={RUN}/Corefile")
    plane.start(
        "kube-proxy", f"--kubeconfig={KUBECONFIG}", "--proxy-mode=nftables", "--hostname-override=apps",
        f"--cluster-cidr={network.PODS}",
        # It would change a setting of the whole machine.
        "--conntrack-max-per-core=0", "--oom-score-adj=0",
    )  # fmt: skip
