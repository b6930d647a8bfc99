"""Builds `configs/Containerfile`, and runs the pods of `configs/kubernetes/` in that image, with and without TLS.

The check runs this file in namespaces of its own. So no mount, address or process outlasts it.
"""

from __future__ import annotations

import ctypes
import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any

import trustme
from attrs import define, field

import coord
from bench.launcher import until
from tests.integration.processes import ProcessCluster

from .containers import Image, build
from .kubelet import Pod, make_network, publish, searched, write_secret
from .manifests import CERTIFICATES, CONFIGS, PLAIN, RESTORE, TLS, objects
from .tools import BUILD_TIMEOUT_S, Fault, run, started

NEEDS = "unshare", "nsenter", "ip", "pgrep", "mount"
ISOLATED = "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"
CLONE_NEWNET = 0x40000000
WAIT_S = 90
LOG_LINES = 15
MEMBERS = "coord-0", "coord-1", "coord-2"


def lacks() -> str:
    """Return what is missing, or an empty text."""
    trial = (
        "ip link add name a type bridge && ip link add name b type veth && mount -t tmpfs none /mnt"
        " && mount -t overlay -o lowerdir=/mnt:/ overlay /mnt"
    )
    done = subprocess.run(["env", *ISOLATED, "--net", "sh", "-c", trial], capture_output=True, check=False)
    return "root, with namespaces, bridges and overlay mounts" if done.returncode else ""


def check(cluster: ProcessCluster) -> None:
    command = *ISOLATED, sys.executable, "-m", __name__, str(cluster.directory)
    print(run(*command, timeout_s=BUILD_TIMEOUT_S, directory=CONFIGS.parent), end="")


@define(eq=False)
class StatefulSet:
    """The pods of one variant, and a client of theirs."""

    manifest: dict[str, Any]
    image: Image
    scratch: Path
    pods: dict[str, Pod] = field(factory=dict)
    written: list[str] = field(factory=list)
    issuer: trustme.CA = field(factory=trustme.CA)
    tls: coord.Tls | None = None

    @property
    def spec(self) -> Any:
        return self.manifest["StatefulSet/coord"]["spec"]

    def issue(self) -> bytes:
        """Write the Secret that cert-manager would write, and files for a client. Return the members' certificate."""
        pod = self.spec["template"]["spec"]
        secret = pod["volumes"][0]["secret"]
        asked = objects(CERTIFICATES)[f"Certificate/{secret['secretName']}"]["spec"]
        made, ca = self.issuer.issue_cert(*asked["dnsNames"], common_name=asked["commonName"]), self.issuer.cert_pem
        files = {
            "tls.crt": made.cert_chain_pems[0].bytes(),
            "tls.key": made.private_key_pem.bytes(),
            "ca.crt": ca.bytes(),
        }
        write_secret(self.scratch / "tls", files, secret["defaultMode"], pod["securityContext"]["fsGroup"])
        client = str(self.scratch / "client.pem")
        self.issuer.issue_cert("app", common_name="app").private_key_and_cert_chain_pem.write_to_path(client)
        self.tls = coord.Tls(ca_file=str(self.scratch / "tls/ca.crt"), cert_file=client, key_file=client)
        return ssl.PEM_cert_to_DER_cert(files["tls.crt"].decode())

    def create(self, *names: str) -> None:
        """Start new pods, in place of those that have these names."""
        self.delete(*names)
        for name in names:
            claims = (claim["metadata"]["name"] for claim in self.spec["volumeClaimTemplates"])
            volumes = {claim: self.scratch / f"{claim}-{name}" for claim in claims} | {"tls": self.scratch / "tls"}
            self.pods[name] = Pod(name, self.spec["template"]["spec"], self.image, volumes, self.scratch)
            self.pods[name].start()
        self._publish()

    def delete(self, *names: str) -> None:
        for name in self.pods.keys() & names:
            self.pods.pop(name).delete()
        self._publish()

    def wipe(self, *names: str) -> None:
        """Delete pods with their data."""
        self.delete(*names)
        for name in names:
            shutil.rmtree(self.scratch / f"data-{name}")

    def _publish(self, service_address: str = "") -> None:
        headless = self.spec["serviceName"]
        assert self.manifest[f"Service/{headless}"]["spec"]["publishNotReadyAddresses"]
        names = [(pod.address, name) for pod in self.pods.values() for name in searched(f"{pod.name}.{headless}")]
        publish(names + [(service_address, name) for name in searched("coord") if service_address])

    def check(self, after: str) -> None:
        """Wait until all pods are ready. Each has to take a write by the Service, and to have all earlier ones."""
        for pod in self.pods.values():
            until(lambda pod=pod: pod.passes("readiness"), WAIT_S, f"{pod.name} is ready after {after}")
            assert pod.passes("liveness"), f"{pod.name} is ready, but not live"
        (port,) = self.manifest["Service/coord"]["spec"]["ports"]
        # The first pod comes last, so that it has all writes when the others are lost.
        for _, pod in sorted(self.pods.items(), reverse=True):
            self._publish(service_address=pod.address)
            for name in searched("coord"):
                with coord.connect_sync(
                    f"{name}:{pod.port(port['targetPort'])}", tls=self.tls, timeout=WAIT_S
                ) as client:
                    self.written.append(f"written/{len(self.written):03}")
                    client.put(self.written[-1], b"")
                    keys = [pair.key.decode() for pair in client.range_response("written/", prefix=True).kvs]
                    assert keys == self.written, f"after {after}, {pod.name} has {keys}"

    def serves(self, certificate: bytes) -> bool:
        """Return whether all members show this certificate."""
        assert self.tls is not None
        for pod in self.pods.values():
            address = pod.address, pod.port("client")
            with self.tls.context().wrap_socket(socket.create_connection(address), server_hostname="coord") as link:
                if link.getpeercert(binary_form=True) != certificate:
                    return False
        return True

    def restore(self, backup: str) -> None:
        """Run the Job of the restore, on a new volume."""
        spec = json.loads(json.dumps(objects(RESTORE)["Job/coord-restore"]).replace("YOUR-BACKUP", backup))
        spec = spec["spec"]["template"]["spec"]
        volumes = {one["name"]: self.scratch / one["persistentVolumeClaim"]["claimName"] for one in spec["volumes"]}
        job = Pod("coord-restore", spec, self.image, volumes, self.scratch)
        job.start()
        assert job.process.wait(WAIT_S) == 0, "the restore fails"


