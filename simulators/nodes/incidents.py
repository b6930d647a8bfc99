"""Judges `coord explain`: a seed draws one fault, and the rules must find its kind and its node in the logs.

python -m simulators.nodes.incidents --seeds 2000:2216
"""

from __future__ import annotations

import json
import random
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import trio
from attrs import define, field

from coord.errors import CoordError
from coord.observe.explain.event import parse_time, show_time
from coord.observe.explain.explainer import Explainer
from coord.observe.log import Log, LogContext
from coord.observe.output import MemoryOutput
from coord.protocol.ops import Method
from coord.testing.cluster import Cluster, State, open_cluster
from coord.testing.deterministic import run_seeded
from coord.testing.sim.network import SimNetwork
from coord.testing.sim.node import SimClient, peer_url
from coord.transport.link import Link, LinkFailed
from simulators.nodes.operator import Operator
from simulators.seeds import Show, play

Verdict = list[tuple[str, str | None]]
"""The kind and the node of each incident."""
Line = dict[str, Any]
_EPOCH_S: Final = 1_800_000_000
_QUOTA_BYTES: Final = 400_000


@define(eq=False)
class Scene:
    """A cluster under load. Its members write real logs, at level info.

    `server/` is not simulated, so a fault writes the lines that a real process writes there.
    """

    randomness: random.Random
    cluster: Cluster = field(init=False)
    victim: str = ""
    length_s: float = 0.0
    outputs: list[MemoryOutput] = field(factory=list)
    logs: dict[str, Log] = field(factory=dict)
    value_bytes: int = 100

    @property
    def others(self) -> list[str]:
        """All members but the victim."""
        return [name for name in self.cluster.names if name != self.victim]

    def trace(self, what: str, /, **fields: Any) -> None:
        """Write a node's event into the log of its process."""
        name, _, event = what.partition(": ")
        if event:
            self.logs[name](event, **fields)
        elif what == "start":
            name = fields["member"]
            self.outputs.append(MemoryOutput())
            self.logs[name] = Log(
                self.outputs[-1], now_ns=lambda: int((_EPOCH_S + trio.current_time()) * 1e9), clock=trio.current_time
            )
            self.logs[name].context = lambda: self._context(name)

    def _context(self, name: str) -> LogContext:
        node = self.cluster.members[name].node if hasattr(self, "cluster") else None
        return LogContext(name, 0, node.raft_term if node else 0)

    async def load(self) -> None:
        """Write through all members, and let the logs end their conditions."""
        while True:
            await trio.sleep(0.2)
            for name in (up := self.cluster.in_state(State.UP)):
                self.logs[name].pump()
            if up and (node := self.cluster.members[self.randomness.choice(up)].node):
                with trio.move_on_after(0.2), suppress(CoordError):
                    await SimClient(node).put(b"k%d" % self.randomness.randrange(20), bytes(self.value_bytes))

    async def last(self) -> None:
        """Wait while the fault lasts."""
        await trio.sleep(self.length_s)


async def _die(scene: Scene) -> Verdict:
    await scene.cluster.kill(scene.victim, power=scene.randomness.random() < 0.5)
    await scene.last()
    if scene.randomness.random() < 0.7:
        await scene.cluster.start(scene.victim)
    return [("member_died", scene.victim)]


async def _pause(scene: Scene) -> Verdict:
    scene.cluster.pause(scene.victim)
    await scene.last()
    scene.cluster.resume(scene.victim)
    scene.logs[scene.victim]("loop.wake.delayed", ms=scene.length_s * 1000)
    return [("member_paused", scene.victim)]


async def _restart(scene: Scene) -> Verdict:
    member = scene.cluster.members[scene.victim]
    scene.logs[scene.victim]("node.shutdown.started", reason="SIGTERM")
    await member.host.shut_down(scene.cluster.node(scene.victim))
    # As in a real process, the tasks end before the sockets do.
    member.scope.cancel()
    await member.ended.wait()
    await scene.cluster.kill(scene.victim, power=False)
    await scene.last()
    await scene.cluster.start(scene.victim)
    return [("member_restarted", scene.victim)]


