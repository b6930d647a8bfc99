"""Members are added and removed under load without a failed write, through the client and the command line."""

from __future__ import annotations

from collections.abc import Callable

import pytest

import coord
from bench.launcher import STOP_TIMEOUT_S, free_port, until
from coord.protocol.entries import Member
from tests.integration.load import ClusterLoad
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow

CHANGE_TIMEOUT_S = 90.0
MakeCluster = Callable[..., ProcessCluster]


def members(cluster: ProcessCluster) -> dict[str, Member]:
    """Return the members by name. A member that never started has no name."""
    with coord.connect_sync(cluster.endpoints, timeout=CHANGE_TIMEOUT_S) as client:
        return {member.name: member for member in client.member_list().members}


def votes(cluster: ProcessCluster, name: str) -> bool:
    member = members(cluster).get(name)
    return member is not None and not member.is_learner


def add(cluster: ProcessCluster, name: str, client_port: int = 0) -> None:
    """Add a member, start it, and wait until it votes."""
    present = ",".join(f"{node.name}={node.peer_url}" for node in cluster.nodes.values())
    with coord.connect_sync(cluster.endpoints, timeout=CHANGE_TIMEOUT_S) as client:
        node = cluster.add(name, present, client_port)
        client.member_add([node.peer_url])
    node.start()
    until(lambda: votes(cluster, name), CHANGE_TIMEOUT_S, f"{name} votes")


def remove(cluster: ProcessCluster, *names: str) -> None:
    """Remove members in one step. Their nodes end cleanly by themselves."""
    found = members(cluster)
    with coord.connect_sync(cluster.endpoints, timeout=CHANGE_TIMEOUT_S) as client:
        client.member_remove(*(found[name].id for name in names))
    for name in names:
        node = cluster[name]
        assert node.process is not None
        assert node.process.wait(STOP_TIMEOUT_S) == 0
        assert node.events("node.membership.ended")
        del cluster.nodes[name]


@pytest.mark.nightly
def test_a_cluster_grows_from_one_to_five_and_shrinks_without_a_failed_write(make_cluster: MakeCluster) -> None:
    """Clients have all endpoints from the start. Future members refuse connections, and removed members close them."""
    cluster = make_cluster(1)
    cluster.start()
    ports = {f"n{number}": free_port() for number in range(2, 6)}
    every = ",".join([cluster.endpoints, *(f"127.0.0.1:{port}" for port in ports.values())])
    load = ClusterLoad(every, connections=5, writers=4, timeout_s=10.0)
    load.start()
    try:
        load.wait_for_writes(50)
        for name, port in ports.items():
            add(cluster, name, port)
            load.wait_for_writes(20)
        cluster.check_agreement()
        for _ in range(2):
            leader = cluster.leader()
            other = cluster.followers()[0]
            remove(cluster, leader, other)
            load.wait_for_writes(20)
    finally:
        load.stop()
    assert not load.errors, (load.errors, load.longest)
    assert members(cluster).keys() == cluster.nodes.keys()
    assert len(cluster.nodes) == 1
    load.check()


@pytest.mark.nightly
@pytest.mark.parametrize("size", [1, 3])
def test_founding_members_move_to_other_addresses_one_after_the_other(make_cluster: MakeCluster, size: int) -> None:
    """The members keep their ids, which follow from their first URLs."""
    cluster = make_cluster(size)
    cluster.start()
    revision = cluster.put("kept")
    before = members(cluster)
    for name, node in cluster.nodes.items():
        if size > 1:
            assert node.terminate() == 0
        node.peer_port = free_port()
        with coord.connect_sync(cluster.endpoints, timeout=CHANGE_TIMEOUT_S) as client:
            client.member_update(before[name].id, [node.peer_url])
        if size == 1:
            assert node.terminate() == 0
        node.flags = ()
        node.start()
    after = members(cluster)
    assert {name: member.id for name, member in after.items()} == {name: member.id for name, member in before.items()}
    assert {name: list(member.peer_urls) for name, member in after.items()} == {
        name: [node.peer_url] for name, node in cluster.nodes.items()
    }
    assert cluster.check_agreement() > revision
