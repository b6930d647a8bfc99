"""What each earlier release has stored opens whole: data directories, backups, archives and the files of `init`."""

from __future__ import annotations

import json
import shutil
import time
from pathlib import Path
from typing import Any

import pytest

import coord
from bench.launcher import free_port, until
from coord.errors import ConnectionFailed
from coord.limits import ARCHIVE_INTERVAL_S
from coord.protocol.features import NEWEST, OLDEST_PEER
from coord.protocol.peer.release import known_by
from tests.docs.operations.test_runbooks import Page
from tests.integration.cluster import NodeProcess
from tests.integration.hosts.test_leave import application, leave, secrets_of
from tests.integration.hosts.test_registered_keys import certificate, put
from tests.integration.releases import EACH_EARLIER, EARLIER, TODAY, Release, unpack
from tests.integration.test_init_and_join import WAIT_S, Host, hosts  # noqa: F401
from tests.integration.upgrades.test_way_back import form, serve

pytestmark = pytest.mark.slow
PROGRAM = Path(__file__).with_name("data_program.py")
(REQUIRE,) = Page("reference/upgrades.md")["Shut out removed hosts"]


def write(release: Release, node: NodeProcess, name: str) -> dict[str, Any]:
    """Write something of every kind with a release's own client, and return all that the node then has."""
    return json.loads(release.run(PROGRAM, "write", node.endpoint, name))


def read(node: NodeProcess) -> dict[str, Any]:
    return json.loads(TODAY.run(PROGRAM, "read", node.endpoint))


def restore(release: Release, node: NodeProcess, *words: object) -> dict[str, Any]:
    """Replace a node's data with a backup, start the node with this release, and return all that it has."""
    node.kill()
    shutil.rmtree(node.data)
    peers = f"--initial-advertise-peer-urls={node.peer_url}", f"--initial-cluster={node.name}={node.peer_url}"
    release.run("-m", "coord", "snapshot", "restore", *words, f"--name={node.name}", f"--data-dir={node.data}", *peers)
    release.put_on(node)
    node.start()
    return read(node)


def restorable(content: dict[str, Any]) -> tuple[object, object]:
    """Leave out what a restore changes: the members, the revision and the history."""
    return content["pairs"], content["leases"]


def start_earlier(node: NodeProcess, name: str, *flags: str) -> Release:
    """Start a new node of an earlier release, and wait until it writes that release's formats."""
    release = unpack(EARLIER[name], node.directory / name)
    # A flush by the clock could come between the last write and a kill, and would leave nothing to replay.
    with (node.directory / name / "src/coord/limits.py").open("a") as limits:
        limits.write("FLUSH_INTERVAL_S = 3600.0\n")
    release.put_on(node)
    node.start(*flags)
    if known_by(name) > 1:
        node.wait_for_event("cluster.version.changed", version=known_by(name))
    return release


def check_that_it_serves_and_rises(node: NodeProcess, version: int) -> None:
    with coord.connect_sync(node.endpoint, timeout=WAIT_S) as client:
        assert client.increment("counter") == 1
        assert client.status().cluster_version == version
        TODAY.command("upgrade", "finish", f"--endpoints={node.endpoint}")
        assert client.status().cluster_version == NEWEST
        assert client.increment("counter") == 2


@pytest.mark.parametrize("name", EACH_EARLIER)
def test_a_data_directory_opens_whole(node: NodeProcess, name: str) -> None:
    """The node is killed, so today's code replays the end of its log, under the rules of that log's version."""
    earlier = start_earlier(node, name)
    earlier.command(
        "member",
        "add",
        "n2",
        "--learner",
        f"--peer-urls=http://127.0.0.1:{free_port()}",
        f"--endpoints={node.endpoint}",
    )
    before = write(earlier, node, "old")
    node.kill()
    TODAY.put_on(node)
    node.start()
    assert read(node) == before
    (loaded,) = node.events("store.state.loaded")
    (recovered,) = node.events("wal.log.recovered")
    assert loaded["applied"] < recovered["last_index"], "the kill left something to replay"
    TODAY.command(
        "member", "remove", next(f"{one[0]:x}" for one in before["members"] if one[2]), f"--endpoints={node.endpoint}"
    )
    check_that_it_serves_and_rises(node, known_by(name))


@pytest.mark.nightly
@pytest.mark.parametrize("name", list(EARLIER)[1:])
def test_a_backup_and_an_archive_are_restored_whole(node: NodeProcess, name: str) -> None:
    """The first release made neither."""
    backup, archive = node.directory / "backup", node.directory / "archive"
    earlier = start_earlier(node, name, f"--archive-dir={archive}")
    saved = write(earlier, node, "saved")
    earlier.command("snapshot", "save", backup, f"--endpoints={node.endpoint}")
    archived = write(earlier, node, "archived")
    time.sleep(3 * ARCHIVE_INTERVAL_S)
    assert restorable(restore(TODAY, node, backup)) == restorable(saved)
    assert restorable(restore(TODAY, node, backup, f"--archive={archive}")) == restorable(archived)
    check_that_it_serves_and_rises(node, max(known_by(name), OLDEST_PEER))


@pytest.mark.nightly
@pytest.mark.parametrize("name", list(EARLIER)[3:])
def test_the_files_of_an_earlier_init_open_whole(hosts: list[Host], tmp_path: Path, name: str) -> None:  # noqa: F811
    """`coord init` came with 0.4. All hosts stop at once, because only the last release can run beside today's."""
    first, second, new, _ = hosts
    earlier = unpack(EARLIER[name], tmp_path / name)
    profile = tmp_path / "ann.toml"
    form(earlier, first, second)
    earlier.command("user", "add", "ann", "--prefix=ann/", f"--save-profile={profile}", f"--profile={first.profile}")
    earlier.command("put", "ann/old", "kept", f"--profile={profile}")
    for host in (first, second):
        host.close()
    for host in (first, second):
        serve(host, TODAY)
    assert TODAY.command("get", "ann/old", "--print-value-only", f"--profile={profile}") == "kept\n"
    with application(first):
        until(lambda: first.run("upgrade", "finish") == 0, WAIT_S)
        until(lambda: first.run(*REQUIRE.split()[1:]) == 0, WAIT_S, each_s=0.5)
        with pytest.raises(ConnectionFailed, match="unregistered key"):
            put(first, certificate(first, "root"))
        new.start("join", first.invite().text())
        new.wait_for("one of 3 voters")
        assert leave(second) == 0
    assert (len(first.voters()), secrets_of(second)) == (2, [])
