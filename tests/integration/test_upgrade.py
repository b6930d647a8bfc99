"""Data, programs and clusters of earlier releases keep working with today's release."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import coord
from bench.launcher import free_port, until
from coord.errors import PermissionDenied, ResourceExhausted
from coord.limits import MIB
from coord.protocol.features import NEWEST, RELEASES
from coord.protocol.release import known_by
from tests.cli.runners import clean_environ, run_here

from .cluster import NodeProcess
from .conftest import MakeCluster
from .processes import LEADER_TIMEOUT_S, ProcessCluster
from .releases import EACH_EARLIER, EARLIER, FIRST, TODAY, Release, unpack
from .test_mixed_members import join

pytestmark = pytest.mark.slow

TIMEOUT_S = 60.0


def content(client: coord.BlockingClient, revision: int) -> dict[str, Any]:
    """Return the data that every release must find in the same data directory."""
    leases = {lease: client.lease_time_to_live(lease, keys=True) for lease in client.leases()}
    state = client.hash_kv(revision=revision)
    return {
        "revision": client.range_response("", prefix=True, count_only=True).header.revision,
        "hash": (state.hash, state.compact_revision),
        "pairs": list(client.range("", prefix=True)),
        "past": client.range_response("", prefix=True, revision=state.compact_revision).kvs,
        "leases": {lease: (found.granted_ttl_s, found.keys) for lease, found in leases.items()},
        "members": client.member_list().members,
    }


def write(client: coord.BlockingClient, name: str) -> int:
    """Write something of every kind, with history, and return the last revision."""
    for number in range(300):
        client.put(f"{name}/{number % 100}", b"%d" % number)
    client.delete(f"{name}/1", range_end=f"{name}/2")
    lease = client.lease_grant(3_000)
    client.txn(then=[coord.op.put(f"{name}/leased/{number}", b"", lease=lease.id) for number in range(5)])
    client.compact(client.revision - 50, physical=True)
    return client.put(f"{name}/last", bytes(100_000))


def test_a_data_directory_is_upgraded_and_downgraded_without_loss(node: NodeProcess, earlier: Release) -> None:
    """Each run is killed, so the next run, of the other release, finds log entries that the store lacks."""
    earlier.put_on(node)
    node.start()
    with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
        client.member_add([f"http://127.0.0.1:{free_port()}"], is_learner=True)
        for release in (TODAY, earlier, TODAY):
            revision = write(client, release.name)
            registered = client._driver.core.sequencer.sequence.client_id
            before = content(client, revision)
            node.kill()
            release.put_on(node)
            node.start()
            assert content(client, revision) == before
            assert client.put("next", b"") == revision + 1
            assert client._driver.core.sequencer.sequence.client_id == registered, "the cluster knows its clients"
    (loaded,) = node.events("store.state.loaded")
    (recovered,) = node.events("wal.log.recovered")
    assert loaded["applied"] < recovered["last_index"], "the kill left something to replay"


@pytest.mark.nightly
@pytest.mark.parametrize("name", EACH_EARLIER[1:])
def test_a_backup_of_an_earlier_release_is_restored(node: NodeProcess, name: str) -> None:
    """Releases since 0.3 also restore today's backups of their cluster version. The first release made none."""
    earlier = unpack(EARLIER[name], node.directory / "earlier")
    file = node.directory / "backup"

    def snapshot(release: Release, *words: str) -> None:
        subprocess.run([*release.wrapper, sys.executable, "-m", "coord", "snapshot", *words, file], check=True)

    earlier.put_on(node)
    node.start()
    for saving, restoring in [(earlier, TODAY), *[(TODAY, earlier)] * (name != "0.2")]:
        with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
            write(client, saving.name)
            before = list(client.range("", prefix=True)), sorted(client.leases())
        if saving is TODAY:
            environ = clean_environ(COORD_ENDPOINTS=node.endpoint, COORD_COMMAND_TIMEOUT="60s")
            status, _, stderr = run_here(["upgrade", "lower", "--to", name], environ)
            assert status == 0, stderr
        snapshot(saving, "save", f"--endpoints={node.endpoint}", "--command-timeout=60s", "--dial-timeout=60s")
        node.kill()
        shutil.rmtree(node.data)
        peers = f"--initial-advertise-peer-urls={node.peer_url}", f"--initial-cluster={node.name}={node.peer_url}"
        snapshot(restoring, "restore", f"--name={node.name}", f"--data-dir={node.data}", *peers)
        restoring.put_on(node)
        node.start()
        with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
            assert (list(client.range("", prefix=True)), sorted(client.leases())) == before


