"""Three real processes whose links fail: cut, silent, slow, one way only, or reset in the middle of a frame."""

from __future__ import annotations

import random
import time

import pytest

from coord.cli.commands.nodes.dev.fault_proxy import LinkFault
from tests.integration.faults import CUT, HEALTHY, SILENT
from tests.integration.nodes.test_three_nodes import loaded
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow

FAULT_S = 2.5
"""How long a fault lasts: longer than two election timeouts."""
HAS_RELAYS = True


@pytest.fixture
def cluster(shared: ProcessCluster) -> ProcessCluster:
    return shared


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("fault", [CUT, SILENT], ids=["cut", "silent"])
def test_a_leader_that_is_cut_off_is_replaced_and_follows_later(cluster: ProcessCluster, fault: LinkFault) -> None:
    leader = cluster.leader()
    with loaded(cluster) as load:
        cluster.proxies.isolate(leader, fault)
        new = cluster.leader(besides=leader)
        assert new != leader
        load.wait_for_writes(50)
        cluster.proxies.heal()
        load.wait_for_writes(50)
    assert load.longest_gap_s < 6


@pytest.mark.nightly
def test_a_follower_that_is_cut_off_does_not_disrupt_the_cluster(cluster: ProcessCluster) -> None:
    """PreVote: the follower does not raise the term while it is away, and deposes no leader when it returns."""
    leader = cluster.leader()
    away = cluster.followers()[0]
    before = cluster.status(leader)
    with loaded(cluster) as load:
        cluster.proxies.isolate(away, SILENT)
        time.sleep(FAULT_S)
        load.wait_for_writes(20)
        cluster.proxies.heal()
        load.wait_for_writes(50)
    after = cluster.status(leader)
    assert before is not None
    assert after is not None
    assert (after.raft_term, after.leader_id) == (before.raft_term, before.leader_id)


@pytest.mark.nightly
@pytest.mark.parametrize("direction", ["to the leader", "from the leader"])
def test_a_link_that_fails_one_way_leaves_a_cluster_that_serves(cluster: ProcessCluster, direction: str) -> None:
    leader = cluster.leader()
    follower = cluster.followers()[0]
    source, target = (follower, leader) if direction == "to the leader" else (leader, follower)
    with loaded(cluster) as load:
        cluster.proxies.set_link_fault(source, target, SILENT)
        time.sleep(FAULT_S)
        load.wait_for_writes(20)
        cluster.proxies.heal()


@pytest.mark.nightly
def test_slow_links_and_resets_in_the_middle_of_frames(cluster: ProcessCluster) -> None:
    randomness = random.Random(11)
    links = [(source, target) for source in cluster.nodes for target in cluster.nodes if source != target]
    with loaded(cluster) as load:
        for link in links:
            cluster.proxies.set_link_fault(*link, LinkFault(delay_s=0.02))
        load.wait_for_writes(20)
        for _ in range(8):
            link = randomness.choice(links)
            cluster.proxies.set_link_fault(*link, LinkFault(bytes_left=randomness.randrange(20_000)))
            time.sleep(0.1)
            cluster.proxies.set_link_fault(*link, HEALTHY)
        cluster.proxies.heal()
