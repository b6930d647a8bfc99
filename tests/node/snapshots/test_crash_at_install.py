"""Power loss at every point of a snapshot's installation.

The member must find a consistent state that has everything it acknowledged. It must also catch up after its restart.

A member that was away for long gets a snapshot while the others go on. The test takes images of what a power loss would
leave: at every change of the member's disk, and around every step of its store.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import pytest
import trio
from attrs import define, field

from coord.node.node import Node
from coord.protocol.ops import Op
from coord.protocol.peer.messages import AppendReply, RaftMessage, VoteReply
from coord.raft.types import Entry, HardState
from coord.testing.sim.node import SimHost
from tests.long_runs import long_run
from tests.node.cluster_rig import ClusterRig, play_on_cluster
from tests.node.test_crash_points import IMAGES, Moment, check, states_by_index

pytestmark = pytest.mark.slow

POINTS = 120
"""The number of points at which the power may fail. The installation ends well before the last one."""
SETTINGS: dict[str, Any] = {"segment_bytes": 16 * 1024, "options": {"catch_up_entries": 10, "catch_up_entries_max": 10}}
"""These settings keep the log of a member short. In real use it is long."""
Observer = Callable[[str], None]


class WatchedEngine:
    """A store's engine that reports before and after each change to what a power loss would leave."""

    def __init__(self, engine: Any, observe: Observer) -> None:
        self._engine = engine
        self._observe = observe

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._engine, name)
        if name not in ("commit", "sync", "switch"):
            return found

        def observed(*arguments: Any) -> Any:
            self._observe(f"before a {name} of the store")
            result = found(*arguments)
            self._observe(f"after a {name} of the store")
            return result

        return observed

    def switch_steps(self) -> Any:
        yield self.switch

    def stage(self) -> Any:
        self._observe("before a stage of the store")
        return _WatchedStage(self._engine.stage(), self._observe)


class _WatchedStage:
    def __init__(self, stage: Any, observe: Observer) -> None:
        self._stage = stage
        self._observe = observe

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stage, name)

    def finish(self, index: int, term: int) -> None:
        self._observe("before the end of a stage")
        self._stage.finish(index, term)
        self._observe("after the end of a stage")


@define
class Follower:
    """Records what a member wrote to its log, and what it acknowledged."""

    entries: dict[int, Entry]
    observe: Observer
    index: int = 0
    term: int = 0

    def follow(self, host: SimHost, node: Node) -> None:
        handlers = node.consensus.handlers
        writer = node.log_writer
        to_log = handlers.to_log

        def record(entries: Sequence[Entry], state: HardState, messages: Sequence[RaftMessage]) -> None:
            self.entries.update({entry[0]: entry for entry in entries})
            to_log(entries, state, messages)

        handlers.to_log = record
        handlers.send = self._noting(handlers.send)
        writer.send = self._noting(writer.send)
        host.disk.observer = self.observe
        host.store.engine = WatchedEngine(host.store.engine, self.observe)

    def _noting(self, send: Callable[[Sequence[Any]], None]) -> Callable[[Sequence[Any]], None]:
        def noting(messages: Sequence[Any]) -> None:
            self._note(messages)
            send(messages)

        return noting

    def _note(self, messages: Sequence[Any]) -> None:
        for message in messages:
            if isinstance(message, AppendReply) and not message.is_rejected:
                self.index = max(self.index, message.index)
                self.term = max(self.term, message.term)
            elif isinstance(message, VoteReply) and not message.refusal and not message.is_pre:
                self.term = max(self.term, message.term)


