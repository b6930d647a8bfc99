"""The image without the chart."""

from __future__ import annotations

import dns.resolver

from tests.kubernetes import pods
from tests.kubernetes.shell import get, sh, until

RANDOM_UID = 1000680000


def image() -> None:
    """Run the image without the chart.

    The default command serves, also under a random uid. `etcd --version`, `coord render` and `coord dns` work.
    """
    pods.new_namespace("image")
    for name, user in (("own", 0), ("random", RANDOM_UID)):
        pods.start("image", name, user=user)
        sh(f"kubectl -n image wait --for=condition=Ready pod/{name} --timeout=2m")
        address = get(f"-n image pod {name}")["status"]["podIP"]
        inside = f"kubectl -n image exec -i {name} --"
        assert sh(f"{inside} id -u") == str(user or 10001)
        # A published port arrives at another address than 127.0.0.1.
        sh(f"{inside} coord put greeting hello --endpoints={address}:7379 --dial-timeout=60s --command-timeout=60s")
        assert "etcd Version: 3." in sh(f"{inside} etcd --version")
        render = "cat > template; coord render template file --once >&2; cat file"
        assert sh(f"{inside} sh -ec '{render}'", '{{ key("greeting") }}') == "hello"
    _check_dns(address)
    sh("kubectl delete namespace image --wait=false")


def _check_dns(node: str) -> None:
    pods.start("image", "web", args=["register", "web", "10.1.2.3:80", f"--endpoints={node}:7379"])
    pods.start("image", "dns", user=RANDOM_UID, args=["dns", "--listen=0.0.0.0:8600", f"--endpoints={node}:7379"])
    sh("kubectl -n image wait --for=condition=Ready pod/dns --timeout=2m")
    address = get("-n image pod dns")["status"]["podIP"]

    def answers() -> list[str]:
        assert get("-n image pod dns")["status"]["phase"] == "Running", pods.log_of("image", "dns")
        try:
            return [one.address for one in dns.resolver.resolve_at(address, "web.service.coord.", port=8600)]
        except dns.exception.DNSException:
            return []

    assert until(answers, "coord dns answers") == ["10.1.2.3"]
