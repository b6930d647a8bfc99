"""Clusters from the manifests of release 0.5 take the images of 1.0, 2.0 and today, and then move to the chart."""

from __future__ import annotations

from tests.integration.releases import ELEVENTH, FIFTH, LAST
from tests.kubernetes import images, manual, pods, release
from tests.kubernetes.release import KUBECTL
from tests.kubernetes.shell import delete, sh

_NEW_KEY = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650"
_SIGNED = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth"


def plain_manifest() -> None:
    """Move a cluster without TLS from its manifest to the chart.

    A cluster from a manifest of an older release begins on that release's image. It takes those of 1.0 and 2.0, and
    then today's while a program keeps its lock. It moves to the chart with its data, and then replaces a lost volume.
    """
    release.start_anew()
    manual.run("""printf '%s\\n' 'endpoints = ["coord.coord.svc:7379"]' 'namespace = "shop/"' > profile.toml
        kubectl -n shop create secret generic old --from-file=profile.toml""")
    _move("coord.yaml")


def tls_manifest() -> None:
    """Move a cluster with cert-manager's Secrets to the chart. A program goes on with its certificate.

    A cluster from a manifest of an older release begins on that release's image. It takes those of 1.0 and 2.0, and
    then today's while a program keeps its lock. It moves to the chart with its data, and then replaces a lost volume.
    """
    release.start_anew()
    hosts = "coord.coord.svc", *(f"{pod}.coord-peers.coord.svc" for pod in release.names(3))
    manual.run(f"""{_NEW_KEY} -keyout ca.key -out ca.crt -subj /CN=coord-ca -addext keyUsage=keyCertSign
        {_NEW_KEY} {_SIGNED} -keyout shop.key -out shop.crt -subj /CN=shop
        {_NEW_KEY} {_SIGNED} -keyout tls.key -out tls.crt -subj /CN=coord-member \
            -addext subjectAltName={",".join(f"DNS:{host}" for host in hosts)}
        {KUBECTL} create secret tls coord-ca --cert=ca.crt --key=ca.key
        {KUBECTL} create secret generic coord-tls --from-file={{tls.crt,tls.key,ca.crt}}
        printf '%s\\n' 'endpoints = ["https://coord.coord.svc:7379"]' 'namespace = "shop/"' \
            'cacert = "ca.crt"' 'cert = "shop.crt"' 'key = "shop.key"' > profile.toml
        kubectl -n shop create secret generic old --from-file={{profile.toml,ca.crt,shop.crt,shop.key}}""")
    _move("tls/coord.yaml")
    pods.start_program("shop", "old")


def _move(manifest: str) -> None:
    image, source = images.build_old(FIFTH)
    text = (source / "configs/kubernetes" / manifest).read_text()
    sh(f"{KUBECTL} apply -f -", text.replace("YOUR-REGISTRY/coord:YOUR-TAG", image))
    rolled_out = f"{KUBECTL} rollout status statefulset/coord --timeout=10m"
    sh(rolled_out)
    for commit in (ELEVENTH, LAST):
        sh(f"{KUBECTL} set image statefulset/coord coord={images.build_old(commit)[0]}; {rolled_out}")
    pods.start_program("shop", "old")
    sh(f"{KUBECTL} set image statefulset/coord coord={images.IMAGE}; {rolled_out}")
    pods.check_program("shop")
    release.stop_program()
    written = release.written()
    manual.run(f"{KUBECTL} exec coord-0 -- coord snapshot save - > coord.snapshot")

    stop, install = manual.blocks("Move a StatefulSet to the chart")[0].splitlines()
    manual.run(stop)
    with release.stranger_at_members():
        manual.run(install)
        release.check_members()
    assert release.written() == written
    release.start_program()
    # The members still have the addresses that the manifest gave them. An empty one must find its place all the same.
    delete(KUBECTL, "pvc/data-coord-1 pod/coord-1")
    release.check()
