"""S54 on real file systems that are frozen, as for a snapshot of their volumes. `make torture` runs these."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.torture

NEEDS = "needs root, loop devices, mke2fs and fsfreeze, to freeze a file system; in a container, use --privileged"
TTL_S = 4


def run(*command: str | Path) -> None:
    try:
        subprocess.run(command, check=True, capture_output=True, text=True)
    except FileNotFoundError as error:
        pytest.fail(f"{NEEDS}: {error}", pytrace=False)
    except subprocess.CalledProcessError as error:
        pytest.fail(f"{NEEDS}: {command[0]} says {error.stderr.strip()}", pytrace=False)


@contextmanager
def mounted(directory: Path) -> Iterator[None]:
    """Mount a new file system on a directory."""
    image = directory.with_suffix(".img")
    try:
        run("mke2fs", "-q", "-t", "ext4", image, "2G")
        run("mount", "-o", "loop", image, directory)
        try:
            # Fail here if this cannot freeze, and not in the middle of a test.
            run("fsfreeze", "--freeze", directory)
            run("fsfreeze", "--unfreeze", directory)
            yield
        finally:
            run("umount", "--lazy", directory)
    finally:
        image.unlink(missing_ok=True)


@contextmanager
def frozen(directory: Path) -> Iterator[None]:
    """Freeze a file system of `mounted`. A shell thaws it when its input ends, so also if this process is killed."""
    assert directory.is_mount(), "this would freeze the host's own file system"
    script = 'trap "" PIPE; fsfreeze --freeze "$0" && echo frozen; read _; fsfreeze --unfreeze "$0"'
    pipe = subprocess.PIPE
    with subprocess.Popen(["sh", "-c", script, directory], stdin=pipe, stdout=pipe, start_new_session=True) as shell:
        assert shell.stdout.readline() == b"frozen\n"
        yield


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    """Three nodes. Each has a file system of its own for its data, backups, archive and log."""
    cluster = ProcessCluster(tmp_path)
    with ExitStack() as cleanup:
        for node in cluster.nodes.values():
            cleanup.enter_context(mounted(node.directory))
            node.flags += (f"--backup-dir={node.directory}/backups", f"--archive-dir={node.directory}/archive")
        cleanup.callback(cluster.cleanup)
        cluster.start()
        yield cluster


@pytest.mark.parametrize("victims", ["leader", "follower", "all"])
def test_reads_and_renewals_go_on_while_a_file_system_is_frozen(cluster: ProcessCluster, victims: str) -> None:
    cluster.wait_for_version()
    for key in ("first", "second"):
        cluster.put(key, bytes(10_000))
    # After a restart the values are in the kernel's cache, and no longer in the nodes' own.
    cluster.stop()
    cluster.start()
    names = {"leader": [cluster.leader()], "follower": cluster.followers()[:1], "all": list(cluster.nodes)}[victims]

    with ExitStack() as cleanup:
        # Each client knows one member, so that it cannot leave a frozen one.
        clients = [cleanup.enter_context(coord.connect_sync(node.endpoint)) for node in cluster.nodes.values()]
        sessions = [cleanup.enter_context(client.session(ttl=TTL_S)) for client in clients]
        locks = [cleanup.enter_context(session.lock(f"job{number}")) for number, session in enumerate(sessions)]
        with ExitStack() as thaw:
            for name in names:
                thaw.enter_context(frozen(cluster[name].directory))
            for client in clients:
                assert client.get("first").value == bytes(10_000)
            with suppress(coord.errors.OutcomeUnknown):
                clients[0].put("meanwhile", b"", timeout=1)
            time.sleep(3 * TTL_S)  # the fault lasts this long
            for lock in locks:
                lock.check()
            if victims == "all":
                for client in clients:
                    assert client.get("second").value == bytes(10_000)
        for client, lock in zip(clients, locks, strict=True):
            client.put("afterwards", b"", fence=lock, timeout=30)
        # The record of authors is on by default. Its thread has waited for the disk too, and has lost nothing.
        until(lambda: all(one.author for one in clients[0].history("afterwards", authors=True).versions), 30)
        assert all(one.author for one in clients[0].history("first", authors=True).versions)
    cluster.check_agreement()
