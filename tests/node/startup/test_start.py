"""The guards of a start hold, and the member says what it waits for."""

from __future__ import annotations

import random

import pytest
import trio
import trio.lowlevel
from attrs import evolve

from coord.protocol.peer.release import OWN
from coord.testing.deterministic import run_traced
from coord.testing.sim.node import SimHost
from simulators.nodes import starts
from simulators.nodes.site import Report, Site
from tests.node.cluster_rig import ClusterRig, play_on_cluster

WAITS = {
    starts.most_disks_are_lost_in_an_outage: ("empty", "every initial member reports that it has no data"),
    starts.empty_members_start_first: ("restored", "created a separate cluster"),
    starts.old_pair_boots: ("stopped", "has stopped serving"),
}


@pytest.mark.slow
@pytest.mark.parametrize("story", starts.STORIES, ids=lambda story: story.__name__)
def test_a_race_is_prevented_at_a_round_trip_of_250_ms(story, monkeypatch: pytest.MonkeyPatch) -> None:
    report = Report(1, story.__name__)
    waits = {}
    open_directory = SimHost.open_directory

    def open_and_listen(host: SimHost) -> None:
        open_directory(host)
        host._start.on_wait = lambda why: waits.update({host._start.life_cycle.state: (why, host.log.context())})

    async def main(trace) -> None:
        async with trio.open_nursery() as nursery:
            await story(Site(report, random.Random(1), nursery, trace))
            nursery.cancel_scope.cancel()

    monkeypatch.setattr(SimHost, "open_directory", open_and_listen)
    run_traced(1, main, 120, None)
    assert not report.found
    if story in WAITS:
        state, text = WAITS[story]
        why, context = waits[state]
        assert text in why
        assert state == "empty" or context.cluster


def test_a_single_member_asks_nobody_at_its_first_start() -> None:
    running = []

    async def beside(node) -> None:
        running.append(node.life_cycle.state)

    cluster = play_on_cluster(ClusterRig.joined, names=("n1",), beside=beside)
    assert cluster.network.dialed == 0
    assert running == ["probing"]
    assert cluster.hosts["n1"].log.of("node.state.changed")[0] == {"state": "probing", "before": "starting"}


@pytest.mark.slow
@pytest.mark.parametrize("auto_rejoin", [False, True])
def test_the_log_names_each_state_of_a_start_once(auto_rejoin: bool) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await trio.sleep(2.5)
        states = [line["state"] for line in cluster.hosts["n1"].log.of("node.state.changed")]
        assert states[:3] == ["empty", "starting", "probing"]
        assert states[-1] == "serving"
        assert len(set(states)) == len(states)

    play_on_cluster(scenario, auto_rejoin=auto_rejoin)


def test_one_of_several_voters_does_not_wait_for_its_own_address() -> None:
    """Behind NAT it may not reach that. The others would refuse a clone."""

    async def scenario(cluster: ClusterRig) -> None:
        await trio.sleep(2)
        await cluster.kill("n1")
        cluster.network.cut("n1", "n1")
        with trio.fail_after(1):
            await cluster.start("n1")
        assert cluster.nodes["n1"].cluster_id

    play_on_cluster(scenario)


def test_a_single_voter_runs_raft_only_after_its_probe() -> None:
    running = []

    async def beside(node) -> None:
        running.append(node.life_cycle.state)

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.kill("n1")
        await cluster.start("n1")

    play_on_cluster(scenario, names=("n1",), beside=beside)
    assert running == ["probing", "probing"]


def test_only_auto_rejoin_waits_for_every_founder() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        assert cluster.nodes["n1"].service.state == "replaying"

    play_on_cluster(scenario, start=("n1",), limit_s=5)


def test_the_node_gets_the_release_of_its_start() -> None:
    host = SimHost(1, release=evolve(OWN, name="9.9"))
    assert host.recover(host.workers()).options.release.name == "9.9"


def test_a_recovered_member_forgets_the_directories_of_the_others() -> None:
    async def main(trace) -> None:
        async with trio.open_nursery() as nursery:
            site = Site(Report(1, ""), random.Random(1), nursery, trace)
            await site.kill(*await site.found(2))
            site.recover("n1")
            host = site.machines["n1"].host
            host.open_directory()
            assert host.directory.peers
            host.recover_node(host.workers())
            assert not host.directory.peers

    run_traced(1, main, 60, None)


@pytest.mark.sim
@pytest.mark.parametrize("seed", range(70))
def test_many_seeds(seed: int) -> None:
    assert starts.run_starts(seed).found == []
