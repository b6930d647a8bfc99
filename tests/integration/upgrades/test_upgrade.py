"""Data, programs and clusters of the last release keep working with today's release."""

from __future__ import annotations

import re

import pytest

import coord
from bench.launcher import until
from coord.protocol.features import NEWEST, RELEASES
from coord.protocol.peer.release import known_by
from tests.cli.runners import clean_environ, run_here
from tests.integration.cluster import NodeProcess
from tests.integration.conftest import MakeCluster
from tests.integration.processes import LEADER_TIMEOUT_S, ProcessCluster
from tests.integration.releases import TODAY, Release
from tests.integration.upgrades.test_old_data import read, restorable, restore, write

pytestmark = pytest.mark.slow

TIMEOUT_S = 60.0


def test_a_data_directory_is_upgraded_and_downgraded_without_loss(node: NodeProcess, last: Release) -> None:
    """Each run is killed, so the next run, of the other release, finds log entries that the store lacks."""
    last.put_on(node)
    node.start()
    with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
        client.put("first", b"")
        registered = client._driver.core.sequencer.sequence.client_id
        for old, new in ((last, TODAY), (TODAY, last)):
            before = write(old, node, old.name)
            node.kill()
            new.put_on(node)
            node.start()
            assert read(node) == before
            assert client.put("next", b"") == before["revision"] + 1
            assert client._driver.core.sequencer.sequence.client_id == registered, "the cluster knows its clients"


@pytest.mark.nightly
def test_the_last_release_restores_a_backup_of_today(node: NodeProcess, last: Release) -> None:
    backup = node.directory / "backup"
    node.start()
    saved = write(TODAY, node, "saved")
    TODAY.command("snapshot", "save", backup, f"--endpoints={node.endpoint}")
    assert restorable(restore(last, node, backup)) == restorable(saved)


def replace(cluster: ProcessCluster, name: str, release: Release, *, is_killed: bool = False) -> None:
    """Restart a node with another release."""
    node = cluster[name]
    if is_killed:
        node.kill()
    else:
        assert node.terminate() == 0
    release.put_on(node)
    node.start()


def start_with_formats(cluster: ProcessCluster, formats: str, lowering: Release, last: Release) -> None:
    """Start a cluster of the last release that still has the cluster version of the release `formats`."""
    for node in cluster.nodes.values():
        lowering.put_on(node)
    cluster.start()
    cluster.wait_for_version()
    lowering.command("upgrade", "lower", f"--to={formats}", f"--endpoints={cluster.endpoints}")
    for name in cluster.nodes:
        replace(cluster, name, last)


def test_a_cluster_is_upgraded_node_by_node_and_back_again(make_cluster: MakeCluster, last: Release) -> None:
    """Meanwhile, programs of both releases hold locks, sessions and watches, and find each of their writes once."""
    cluster = make_cluster()
    for node in cluster.nodes.values():
        last.put_on(node)
    cluster.start()
    TODAY.run_program("once", cluster.endpoints)
    with last.living(cluster.endpoints), TODAY.living(cluster.endpoints):
        replace(cluster, "n1", TODAY)
        replace(cluster, "n2", TODAY, is_killed=True)
        replace(cluster, "n3", TODAY)
        cluster.check_agreement()
        back = [cluster.leader(), *cluster.followers()][:2]
        for name in back:
            replace(cluster, name, last)
        cluster.check_agreement()
        for name in back:
            replace(cluster, name, TODAY)
    last.run_program("once", cluster.endpoints)
    cluster.check_agreement()


@pytest.mark.nightly
@pytest.mark.parametrize("formats", ["1.0", "0.6"])
def test_the_command_guides_an_upgrade_and_a_downgrade(
    make_cluster: MakeCluster, lowering: Release, last: Release, formats: str
) -> None:
    """Each step of `coord upgrade` is followed, also for a cluster that has never finished its upgrade to 1.0."""
    version = known_by(formats)
    cluster = make_cluster()
    start_with_formats(cluster, formats, lowering, last)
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

    replace_as_advised(TODAY)
    status, output = upgrade("status")
    assert (status, "next: 'coord upgrade finish'" in output) == ((1, True) if version < NEWEST else (0, False)), output
    status, output = upgrade("finish")
    assert (status, output.splitlines()[0]) == (0, f"cluster version {NEWEST} (coord {RELEASES[NEWEST]})"), output
    assert upgrade("status")[0] == 0
    cluster.put("written by", b"today")

    replace_as_advised(last, "--to", "2.0")
    assert upgrade("status --to 2.0")[0] == 0
    cluster.check_agreement()
