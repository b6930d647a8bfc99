"""A CA as cert-manager makes and renews it, below a company's issuer."""

from __future__ import annotations

from base64 import b64decode

from tests.kubernetes import manual, pods, release
from tests.kubernetes.release import KUBECTL
from tests.kubernetes.shell import attempt, delete, refused, sh, until

from .image import RANDOM_UID

_NEW = "openssl req -x509 -newkey rsa:2048 -nodes -days 3650"
_CA = f"{_NEW} -addext keyUsage=critical,keyCertSign,digitalSignature,keyEncipherment"


def own_ca() -> None:
    """Install with a company's CA, and a uid as OpenShift gives it.

    The installation has `caSecret` and a large `runAsUser`. A certificate from the CA's issuer cannot log in.
    """
    release.start_anew()
    certificate = _write_secret("own")
    before = release.secret("coord", "own")
    with release.stranger_at_members():
        release.install(f"--set caSecret=own --set runAsUser={RANDOM_UID} --wait")
        release.check_members()
    assert sh(f"{KUBECTL} exec coord-0 -- id -u") == str(RANDOM_UID)
    assert release.secret("coord", "own") == before
    assert "not found" in refused(f"{KUBECTL} get secret coord-ca")
    assert _cas_of_team() == certificate
    release.start_program()
    assert _is_root("own")
    assert not _is_root("issuer")


def renewed_ca() -> None:
    """Renew the CA, and end a former one in both ways of the manual.

    The CA gets a new key. A program keeps its lock through that, a restart, a lost volume and the end of the former CA.
    A new installation ends all trust in the last CA.
    """
    release.start_anew()
    first = _write_secret("first")
    release.install("--set caSecret=own")
    release.start_program()
    second = _write_secret("second")
    end = release.advice("coord-0", "delete secret")
    assert "\ncoord_server_ca_changed 1" in release.metrics("coord-0")
    for objects in ("pod/coord-2", "pvc/data-coord-1 pod/coord-1"):
        delete(KUBECTL, objects)
        release.check()
    assert _is_root("first")
    assert not _is_root("second")

    release.upgrade("")
    assert _cas_of_team() == f"{first}\n{second}"
    release.start_program()
    sh(end)
    release.upgrade("")
    for pod in release.members():
        until(lambda pod=pod: "\ncoord_server_ca_changed 0" in release.metrics(pod), "the alert has ended")
    release.check()
    assert _cas_of_team() == second
    assert not _is_root("first")

    release.stop_program()
    sh(f"""helm uninstall coord -n coord; {KUBECTL} delete secret own; kubectl -n shop delete secret coord-shop
        {KUBECTL} wait --for=delete pods -l app.kubernetes.io/name=coord --timeout=2m""")
    release.install()
    release.check_members()
    assert not _is_root("second")
    pods.start_program("shop", "coord-shop")


def _write_secret(name: str) -> str:
    """Put a new CA and its issuer into the Secret `own`. Return the CA's certificate."""
    return manual.run(f"""[ -e issuer.crt ] || {_CA} -subj /CN=issuer -keyout issuer.key -out issuer.crt
        {_CA} -subj /CN=own -keyout {name}.key -out {name}.crt -CA issuer.crt -CAkey issuer.key
        cat {name}.crt issuer.crt > chain.crt
        {KUBECTL} create secret tls own --cert=chain.crt --key={name}.key --dry-run=client -o yaml \
            | kubectl apply -f - >&2
        cat {name}.crt""")


def _cas_of_team() -> str:
    return b64decode(release.secret("shop", "coord-shop")["ca.crt"]).decode().strip()


def _is_root(ca: str) -> bool:
    """Return True if a certificate of this CA for the name root may list the users."""
    pair = manual.run(f"""{_NEW} -subj /CN=root -keyout - -CA {ca}.crt -CAkey {ca}.key \
        -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth""")
    call = "cd /dev/shm; cat > pair; coord user list --cert=pair --key=pair --dial-timeout=20s --command-timeout=20s"
    status, output = attempt(f"{KUBECTL} exec -i coord-0 -- sh -c '{call}'", pair)
    assert "shop" in output or "certificate" in output, output
    return status == 0
