"""A node with another identity, or one that lost data, is rejected with a text that says what to do (S1, S2)."""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import coord
from bench.launcher import START_TIMEOUT_S, free_port, until
from tests.integration.cluster import EVENT_TIMEOUT_S, NodeProcess
from tests.integration.monitoring.test_process_lifecycle import refusal
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow


def remedy(node: NodeProcess) -> str:
    """Return the reason that the log gives for a rejected node, whether the node ended or not."""

    def find() -> str:
        refused = [line["reason"] for line in node.events("peer.link.refused")]
        return "".join(refused + [line["error"] for line in node.events("node.process.failed")])

    found: str = until(find, EVENT_TIMEOUT_S, f"{node.name} is refused")
    return found


@pytest.mark.nightly
def test_a_restarted_node_keeps_its_identity(cluster: ProcessCluster) -> None:
    before = {name: cluster.status(name).header.member_id for name in cluster.nodes}  # type: ignore[union-attr]
    cluster.stop()
    cluster.start()
    assert {name: cluster.status(name).header.member_id for name in cluster.nodes} == before  # type: ignore[union-attr]
    assert [node.events("node.identity.loaded")[0]["boot"] for node in cluster.nodes.values()] == [2, 2, 2]
    cluster.check_agreement()


def test_a_wiped_directory_is_refused_with_a_remedy_that_works(cluster: ProcessCluster) -> None:
    """The node could vote again, or contradict what it acknowledged and has forgotten.

    The remedy is to remove the member, empty its directory, and add it again. Then it is a member like the others,
    under a new id.
    """
    revision = cluster.put("kept")
    lost = cluster.status("n3")
    assert lost is not None
    cluster["n3"].kill()
    cluster.wipe("n3")
    cluster["n3"].spawn()
    advice = remedy(cluster["n3"])
    assert "coord member remove" in advice
    assert "coord member add" in advice
    cluster.put("served meanwhile")

    cluster["n3"].note("fails")  # the kill can come before its own exit
    cluster["n3"].cleanup()
    cluster.wipe("n3")
    with coord.connect_sync(cluster.endpoints, timeout=30) as client:
        client.member_remove(lost.header.member_id)
        client.member_add([cluster["n3"].peer_url])
        cluster["n3"].start("--initial-cluster-state=existing")
        until(lambda: all(not row.is_learner for row in client.member_list().members), EVENT_TIMEOUT_S, "n3 votes")
        members = {member.name: member for member in client.member_list().members}
    assert members.keys() == {"n1", "n2", "n3"}
    assert members["n3"].id != lost.header.member_id
    assert cluster.check_agreement() > revision
    cluster["n1"].kill()
    cluster.put("n3 counts in the quorum")
    cluster["n1"].start()
    cluster.check_agreement()


def back_up(node: NodeProcess, backup: Path) -> None:
    """Copy a running member's disk after all its writes, because files copied one by one are not of one moment."""
    time.sleep(1.5)
    shutil.copytree(node.data, backup, ignore=shutil.ignore_patterns("lock", "*.part"))


def roll_back(node: NodeProcess, backup: Path) -> None:
    """Roll a member's disk back to an older copy, as a hypervisor does with a snapshot."""
    node.kill()
    shutil.rmtree(node.data)
    shutil.copytree(backup, node.data)
    node.note("put back")


def lead(cluster: ProcessCluster, name: str) -> None:
    """Make a member the leader, so that it knows what the others acknowledge."""
    with coord.connect_sync(cluster.endpoints, timeout=30) as client:
        client.move_leader(next(member.id for member in client.member_list().members if member.name == name))


def test_a_member_with_a_rolled_back_disk_rejoins_by_itself(cluster: ProcessCluster, tmp_path: Path) -> None:
    lead(cluster, "n1")
    back_up(cluster["n3"], tmp_path / "backup")
    for number in range(5):
        cluster.put(f"since/{number}")
    roll_back(cluster["n3"], tmp_path / "backup")
    cluster["n3"].spawn()
    cluster["n3"].wait_for_event("node.past.lost")
    cluster["n3"].wait_for_event("node.past.regained")
    cluster.check_agreement()


@pytest.mark.nightly
def test_a_member_with_a_rolled_back_disk_does_not_vote(cluster: ProcessCluster, tmp_path: Path) -> None:
    """One member is away while two others acknowledge writes. One of the two forgets them, and the other dies."""
    lead(cluster, "n2")
    back_up(cluster["n3"], tmp_path / "backup")
    cluster["n1"].kill()
    for number in range(5):
        cluster.put(f"acknowledged/{number}")
    roll_back(cluster["n3"], tmp_path / "backup")
    cluster["n3"].spawn()
    cluster["n3"].wait_for_event("node.past.lost")
    cluster["n2"].kill()
    cluster["n3"].kill()
    for name in ("n1", "n3"):
        cluster[name].spawn()
    cluster["n3"].wait_for_event("cluster.leader.missing")
    status, checks = cluster["n3"].http("/readyz?verbose")
    assert status != 200
    assert "n3 does not vote, because its disk was rolled back to an older copy" in checks
    # Before n1 is reached, the message names n1 too.
    remedy = "it recovers by itself once the other members have a leader: start n2"
    until(lambda: remedy in cluster["n3"].http("/readyz?verbose")[1], EVENT_TIMEOUT_S, remedy)
    why = "n1 waits for n2: n3 does not count toward a quorum"
    until(lambda: why in cluster["n1"].http("/readyz?verbose")[1], EVENT_TIMEOUT_S, why)
    cluster["n2"].start()
    assert cluster.check_agreement()
    with coord.connect_sync(cluster.endpoints, timeout=30) as client:
        assert client.get("acknowledged/4") is not None


