"""Plays a seed of the node simulator, and keeps the members' logs beside a record of what was done to them.

The plan, the faults, the operator and the restores are those of `simulators.nodes.sim`. Its many clients would take
most of the time and add few lines to a log, so a few slow ones take their place.
"""

from __future__ import annotations

import json
import random
from contextlib import AsyncExitStack, suppress
from typing import Any, Final
from unittest.mock import patch

import trio

from coord.errors import ApiError
from coord.node.node import Node
from coord.observe.event_spec import LONG_STALL_QUIET_S
from coord.observe.recent import RecentEvents
from coord.protocol.ops import Op
from coord.testing.checks.history import History, WatchRecord
from coord.testing.cluster import Cluster, State, open_cluster
from coord.testing.deterministic import fork, run_seeded
from coord.testing.sim.connection import ConnectionLost
from coord.testing.sim.network import SimNetwork
from coord.testing.sim.node import peer_url
from coord.transport.link import Link, LinkFailed
from simulators.checks.progress import ProgressChecker
from simulators.explain.endings import endings
from simulators.explain.holders import CASES_MAX, TTL_S, Holders, leases_noted
from simulators.explain.hosts import EPOCH_S, Recorder
from simulators.explain.record import Action, Line, Run
from simulators.explain.scenes import SCENES, SMALL_QUOTA, Scene, dropped_history, lost_access
from simulators.model.replay import replay
from simulators.nodes import sim
from simulators.nodes.convergence import converge, differences
from simulators.nodes.lasting_faults import LASTING_FAULTS, Degradation, LastingFault
from simulators.nodes.plan import Plan
from simulators.nodes.restores import Disaster, back_up
from simulators.nodes.upgrades.versions import invented_version
from simulators.nodes.workload import Workload
from simulators.nodes.workloads.clients import EVERYTHING, Caller, World
from simulators.nodes.workloads.probes import is_ready