async def _partition(scene: Scene) -> Verdict:
    is_pair = len(scene.others) > 2 and scene.randomness.random() < 0.3
    side = [scene.victim, *scene.others[:is_pair]]
    scene.cluster.partition(side, scene.others[is_pair:])
    await scene.last()
    scene.cluster.heal()
    return [("partition", None if is_pair else scene.victim)]


async def _one_way(scene: Scene) -> Verdict:
    victim, other = scene.victim, scene.randomness.choice(scene.others)
    shapes = [(victim, other)], [(victim, one) for one in scene.others], [(one, victim) for one in scene.others]
    for sender, receiver in scene.randomness.choice(shapes):
        scene.cluster.cut(sender, receiver)
    await scene.last()
    scene.cluster.heal()
    return [("one_way_link", victim)]


async def _lose_quorum(scene: Scene) -> Verdict:
    victims = [scene.victim, *scene.others[: len(scene.others) // 2]]
    for name in victims:
        await scene.cluster.kill(name)
    await scene.last()
    async with trio.open_nursery() as nursery:
        for name in victims:
            nursery.start_soon(scene.cluster.start, name)
    return [("quorum_lost", None), *(("member_died", name) for name in victims)]


async def _slow_disk(scene: Scene) -> Verdict:
    scene.cluster.slow_disk(scene.victim, scene.randomness.uniform(0.8, 3.0), log_only=scene.randomness.random() < 0.5)
    await scene.last()
    scene.cluster.slow_disk(scene.victim)
    return [("slow_disk", scene.victim)]


async def _fill_disk(scene: Scene) -> Verdict:
    host = scene.cluster.members[scene.victim].host
    host.disk.capacity_bytes, scene.value_bytes = 0, 8_000
    await scene.last()
    host.disk.capacity_bytes, scene.value_bytes = None, 100
    return [("disk_full", scene.victim)]


async def _fill_quota(scene: Scene) -> Verdict:
    client = SimClient(scene.cluster.node(scene.victim))
    with suppress(CoordError):
        for number in range(40):
            await client.put(b"large%d" % number, bytes(_QUOTA_BYTES // 25))
    await scene.last()
    return [("quota_full", None)]


async def _lose_lock(scene: Scene) -> Verdict:
    async def hold() -> None:
        with suppress(CoordError):
            async with scene.cluster.client() as client, client.session(2) as session, session.lock("report"):
                await trio.sleep_forever()

    scene.cluster.launch("job", hold)
    await trio.sleep(1)
    await scene.cluster.kill("job")
    await scene.last()
    return [("lock_lost", None)]


async def _roll_back(scene: Scene) -> Verdict:
    copy = scene.cluster.members[scene.victim].host.image()
    await scene.last()
    await scene.cluster.kill(scene.victim)
    scene.cluster.put_back(scene.victim, copy)
    await trio.sleep(scene.randomness.uniform(0, 2))
    await scene.cluster.start(scene.victim)
    return [("disk_rollback", scene.victim)]


async def _expire_certificate(scene: Scene) -> Verdict:
    """The network has no TLS, so dials fail with the texts of a real handshake."""
    network, dial = scene.cluster.network, SimNetwork.dial

    async def refuse(self: SimNetwork, name: str, url: str, *rest: Any) -> Link:
        if url == peer_url(scene.victim):
            raise LinkFailed(f"{url}: the certificate of the other side has expired: renew it there")
        if name == scene.victim:
            raise LinkFailed(f"{url}: the certificate in peer.crt has expired: renew it")
        return await dial(self, name, url, *rest)

    setattr(SimNetwork, "dial", refuse)  # noqa: B010
    try:
        for other in scene.others:
            network.reset(scene.victim, other)
        await scene.last()
    finally:
        setattr(SimNetwork, "dial", dial)  # noqa: B010
    return [("tls_refused", scene.victim)]


async def _read_slowly(scene: Scene) -> Verdict:
    reader = SimClient(scene.cluster.node(scene.victim))
    await reader.request(Method.WATCH_CREATE, [b"k", b"l"])
    reader.slow = True
    await scene.last()
    reader.slow = False
    return [("slow_reader", None)]


async def _stay_healthy(scene: Scene) -> Verdict:
    """Compact, move the leader, add a member that needs a snapshot, and remove one."""
    operator = Operator(scene.cluster, scene.randomness, lambda: False)
    async with scene.cluster.client() as client:
        await client.compact([await client.put("key", b"%d" % number) for number in range(60)][-1])
    await operator.move(scene.randomness.choice(scene.others))
    await trio.sleep(1)
    await operator.add(scene.cluster.new_name())
    await operator.remove(scene.victim)
    return []


FAULTS: Final[dict[str, Callable[[Scene], Awaitable[Verdict]]]] = {
    "healthy": _stay_healthy,
    "member_died": _die,
    "member_paused": _pause,
    "member_restarted": _restart,
    "partition": _partition,
    "one_way_link": _one_way,
    "quorum_lost": _lose_quorum,
    "slow_disk": _slow_disk,
    "disk_full": _fill_disk,
    "quota_full": _fill_quota,
    "lock_lost": _lose_lock,
    "disk_rollback": _roll_back,
    "tls_refused": _expire_certificate,
    "slow_reader": _read_slowly,
}


async def _play(scene: Scene, seed: int, kind: str) -> Verdict:
    randomness = scene.randomness
    options: dict[str, Any] = {
        "catch_up_entries": 10,
        **({"quota_bytes": _QUOTA_BYTES} if kind == "quota_full" else {}),
    }
    async with open_cluster(randomness.choice((3, 3, 5)), seed=seed, trace=scene.trace, **options) as cluster:
        scene.cluster, cluster.network.handshake_timeout_s = cluster, 1.9
        async with trio.open_nursery() as nursery:
            nursery.start_soon(scene.load)
            await trio.sleep(randomness.uniform(2, 3))
            leader = await cluster.leader()
            followers = [name for name in cluster.names if name != leader]
            scene.victim = leader if randomness.random() < 0.5 else randomness.choice(followers)
            scene.length_s = randomness.uniform(3, 9)
            verdict = await FAULTS[kind](scene)
            await trio.sleep(3)
            nursery.cancel_scope.cancel()
    return verdict


def _explain(lines: list[Line], show: Show | None = None) -> Counter[tuple[str, str | None]]:
    explainer = Explainer()
    for line in lines:
        explainer.feed(line)
    incidents = explainer.incidents()
    for incident in incidents if show else ():
        print(incident.kind, incident.summary)
    return Counter((incident.kind, incident.node) for incident in incidents)


@define
class Report:
    """`happened` counts the ways of reading the logs that gave exactly the drawn incidents."""

    text: str
    found: list[str]
    happened: Counter[str]

    def __str__(self) -> str:
        return self.text


def run(seed: int, show: Show | None = None) -> Report:
    """Play a seed. Explain its logs as they are, with clocks that differ by minutes, and without one log."""
    kind, scene = list(FAULTS)[seed % len(FAULTS)], Scene(random.Random(seed))
    drawn = Counter(run_seeded(seed, lambda: _play(scene, seed, kind)))
    lines: list[Line] = [json.loads(line) for output in scene.outputs for line in output.lines]
    for line in sorted(lines, key=lambda line: line["ts"]) if show else ():
        print(*line.values())
    skews = {name: scene.randomness.uniform(-300, 300) for name in scene.logs}
    missing = scene.randomness.choice(list(scene.logs))
    found = {
        "right": _explain(lines, show),
        "right with skewed clocks": _explain(
            [{**line, "ts": show_time((parse_time(line["ts"]) or 0) + skews[line["node"]])} for line in lines]
        ),
        "right without a log": _explain([line for line in lines if line["node"] != missing]),
    }
    group = "faults" if drawn else "healthy"
    happened = Counter([group, *(f"{group} {way}" for way, verdict in found.items() if verdict == drawn)])
    wrong = [f"not {way}: {list(verdict.elements())}" for way, verdict in found.items() if verdict != drawn]
    text = f"seed {seed}: {kind} of {scene.victim} for {scene.length_s:.1f} s, without {missing}. {'; '.join(wrong)}"
    return Report(text, [f"drawn: {list(drawn)}"] if found["right"] != drawn else [], happened)


if __name__ == "__main__":
    sys.exit(play(None, run, (), 0) > 0)
