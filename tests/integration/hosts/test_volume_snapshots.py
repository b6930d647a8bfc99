"""The manual's way back from snapshots of volumes, on real processes, under a program that keeps running (S55, S57)."""

from __future__ import annotations

import shutil
import signal
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

import coord
from coord.cli.main import main
from coord.errors import Compacted, RunFailed
from tests.integration.cluster import NodeProcess
from tests.integration.hosts.test_lost_hosts import put
from tests.integration.nodes.test_identity import roll_back
from tests.integration.test_init_and_join import WAIT_S, Capture, Host, hosts  # noqa: F401

pytestmark = pytest.mark.slow


def copy_while_frozen(running: Sequence[Host]) -> None:
    """A snapshot of a volume has all files of one moment."""
    for host in running:
        assert host.process is not None
        host.process.send_signal(signal.SIGSTOP)
        shutil.copytree(host.dir / "data", host.place / "snapshot", symlinks=True)
        host.process.send_signal(signal.SIGCONT)


def is_accepted(table: sqlite3.Connection, token: int) -> bool:
    return table.execute("UPDATE account SET fence = ? WHERE fence <= ?", (token, token)).rowcount == 1


def pay(client: coord.BlockingClient) -> bool:
    with client.session() as session:
        return session.once("pay", lambda _: None, every="365d", timezone="UTC", at_most_once=True)


@contextmanager
def program(client: coord.BlockingClient) -> Iterator[None]:
    """Hold a lock, and watch a key. Then check both, when the cluster has gone back in the block."""
    with closing(sqlite3.connect(":memory:")) as table, client.watch("setting") as watch:
        table.execute("CREATE TABLE account AS SELECT 0 AS fence")
        client.put("setting", b"lost")
        watch.next(timeout=WAIT_S)
        old = client.lock("account", ttl=600)
        old.acquire()
        old_token = old.fence
        assert is_accepted(table, old_token)

        yield

        assert old.lost.wait(WAIT_S)
        with suppress(coord.LockLost):
            old.release()
        with pytest.raises(Compacted):
            watch.next(timeout=WAIT_S)
        put(client, "served")
        with client.lock("account", wait=WAIT_S) as new:
            assert is_accepted(table, new.fence)
        assert not is_accepted(table, old_token)
    found = client.get("setting")
    assert found is not None
    assert found.value == b"saved"
    with client.watch("setting") as watch:
        revision = client.put("setting", b"new")
        assert watch.next(timeout=WAIT_S).events[0].kv.mod_revision == revision


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.nightly)])
def test_a_program_lives_through_the_way_back_on_hosts(hosts: list[Host], tmp_path: Path, size: int) -> None:  # noqa: F811
    first, *others = members = hosts[:size]
    profile = tmp_path / "shop.toml"
    first.start("init")
    for host, token in zip(others, first.tokens(), strict=False):
        host.start("join", token)
        host.wait_for(" voters.")
    assert first.run("user", "add", "shop", "--namespace=shop/", f"--save-profile={profile}") == 0
    with coord.connect_sync(profile=profile, timeout=WAIT_S) as client:
        client.put("setting", b"saved")
        assert first.run("get", "shop/setting") == 0  # so this member has the write
        copy_while_frozen(members)
        assert pay(client)
        with program(client):
            for host in members:
                host.close()
                shutil.rmtree(host.dir / "data")
                (host.place / "snapshot").rename(host.dir / "data")
            first.spawn("-m", "coord", "recover", f"--dir={first.dir}", "--yes")
            first.wait_for("Recovered")
            first.wait_for("serves at")
            for host, token in zip(others, first.tokens() if others else (), strict=True):
                shutil.rmtree(host.dir / "data")
                host.start("join", token)
                host.wait_for(" voters.")
        with pytest.raises(RunFailed, match="the cluster was restored"):
            pay(client)
    assert len(first.voters()) == size


@pytest.mark.nightly
def test_a_single_node_by_hand_is_recovered_after_a_client_has_noticed(
    node: NodeProcess, tmp_path: Path, capsys: Capture
) -> None:
    recover = ["recover", "--yes", f"--data-dir={node.data}"]
    node.start()
    node.kill()
    # Its past must not count as the recovery that is needed now.
    assert main(recover) == 0
    assert main(recover) == 1
    assert "was just recovered" in capsys.readouterr().err
    node.start()
    with coord.connect_sync(node.endpoint, timeout=WAIT_S) as client:
        client.put("setting", b"saved")
        node.kill()
        shutil.copytree(node.data, tmp_path / "snapshot")
        node.start()
        put(client, "served")
        with program(client):
            roll_back(node, tmp_path / "snapshot")
            node.start()
            node.wait_for_event("client.revision.reported")
            node.kill()
            assert main(recover) == 0
            node.start()