def play(seed: int, fault: str = "") -> Run:
    """Play a seed. Every seventh has a lasting fault, which `fault` may name. Some end with one of the `SCENES`."""
    plan = Plan.of(seed) if seed % 7 else Plan.degraded(seed, fault or tuple(_LASTING)[seed // 7 % len(_LASTING)])
    # With so few writes, members would never need a snapshot.
    plan.options["catch_up_entries"] //= 4
    scene = SCENES[seed % len(SCENES)]
    recorder = Recorder()
    plan.options |= SMALL_QUOTA if scene is dropped_history else {}
    with recorder.hosts(), invented_version(), leases_noted():
        return run_seeded(seed, lambda: _play(plan, scene, recorder))


async def _play(plan: Plan, scene: Scene | None, recorder: Recorder) -> Run:
    randomness = random.Random(plan.seed)
    report = sim.Report(plan)
    with trio.fail_after(sim.DURATION_S_MAX * plan.election_s):
        async with (
            open_cluster(plan.size, seed=plan.seed, trace=recorder, **sim.options_of(plan)) as cluster,
            trio.open_nursery() as nursery,
            AsyncExitStack() as cleanup,
        ):
            # A holder that is killed during a gRPC call leaves a frozen task, for which the nursery would wait forever.
            cleanup.callback(cluster.freezer.thaw_all)
            cluster.network.handshake_timeout_s = 1.9 * plan.election_s
            world = World(cluster.processes, History(), fork(randomness), recorder, trio.current_time() + plan.seconds)
            workload = Workload(plan, cluster, world, nursery)
            nursery.start_soon(_observe, cluster, plan.election_s / 10)
            # The judge takes any compaction of such a store for one that dropped history.
            holders = Holders(cluster, fork(randomness), nursery, not plan.options.get("compacts_before_quota"))
            if "users" in plan.features and "releases" not in plan.features and scene is not lost_access:
                await holders.add_users()
            _start_clients(workload, nursery)
            if plan.election_s == 1:
                nursery.start_soon(holders.play, CASES_MAX // 2, plan.seconds - TTL_S + 8 * bool(plan.lasting_fault))
            disaster = await sim.inject_faults(report, workload, randomness)
            if plan.lasting_fault:
                checker = ProgressChecker(plan.election_s, trio.current_time, report.found, world.happened)
                lasting = Degradation(cluster, fork(randomness), checker, _LASTING[plan.lasting_fault], duration=14)
                await lasting.choose_victims()
                await lasting.play(lambda: None)
            found = await converge(cluster, world) or differences(cluster)
            await trio.sleep(randomness.uniform(1, 3))
            if not found and plan.election_s == 1:
                await (scene(cluster, fork(randomness)) if scene else _calm_cases(holders))
            recorder.actions += _endings(holders, disaster)
            recorder("end", lasting=plan.lasting_fault, election_s=plan.election_s)
            # Nobody knows of a clone, so nobody collects its log.
            known = {name: logs for name, logs in recorder.logs.items() if not name.endswith("-copy")}
            lines = {name: [json.loads(one) for log in known[name] for one in log.output.lines] for name in known}
            kept = {name: _kept(known[name][-1].recent) for name in cluster.in_state(State.UP)}
            actions = list(recorder.actions)
            nursery.cancel_scope.cancel()
    return Run(lines, actions, found, kept)


async def _calm_cases(holders: Holders) -> None:
    """Without a fault, nothing excuses a vague answer."""
    await holders.play(CASES_MAX // 2, 0.5, is_calm=True)
    await trio.sleep(TTL_S)


def _endings(holders: Holders, disaster: Disaster | None) -> list[Action]:
    ledger = holders.cluster.ledger
    before = endings(holders.cases, disaster.lost, disaster.played) if disaster else ()
    return [*before, *endings(holders.cases, ledger, replay(ledger, disaster.model if disaster else None))]


def _kept(recent: RecentEvents) -> list[Line]:
    processes = (*(one.lines for one in recent.earlier), recent.lines)
    return [json.loads(line) for lines in processes for line in lines.values()]


async def _observe(cluster: Cluster, step_s: float) -> None:
    """Record what the members' memory holds, whenever it has changed."""
    known: dict[str, object] = {}
    ledger = cluster.ledger
    count = 0
    while True:
        for member in cluster.processes:
            state = _state_of(member.node) if member.node and member.state is State.UP else None
            if known.get(member.name) != state:
                known[member.name] = state
                cluster.trace("state", member=member.name, state=state)
        ledger, count = cluster.ledger, count if ledger is cluster.ledger else 0
        for index, at in list(ledger.committed_at.items())[count:]:
            cluster.trace("commit", index=index, at=EPOCH_S + at)
        count = len(ledger.committed_at)
        await trio.sleep(step_s)


def _state_of(node: Node) -> dict[str, Any]:
    machine = node.machine
    configuration = node.raft.configuration
    return {
        "cluster": node.cluster_id,
        "is_ready": is_ready(node),
        "leader": node.leader_id,
        "term": node.raft_term,
        "voters": sorted(configuration.voters),
        "blank": sorted(configuration.blank),
        "unlinked": node.readiness.missing(),
        "is_rejoining": node.rejoin.is_rejoining,
        "is_at_quota": node.quota.in_use_bytes >= node.quota.quota_bytes > 0,
        "has_alarm": bool(machine.alarms),
        "disk": node.readiness.disk.problem(),
        "compacted": machine.compact_revision if node.options.compacts_before_quota else 0,
        "applied": machine.applied_index,
    }


def _start_clients(workload: Workload, nursery: trio.Nursery) -> None:
    plan = workload.plan
    world = workload.world

    def caller(name: str) -> Caller:
        return Caller(name, world, fork(world.randomness), workload.cluster.login.name)

    nursery.start_soon(_write, caller("writer"), plan.election_s)
    if plan.watchers > 2:
        nursery.start_soon(_read_slowly, caller("reader"))
    if "restore" in plan.features:
        nursery.start_soon(back_up, caller("backup"), workload.cluster, workload.backups)


async def _write(caller: Caller, election_s: float) -> None:
    while True:
        await trio.sleep(caller.randomness.uniform(0.1, 0.5) * election_s)
        value = caller.randomness.randbytes(600)
        await caller.write(Op.PUT, [b"k%d" % caller.randomness.randrange(20), value], exactly_once=False)


async def _read_slowly(caller: Caller) -> None:
    await trio.sleep(caller.randomness.uniform(0, 6))
    connection = caller.connect()
    history = caller.world.history
    with suppress(ApiError, ConnectionLost):
        await connection.watch(WatchRecord(caller.name, *EVERYTHING, 0, history.tick()), history.tick)
        caller.world.trace("reads slowly", member=caller.member.name)
        connection.read_slowly(True)
        await trio.sleep(caller.randomness.uniform(1, 6))
        connection.read_slowly(False)
        caller.world.trace("reads again", member=caller.member.name)


async def _expired_certificate(run: Degradation) -> None:
    """The network has no TLS, so dials fail with the texts of a real handshake."""
    (victim,) = run.victims
    dial = SimNetwork.dial

    async def refuse(network: SimNetwork, name: str, url: str, *rest: Any) -> Link:
        if url == peer_url(victim):
            raise LinkFailed(f"{url}: the certificate of the other side has expired: renew it on the other side")
        if name == victim:
            raise LinkFailed(f"{url}: the certificate in peer.crt has expired: renew it")
        return await dial(network, name, url, *rest)

    with patch.object(SimNetwork, "dial", refuse):
        run.cluster.trace("certificate expires", member=victim)
        for other in run.cluster.names:
            run.cluster.network.reset(victim, other)
        await run.goes_on_after(3, 12)
        run.cluster.trace("certificate renewed", member=victim)


async def _flapping_link(run: Degradation) -> None:
    """Each cut is long enough to end the link."""
    victim = run.victims[0]
    other = run.randomness.choice([one for one in run.cluster.names if one not in run.victims])
    for _ in range(4):
        run.cluster.cut(victim, other)
        run.cluster.cut(other, victim)
        await trio.sleep(run.randomness.uniform(4, 6))
        run.cluster.heal()
        await trio.sleep(run.randomness.uniform(2, 5))


async def _repeated_stalls(run: Degradation) -> None:
    while await run.goes_on_after(1, 3):
        for name in run.victims:
            run.cluster.pause(name)
        await trio.sleep(run.randomness.uniform(1, 1.5))
        for name in run.victims:
            run.cluster.resume(name)
    await trio.sleep(LONG_STALL_QUIET_S)


# Bulk writes are a fault only for clients that wait for a lock.
_LASTING: Final = {name: fault for name, fault in LASTING_FAULTS.items() if name != "bulk writes"} | {
    "expired certificate": LastingFault(_expired_certificate, lambda members: members[:1]),
    "flapping link": LastingFault(_flapping_link, lambda members: members[:1]),
    "repeated stalls": LastingFault(_repeated_stalls, lambda members: members[: 1 + len(members) // 2]),
}
