"""`coord mirror` from a real etcd while coord's nodes are killed in turn, and back again. Then `coord import`.

Then both with an etcd that has users and client certificates, while it restarts and its users change.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from bench.launcher import free_port, until
from coord.client.connection.endpoints import parse_endpoints
from coord.copying.mirror.json_client import Cluster
from tests.integration import test_import_running_etcd
from tests.integration.certificates import Files
from tests.integration.mirrors import TIMEOUT_S, Side, emptied, interval, mirror, run, text, wait_equal
from tests.integration.processes import ProcessCluster

from . import run_etcdctl, tools
from .etcd import EtcdCluster
from .tools import Fault


def check_installed(cluster: ProcessCluster) -> None:
    move("etcd", cluster)


def check_newest(cluster: ProcessCluster) -> None:
    move(str(run_etcdctl.build() / "server"), cluster)


def move(etcd: str, cluster: ProcessCluster) -> None:
    """Follow an etcd until the switch, change something, and go back. Then import it with its users."""
    with tempfile.TemporaryDirectory() as directory:
        real = EtcdCluster(Path(directory), 1, program=etcd)
        try:
            real.start()
            two = Side(real), Side(cluster)
            follow(*two)
            outlast(etcd, emptied(two)[1], Path(directory) / "secured")
            test_import_running_etcd.move(*emptied(two))
        finally:
            real.cleanup()


def follow(etcd: Side, ours: Side) -> None:
    lease = etcd.call("lease/grant", TTL="600")["ID"]
    etcd.put("leased", lease=lease)
    with mirror(etcd, ours):
        for name in ours.cluster.nodes:
            etcd.txn("a", "b", "c", value=f"before {name}")
            wait_equal(etcd, ours)
            ours.cluster[name].kill()
            for number in range(20):
                etcd.put(f"without {name}/{number}")
            etcd.delete(f"without {name}/1")
            ours.cluster.restore()
        wait_equal(etcd, ours)
    versions = [{key: pair["version"] for key, pair in side.pairs().items()} for side in (etcd, ours)]
    if versions[0] != versions[1]:
        raise Fault(f"coord mirror has doubled or left out changes: {versions}")
    finish(etcd, ours)
    if ours.pairs()["leased"].get("lease") != lease:
        raise Fault("coord mirror --finish has left a lease behind")
    ours.delete("without")
    finish(ours, etcd, "--replace")
    for side in (etcd, ours):
        side.call("lease/revoke", ID=lease)


def outlast(program: str, ours: Side, directory: Path) -> None:
    """Import from a secured etcd by root's certificate. Then mirror to it, by a password and without its gateway."""
    directory.mkdir()
    files = Files(directory)
    url = f"https://127.0.0.1:{free_port()}"
    (directory / "secret").write_text("s" * 32)
    certificate, key = files.issue("etcd", "127.0.0.1")
    root = files.issue("root", "root.example", common_name="root")
    real = EtcdCluster(directory, 1, program=program)
    node = real["n1"]
    node.flags = (
        *node.flags, f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={files.ca}",
        "--client-cert-auth", f"--listen-client-urls=http://{node.endpoint},{url}", "--bcrypt-cost=4",
        f"--auth-token=jwt,priv-key={directory / 'secret'},sign-method=HS256",
    )  # fmt: skip
    command = sys.executable, "-m", "coord"
    access = f"--source-cacert={files.ca}", f"--source-cert={root[0]}", f"--source-key={root[1]}"
    importing = *command, "import", url, f"--endpoints={ours.cluster.endpoints}", "--insecure", *access
    exporting = *command, "mirror", ours.cluster.endpoints, node.endpoint, "--prefix=back/", "--dest-user=job:pw"
    with closing(Cluster("etcd", parse_endpoints(node.endpoint), 10, 10, user="root", password="pw")) as etcd:

        def add_root(name: str) -> None:
            etcd.call("auth/user/add", {"name": name, "password": "pw"})
            etcd.call("auth/user/grant", {"user": name, "role": "root"})

        def copied(value: str) -> None:
            etcd.call("kv/put", {"key": text("forth"), "value": text(value)})
            until(lambda: ours.values().get("forth") == value, TIMEOUT_S, f"the import goes on {value}")

        def copied_back(value: str) -> None:
            ours.put("back/key", value)
            until(lambda: (etcd.get(b"back/key") or [b""])[0] == value.encode(), TIMEOUT_S, f"a mirror goes on {value}")

        try:
            real.start()
            etcd.call("auth/role/add", {"name": "root"})
            add_root("root")
            add_root("job")
            etcd.call("auth/enable", {})
            for line, check in ((importing, copied), (exporting, copied_back)):
                with tools.started(*line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
                    check("at first")
                    check("and then")
                    etcd.call("auth/user/delete", {"name": "job"})
                    add_root("job")
                    check("after a change of users")
                    node.terminate()
                    node.start("--enable-grpc-gateway=false")
                    check("after a restart")
                # With the checkpoints, the other direction would count as a loop.
                ours.delete("coord/mirror/")
                etcd.call("kv/deleterange", interval("coord/mirror/"))
            # No import, because it would leave users for the next test.
            tools.run(*command, "mirror", url, ours.cluster.endpoints, "--finish", "--replace", "--user=job:pw",
                      "--insecure", *(flag.replace("source-", "") for flag in access))  # fmt: skip
        finally:
            real.cleanup()


def finish(source: Side, target: Side, *flags: str) -> None:
    done = run(source, target, "--finish", *flags)
    if done.returncode or source.values() != target.values():
        raise Fault(f"coord mirror --finish: status {done.returncode}, {done.stdout}{done.stderr}")
