"""A virtual machine with a real kubelet and containerd. Its only link ends in the namespace of the cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from scripts.needs import find
from tests.clients.tools import started
from tests.systemd.image import bootstrap
from tests.systemd.machine import qemu_command

from .images import IMAGE
from .shell import BUILD, LOGS, RUN, attempt, sh, until

WAIT_S = 3600
"""Emulation is some twenty times slower."""
_DEBIAN = BUILD / "guest"
_DISK = RUN / "root.img"
_PACKAGES = "containerd,runc,catatonit,containernetworking-plugins,iproute2,iptables,kmod,linux-image-cloud-amd64"


def download() -> None:
    bootstrap(_DEBIAN, _PACKAGES)


def _make_disk() -> None:
    sh(f"""cd {_DEBIAN}; rm -rf images {_DISK}; mkdir images
        cp {Path(__file__).with_name("guest.sh")} .; cp {find("kubelet")} usr/local/bin
        kubectl config view --flatten > kubeconfig
        pause=$(buildah from scratch); buildah copy $pause usr/bin/catatonit /
        buildah config --entrypoint '["/catatonit", "-P"]' $pause
        buildah commit --rm $pause docker-archive:images/pause:localhost/pause:1
        buildah push {IMAGE} docker-archive:images/coord:{IMAGE}
        mke2fs -q -t ext4 -d . {_DISK} 8G""")


@contextmanager
def booted() -> Iterator[None]:
    """During the block, the guest is the only node that takes pods."""
    _make_disk()
    sh("""ip tuntap add guest mode tap; ip link set guest up; ip route add 10.244.0.2 dev guest
        ip route add 10.245.0.0/24 via 10.244.0.2 dev guest; kubectl cordon --selector=staged""")
    link = "-netdev", "tap,id=link,ifname=guest,script=no", "-device", "virtio-net-pci,netdev=link,romfile="
    with started(*qemu_command(_DEBIAN, LOGS / "console.log", _DISK), *link) as qemu:

        def has_joined() -> bool:
            assert qemu.poll() is None, f"the guest has ended: see {LOGS}/console.log"
            return attempt("kubectl wait --for=condition=Ready node/guest --timeout=10s")[0] == 0

        until(has_joined, "the guest is a node", WAIT_S)
        yield
    _DISK.unlink()
    sh("kubectl delete node guest; ip link delete guest; kubectl uncordon --selector=staged")