@pytest.mark.nightly
def test_a_member_at_a_new_address_logs_how_to_update_its_peer_url(cluster: ProcessCluster) -> None:
    """The others answer it, but call its old address. Without the message it would wait for a leader forever."""
    node = cluster["n3"]
    node.terminate()
    node.peer_port = free_port()
    node.flags = ()
    node.spawn()
    missing = node.wait_for_event("cluster.leader.missing")
    [member] = re.findall(r"coord member update ([0-9a-f]+) --peer-urls", missing["reason"])
    with coord.connect_sync(cluster["n1"].endpoint, timeout=30) as client:
        client.member_update(int(member, 16), [node.peer_url])
    cluster.check_agreement()


@pytest.mark.nightly
def test_a_node_with_other_flags_is_refused(make_cluster: Callable[..., ProcessCluster]) -> None:
    """In any order of starts: the node ends if it finds a cluster, and otherwise runs on without being accepted."""
    cluster = make_cluster()
    for name in ("n1", "n2"):
        cluster[name].spawn()
    cluster["n3"].spawn("--initial-cluster-token=another")
    assert "--initial-cluster-token" in remedy(cluster["n3"])
    cluster.leader()


@pytest.mark.nightly
def test_another_members_directory_is_refused(cluster: ProcessCluster) -> None:
    cluster["n2"].kill()
    cluster["n3"].kill()
    cluster.wipe("n3")
    shutil.copytree(cluster["n2"].data, cluster["n3"].data)
    assert "set --name and the peer URLs back to their previous values" in refusal(cluster["n3"])


@pytest.mark.nightly
def test_a_second_process_on_a_members_directory_is_refused(cluster: ProcessCluster, tmp_path: Path) -> None:
    other = tmp_path / "other"
    other.mkdir()
    second = NodeProcess(other, "n1", advertised_port=cluster["n1"].peer_port, flags=cluster["n1"].flags)
    (other / "data").symlink_to(cluster["n1"].data)
    assert f"is in use by process {cluster['n1'].pid}" in refusal(second)
    cluster.check_agreement()


CopyOf = Callable[[NodeProcess], NodeProcess]


@pytest.fixture
def copy_of(tmp_path: Path) -> Iterator[CopyOf]:
    """Yield a function that copies a member's current directory, to start it with the member's flags on other ports."""
    copies: list[NodeProcess] = []

    def copy(node: NodeProcess) -> NodeProcess:
        directory = tmp_path / f"copy{len(copies)}"
        directory.mkdir()
        shutil.copytree(node.data, directory / "data", ignore=shutil.ignore_patterns("lock", "*.part", "wal"))
        # The log comes last. A log that is older than its store is refused for that.
        shutil.copytree(node.data / "wal", directory / "data/wal")
        copies.append(NodeProcess(directory, node.name, advertised_port=node.peer_port, flags=node.flags))
        return copies[-1]

    yield copy
    for made in copies:
        made.cleanup()


def check_refused(copy: NodeProcess, member: NodeProcess) -> None:
    """Check that the copy ends by itself and the member lives, and that each log has the other one's address."""
    assert copy.process is not None
    assert copy.process.wait(START_TIMEOUT_S) == 1
    [failed] = copy.events("node.process.failed")
    assert f"is already running at {member.peer_url}" in failed["error"]
    assert member.process is not None
    assert member.process.poll() is None
    address = member.wait_for_event("peer.member.copied")["address"]
    assert f"127.0.0.1:{copy.peer_port}" in address
    assert copy.endpoint in address


@pytest.mark.nightly
def test_copies_of_running_members_at_other_addresses_are_refused(cluster: ProcessCluster, copy_of: CopyOf) -> None:
    """This happens when virtual machines are cloned. All three members live on and keep their quorum."""
    cluster.put("kept")
    copies = {name: copy_of(node) for name, node in cluster.nodes.items()}
    for copy in copies.values():
        copy.spawn()
    for name, copy in copies.items():
        check_refused(copy, cluster[name])
    cluster.check_agreement()


@pytest.mark.nightly
def test_a_copy_of_a_single_node_is_refused(make_cluster: Callable[..., ProcessCluster], copy_of: CopyOf) -> None:
    """No other member can reject it, and clients would write to either of the two."""
    cluster = make_cluster(size=1)
    cluster.start()
    cluster.put("kept")
    copy = copy_of(cluster["n1"])
    copy.spawn()
    check_refused(copy, cluster["n1"])
    cluster["n1"].kill()
    cluster["n1"].start()
    cluster.check_agreement()
