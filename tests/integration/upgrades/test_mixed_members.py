"""Members of two releases: a new member of one release joins a leader of the other, and gets its state from it."""

from __future__ import annotations

import pytest

import coord
from bench.launcher import until
from tests.integration.conftest import MakeCluster
from tests.integration.nodes.test_membership import CHANGE_TIMEOUT_S, members, votes
from tests.integration.nodes.test_three_nodes import outgrow_the_log
from tests.integration.processes import ProcessCluster
from tests.integration.releases import TODAY, Release

pytestmark = pytest.mark.slow


def join(cluster: ProcessCluster, name: str, release: Release, leader: str) -> None:
    """Let a new member of a release join while `leader` leads and sends it the state."""
    present = ",".join(f"{node.name}={node.peer_url}" for node in cluster.nodes.values())
    with coord.connect_sync(cluster.endpoints, timeout=CHANGE_TIMEOUT_S) as client:
        client.move_leader(members(cluster)[leader].id)
        node = cluster.add(name, present)
        client.member_add([node.peer_url])
    release.put_on(node)
    node.start()
    node.wait_for_event("snapshot.state.installed")
    until(lambda: votes(cluster, name), CHANGE_TIMEOUT_S, f"{name} votes")


@pytest.mark.nightly
def test_members_of_either_release_join_while_the_other_one_leads(make_cluster: MakeCluster, last: Release) -> None:
    cluster = make_cluster()
    for name in ("n1", "n3"):
        last.put_on(cluster[name])
    cluster.start()
    outgrow_the_log(cluster)
    join(cluster, "n4", last, leader="n2")
    join(cluster, "n5", TODAY, leader="n1")
    cluster.check_agreement()