@pytest.mark.nightly
def test_the_version_is_not_lowered_while_a_value_is_too_large_for_the_older_release(node: NodeProcess) -> None:
    node.start(f"--max-request-bytes={7 * MIB}")
    node.wait_for_event("cluster.version.changed")
    environ = clean_environ(COORD_ENDPOINTS=node.endpoint, COORD_COMMAND_TIMEOUT="60s", COORD_DIAL_TIMEOUT="60s")

    def is_refused(line: str) -> bool:
        status, output, stderr = run_here(line.split(), environ)
        assert bool(status) == (b"'large' at revision" in output + stderr), output + stderr
        return bool(status)

    with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
        client.put("fits", bytes(3 * MIB - len("fits")))
        client.put("large", bytes(6 * MIB))
        assert not is_refused("upgrade lower --to 0.3")
        assert is_refused("upgrade lower --to 0.2")
        client.delete("large")
        assert is_refused("upgrade lower"), "the history has it"
        assert client.status().cluster_version == 3
        assert not is_refused(f"compact --physical {client.revision}")
        assert not is_refused("upgrade lower --to 0.2")
        client.put("large", bytes(6 * MIB))
        assert is_refused("upgrade check --to 0.2")
        assert is_refused("upgrade lower --to 0.2")


def test_writes_that_used_the_allowance_survive_the_way_back(node: NodeProcess, tmp_path: Path) -> None:
    """Release 0.4 would refuse them, if it replayed their entries (S36)."""
    earlier = unpack(EARLIER["0.4"], tmp_path / "earlier")
    tiny = "--quota-backend-bytes=1"
    node.start(tiny)
    node.wait_for_event("cluster.version.changed")
    with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
        until(lambda: client.alarms().alarms, TIMEOUT_S, "the alarm")
        revision = client.put("owner", b"", lease=client.lease_grant(3_000).id)
        before = content(client, revision)
        environ = clean_environ(COORD_ENDPOINTS=node.endpoint, COORD_COMMAND_TIMEOUT="60s")
        status, _, stderr = run_here(["upgrade", "lower", "--to", "0.4"], environ)
        assert status == 0, stderr
        node.kill()
        earlier.put_on(node)
        node.start(tiny)
        assert content(client, revision) == before
        with pytest.raises(ResourceExhausted):
            client.lease_grant(60)


def replace(cluster: ProcessCluster, name: str, release: Release, *, is_killed: bool = False) -> None:
    """Restart a node with another release."""
    node = cluster[name]
    if is_killed:
        node.kill()
    else:
        assert node.terminate() == 0
    release.put_on(node)
    node.start()


def test_a_cluster_is_upgraded_node_by_node_and_back_again(make_cluster: MakeCluster, earlier: Release) -> None:
    """Meanwhile, programs of both releases hold locks, sessions and watches, and find each of their writes once."""
    cluster = make_cluster()
    for node in cluster.nodes.values():
        earlier.put_on(node)
    cluster.start()
    TODAY.run_program("once", cluster.endpoints)
    with earlier.living(cluster.endpoints), TODAY.living(cluster.endpoints):
        replace(cluster, "n1", TODAY)
        replace(cluster, "n2", TODAY, is_killed=True)
        replace(cluster, "n3", TODAY)
        cluster.check_agreement()
        back = [cluster.leader(), *cluster.followers()][:2]
        for name in back:
            replace(cluster, name, earlier)
        cluster.check_agreement()
        for name in back:
            replace(cluster, name, TODAY)
    earlier.run_program("once", cluster.endpoints)
    cluster.check_agreement()