@define
class InstallScenario:
    """One member is away during many writes, comes back, and gets a snapshot under load."""

    observe: Callable[[ClusterRig, str], None]
    """Called at every point of the member that was away."""
    until_back: Callable[[ClusterRig], Awaitable[None]]
    entries: dict[int, Entry] = field(factory=dict)
    away: str = ""
    follower: Follower = field(init=False)

    async def play(self, cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        for node in cluster.nodes.values():
            self._record(node)
        self.away = cluster.followers()[0]
        await cluster.client(leader).put(b"before", b"v")
        await cluster.agree()
        await cluster.kill(self.away)
        assert await cluster.leader() == leader
        await self._write(cluster, leader, range(150))
        self.follower = Follower(self.entries, lambda where: self.observe(cluster, where))
        host = cluster.hosts[self.away]
        host.settings.on_node = lambda name, node: self.follower.follow(host, node)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write, cluster, leader, range(150, 300))
            await cluster.start(self.away)
            await self.until_back(cluster)

    def _record(self, node: Node) -> None:
        log = node.raft.log
        self.entries.update({entry[0]: entry for entry in log.slice(log.base_index + 1, log.last_index)})
        to_log = node.consensus.handlers.to_log

        def record(entries: Sequence[Entry], state: HardState, messages: Sequence[RaftMessage]) -> None:
            self.entries.update({entry[0]: entry for entry in entries})
            to_log(entries, state, messages)

        node.consensus.handlers.to_log = record

    @staticmethod
    async def _write(cluster: ClusterRig, leader: str, numbers: range) -> None:
        client = cluster.client(leader)
        lease = 0
        for number in numbers:
            if number % 40 == 0:
                lease, _ = await client.write(Op.LEASE_GRANT, [3600])
            await client.put(b"k%02d" % (number % 50), b"v" * 300, lease if number % 2 else 0)
            if number % 30 == 29:
                await client.write(Op.COMPACT, [cluster.nodes[leader].revision - 10, False])
            await trio.sleep(0.01)


async def agree_for_a_while(cluster: ClusterRig) -> None:
    await cluster.agree()
    await trio.sleep(2)


@pytest.mark.nightly
def test_every_crash_point_of_an_installation_recovers() -> None:
    moments: list[tuple[Moment, int]] = []

    def take(cluster: ClusterRig, where: str) -> None:
        follower = scenario.follower
        for _ in range(IMAGES):
            image = cluster.hosts[scenario.away].image()
            image.settings.on_node = lambda name, node: None
            moments.append((Moment(where, image, follower.index), follower.term))

    scenario = InstallScenario(take, agree_for_a_while)
    cluster = play_on_cluster(scenario.play, **SETTINGS)
    log = cluster.hosts[scenario.away].log
    assert log.of("snapshot.state.installed")
    states = states_by_index(scenario.entries)
    for moment, term in moments:
        check(moment, scenario.entries, states)
        assert moment.host.recover(moment.host.workers()).raft.term >= term
    seen = {moment.where for moment, _ in moments}
    assert {"before a switch of the store", "after the end of a stage"} <= seen
    assert len(moments) > 300


def points() -> list[Any]:
    """Return the points where the power fails: around the installation and some later ones; all in `make sim`."""
    few = (8, 12, 13, 14, 15, 16, 17, 18, 40, 90)
    # Any seed selects one of them.
    more = [(seed - 1) % POINTS + 1 for seed in long_run(range(1, POINTS + 1))]
    return [*few, *(pytest.param(at, marks=pytest.mark.sim) for at in more if at not in few)]


@pytest.mark.parametrize("at", points())
def test_a_member_that_lost_power_in_an_installation_catches_up(at: int) -> None:
    images: list[SimHost] = []
    lost = trio.Event()
    count = 0

    def observe(cluster: ClusterRig, where: str) -> None:
        nonlocal count
        count += 1
        if count == at:
            host = cluster.hosts[scenario.away]
            # Nothing leaves it from here on.
            cluster.network.stop(scenario.away)
            images.append(host.image())
            lost.set()

    async def come_back(cluster: ClusterRig) -> None:
        await lost.wait()
        await cluster.kill(scenario.away)
        image = cluster.hosts[scenario.away] = images[0]
        image.settings.on_node = lambda name, node: None
        await cluster.start(scenario.away)
        await cluster.agree()
        client = cluster.client(scenario.away)
        await client.put(b"after", b"v")
        await cluster.agree()
        assert await client.get(b"before") == b"v"

    scenario = InstallScenario(observe, come_back)
    play_on_cluster(scenario.play, **SETTINGS)
    assert lost.is_set()
