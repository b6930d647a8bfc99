"""Long rounds of faults against real processes under load: `make torture`. `SEED=n` and `ROUNDS=n` select them.

`make soak MINUTES=n` runs one of these tests for longer.
"""

from __future__ import annotations

import os
import random
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.integration.cluster import NodeProcess
from tests.integration.fault_injector import FaultInjector
from tests.integration.load import ClusterLoad
from tests.integration.processes import ProcessCluster
from tests.integration.soak.run import soak

pytestmark = pytest.mark.torture

ROUNDS = int(os.environ.get("ROUNDS", "40"))
ROUNDS_PER_CHECK = 8
SEED = int(os.environ.get("SEED", "0"))
MINUTES = float(os.environ.get("MINUTES", "0"))
MakeCluster = Callable[..., ProcessCluster]


def test_rounds_of_every_fault(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3, "--snapshot-count=500", has_proxies=True)
    cluster.start()
    injector = FaultInjector(cluster, random.Random(SEED))
    for number in range(ROUNDS):
        if number % ROUNDS_PER_CHECK == 0:
            load = ClusterLoad(cluster.endpoints)
            load.start()
        print(f"SEED={SEED}, round {number}: {injector.inject()}")
        if (number + 1) % ROUNDS_PER_CHECK == 0:
            load.wait_for_writes(50, 30)
            load.stop()
            cluster.check_agreement()
            load.check()


@pytest.mark.limit(MINUTES * 60 + 3600)
def test_soak(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """All features together, under the same faults. It causes each fault once, however few the minutes are."""
    # Tests that run beside it would take the ports of its nodes while these are down.
    monkeypatch.setattr("bench.launcher._PORTS", iter(random.sample(range(9_100, 10_000), 900)))
    soak(tmp_path, SEED, MINUTES)


@contextmanager
def failing_syncs(node: NodeProcess, calls: str, after: int) -> Iterator[None]:
    """Make these system calls of a running node fail with EIO after `after` more of them in each thread."""
    assert shutil.which("strace"), "needs strace, to make syncs fail: apt-get install strace"
    tracer = subprocess.Popen(
        ["strace", "-f", "-qq", "-o", os.devnull, "-p", str(node.pid), "-e", f"trace={calls}",
         "-e", f"inject={calls}:error=EIO:when={after}+"],
        stderr=subprocess.PIPE,
    )  # fmt: skip
    try:
        yield
    finally:
        tracer.terminate()
        _, said = tracer.communicate(timeout=10)
        assert b"Operation not permitted" not in said, said


# The store syncs rarely. The WAL writes and syncs each batch in one call, with RWF_DSYNC.
@pytest.mark.parametrize(("calls", "after"), [("fdatasync,fsync", 1), ("pwritev2,fdatasync,fsync", 30)])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_failed_sync_ends_the_node_and_loses_nothing(
    cluster: ProcessCluster, role: str, calls: str, after: int
) -> None:
    """After a failed sync, the disk's content is unknown. The node ends, and restarts from what it finds."""
    name = cluster.leader() if role == "leader" else cluster.followers()[0]
    victim = cluster[name]
    load = ClusterLoad(cluster.endpoints)
    load.start()
    load.wait_for_writes(100)
    with failing_syncs(victim, calls, after):
        assert victim.process is not None
        assert victim.process.wait(20) == 1
    assert victim.events("wal.sync.failed") or victim.events("store.flush.failed")
    load.wait_for_writes(100)
    victim.start()
    load.wait_for_writes(100)
    load.stop()
    cluster.check_agreement()
    load.check()