@pytest.mark.parametrize("name", EACH_EARLIER)
@pytest.mark.nightly
def test_the_command_guides_an_upgrade_and_a_downgrade(make_cluster: MakeCluster, tmp_path: Path, name: str) -> None:
    """Following each step of `coord upgrade` leads from an earlier release to today's, and back again."""
    earlier = unpack(EARLIER[name], tmp_path / "earlier")
    version = known_by(name)
    cluster = make_cluster()
    for node in cluster.nodes.values():
        earlier.put_on(node)
    cluster.start()
    environ = clean_environ(COORD_ENDPOINTS=cluster.endpoints, COORD_COMMAND_TIMEOUT="60s")

    def upgrade(line: str) -> tuple[int, str]:
        status, output, stderr = run_here(["upgrade", *line.split()], environ)
        return status, (output + stderr).decode()

    def replace_as_advised(release: Release, *flags: str) -> None:
        to = " ".join(flags)
        for left in (3, 2, 1):
            status, output = upgrade(f"status {to}")
            found = re.search(r"next: install coord [0-9.]+ on (n\d)(, then on .*)?;", output)
            assert status == 1, output
            assert found is not None, output
            assert len(re.findall(r"n\d", found.group())) == left, output
            until(lambda: upgrade(f"check {to}")[0] == 0, LEADER_TIMEOUT_S, "that nothing is in the way")
            replace(cluster, found.group(1), release)

    assert ("needs coord 0.2 (unknown method 55)" if version == 1 else f"version {version}") in upgrade("finish")[1]
    replace_as_advised(TODAY)
    status, output = upgrade("status")
    assert (status, "next: 'coord upgrade finish'" in output) == ((1, True) if version < NEWEST else (0, False)), output
    status, output = upgrade("finish")
    assert (status, output.splitlines()[0]) == (0, f"cluster version {NEWEST} (coord {RELEASES[NEWEST]})"), output
    assert upgrade("status")[0] == 0
    cluster.put("written by", b"today")

    status, output = upgrade(f"check --to {name}")
    assert (status, output.count(f"'coord upgrade lower --to {name}'")) == ((1, 4) if version < NEWEST else (0, 0)), (
        output
    )
    status, output = upgrade(f"lower --to {name}")
    assert (status, output.splitlines()[0]) == (0, f"cluster version {version} (coord {RELEASES[version]})"), output
    replace_as_advised(earlier, "--to", name)
    assert upgrade(f"status --to {name}")[0] == 0
    cluster.check_agreement()


@pytest.mark.nightly
def test_members_of_the_first_release_join_after_users_were_tried_and_all_are_upgraded_again(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    """The first release knows no users. In a replay of the log, it would apply the write that was refused (S36)."""
    first = unpack(FIRST, tmp_path / "first")
    cluster = make_cluster()
    cluster.start()
    with coord.connect_sync(cluster.endpoints, timeout=TIMEOUT_S, user="root", password="secret") as root:
        root.put("price", b"100")
        for user in ("root", "guest"):
            root.user_add(user, "secret")
        root.user_grant("root", "root")
        root.auth_enable(insecure=True)
        with (
            coord.connect_sync(cluster.endpoints, timeout=TIMEOUT_S, user="guest", password="secret") as guest,
            pytest.raises(PermissionDenied),
        ):
            guest.put("price", b"0")
        root.auth_disable()
        for user in ("root", "guest"):
            root.user_delete(user)
    environ = clean_environ(COORD_ENDPOINTS=cluster.endpoints, COORD_COMMAND_TIMEOUT="60s")
    status, _, stderr = run_here(["upgrade", "lower", "--to", "0.1"], environ)
    assert status == 0, stderr
    replace(cluster, "n1", first)
    join(cluster, "n4", first, leader="n1")
    join(cluster, "n5", first, leader="n2")
    cluster.check_agreement()
    for name in ("n1", "n4", "n5"):
        replace(cluster, name, TODAY)
    until(lambda: run_here(["upgrade", "finish"], environ)[0] == 0, TIMEOUT_S, "that the upgrade is finished")
    with coord.connect_sync(cluster.endpoints, timeout=TIMEOUT_S) as client:
        client.user_add("again", "secret")
        assert client.alarms().alarms == []
    revisions = set()
    for node in cluster.nodes.values():
        with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
            revisions.add(client.auth_status().revision)
    assert len(revisions) == 1