def live_through_failures(members: StatefulSet) -> None:
    first, second, third = MEMBERS
    members.create(first)
    until(lambda: members.pods[first].passes("startup"), WAIT_S, "a pod starts without the others")
    assert members.pods[first].passes("liveness"), "a pod that waits for the others would be restarted"
    assert not members.pods[first].passes("readiness"), "a pod is ready without the others"
    members.create(second, third)
    members.check("the first start")

    if members.tls is not None:
        renewed = members.issue()
        until(lambda: members.serves(renewed), WAIT_S, "the members take a renewed certificate")
    members.pods[second].stop(signal.SIGKILL)
    members.pods[second].start()
    members.check("a restart")
    members.pods[third].lose_host()
    members.create(third)
    members.check("a new address")

    backup = until(lambda: next((members.scratch / f"backups-{first}").glob("*.snapshot"), None), WAIT_S, "a backup")
    members.pods[first].execute("coord", "snapshot", "verify", f"/backups/{backup.name}")

    members.wipe(first)
    members.create(first)
    members.check("a lost volume")
    members.pods[first].execute("coord", "endpoint", "health", "--cluster")
    # The two others are a quorum only if the first one votes again.
    members.delete(second)
    members.check("the loss of another pod")
    members.create(*MEMBERS)
    members.check("new addresses of all")

    members.wipe(second, third)
    members.create(second, third)
    for name in (second, third):
        until(lambda name=name: members.pods[name].passes("startup"), WAIT_S, f"{name} starts")
    members.pods[first].execute("coord", "snapshot", "save", "--consistency=s", "/backups/last.snapshot")
    assert not members.pods[second].passes("readiness"), "two empty pods have founded another cluster"
    members.wipe(*MEMBERS)
    members.restore("last.snapshot")
    members.create(*MEMBERS)
    members.check("a restore")
    members.delete(*MEMBERS)


def run_default_command(image: Image, scratch: Path) -> None:
    """Without a word, the image runs a single node, as its own user. It also has `etcd`."""
    root, _ = image.mount(scratch)
    assert run(*image.command(root, ["id", "-u"], {})).strip() != "0", "the image runs as root"
    run(*image.command(root, ["etcd", "--version"], {}))
    with started(*image.command(root, image.entrypoint + image.arguments, {}), stderr=subprocess.DEVNULL):
        # A published port arrives at another address than 127.0.0.1.
        put = ["put", "key", "value", "--endpoints=127.0.0.2:7379", f"--dial-timeout={WAIT_S}s"]
        run(*image.command(root, [*image.entrypoint, *put], {}))


def main(scratch: Path) -> None:
    os.umask(0o022)
    # The layers must not be on the file system that is below them.
    run("mount", "-t", "tmpfs", "none", str(scratch))
    image = build(CONFIGS / "Containerfile", CONFIGS.parent, scratch)
    # Only now, because the build needs the network of this machine.
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        raise Fault("no network namespace")
    make_network(scratch)
    run_default_command(image, scratch)
    for name, variant in (("plain", PLAIN), ("with-tls", TLS)):
        (scratch / name).mkdir()
        members = StatefulSet(objects(variant), image, scratch / name)
        try:
            if variant == TLS:
                members.issue()
            live_through_failures(members)
        except Exception:
            for log in sorted(members.scratch.glob("*.log")):
                print(f"{name}, {log.name}:", *log.read_text().splitlines()[-LOG_LINES:], sep="\n")
            raise


if __name__ == "__main__":
    main(Path(sys.argv[1]))
