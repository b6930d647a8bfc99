"""`coord mirror` from a real etcd while coord's nodes are killed in turn, and back again. Then `coord import`."""

from __future__ import annotations

import tempfile
from pathlib import Path

from tests.integration import test_import_running_etcd
from tests.integration.mirrors import Side, emptied, mirror, run, wait_equal
from tests.integration.processes import ProcessCluster

from . import run_etcdctl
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


def finish(source: Side, target: Side, *flags: str) -> None:
    done = run(source, target, "--finish", *flags)
    if done.returncode or source.values() != target.values():
        raise Fault(f"coord mirror --finish: status {done.returncode}, {done.stdout}{done.stderr}")
