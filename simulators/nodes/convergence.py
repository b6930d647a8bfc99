"""The end of a run: the faults end, the cluster must recover, and all members must have the same state."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import trio

from coord.codec import decode_trusted
from coord.mvcc.auth.store import AuthStore
from coord.mvcc.machine import StateMachine
from coord.protocol.features import OLDEST
from coord.protocol.ops import Op
from coord.testing.cluster import Cluster, State
from coord.testing.deterministic import fork
from simulators.model.replay import Replay
from simulators.nodes.workloads.clients import Caller, World

RECOVERY_TIMEOUT_S = 30.0
"""In virtual time, for elections, catching up and snapshots."""
_KEYS_MAX = 100_000


async def converge(cluster: Cluster, world: World) -> list[str]:
    """Repair everything, and write once through every member.

    Wait until all members have applied the same entries, and return the errors.
    """
    cluster.heal()
    for name in cluster.names:
        cluster.unsilence(name)
    for name in cluster.in_state(State.PAUSED):
        cluster.resume(name)
    for name in cluster.in_state(State.DOWN):
        cluster.members[name].host.release = cluster.release
        await cluster.start(name)
    await upgrade_outdated(cluster)
    with trio.move_on_after(RECOVERY_TIMEOUT_S):
        for name in cluster.names:
            await _write_through(cluster, world, name)
        await until_converged(cluster)
        return []
    states = ", ".join(f"{name} {_applied(cluster, name)}" for name in cluster.names)
    late = f"did not recover within {RECOVERY_TIMEOUT_S:g} s: leader {cluster.leader_now()}, applied {states}"
    return [*_hash_mismatches(cluster), late]


async def until_converged(cluster: Cluster) -> None:
    """Wait for a moment at which states can be compared. A leader also writes by itself, as for leases."""
    while not _has_converged(cluster):  # noqa: ASYNC110  # virtual time
        await trio.sleep(0.05)


def _hash_mismatches(cluster: Cluster) -> list[str]:
    """Return the failed hash checks that leaders have logged. Such a failure stops all writes."""
    found = [
        f"{member.name} reported that members differ: {event}"
        for member in cluster.processes
        for event in member.host.log.of("state.check.failed")
    ]
    if cluster.happened["state.check.failed"] and not found:
        found.append("a member that is gone reported that members differ")
    return found


async def upgrade_outdated(cluster: Cluster, *, but: Collection[str] = ()) -> None:
    """Start the newer release on members that the others refuse because of their old one."""
    nodes = (cluster.members[name].node for name in cluster.in_state(State.UP))
    # A member that is still starting has no node yet.
    version = max((node.machine.version for node in nodes if node is not None), default=OLDEST)
    for name in cluster.in_state(State.UP):
        if cluster.members[name].host.release.knows < version and name not in but:
            await upgrade(cluster, name)


async def upgrade(cluster: Cluster, name: str) -> None:
    """Restart a member with the newer release."""
    await cluster.kill(name)
    cluster.members[name].host.release = cluster.release
    await cluster.start(name)


async def _write_through(cluster: Cluster, world: World, name: str) -> None:
    member = cluster.members[name]
    only = World([member], world.history, world.randomness, world.trace, world.ends_at)
    caller = Caller(f"last-{name}", only, fork(world.randomness), cluster.login.name)
    while not (await caller.write(Op.PUT, [b"last", caller.tag()], exactly_once=False)).is_done:  # noqa: ASYNC110
        await trio.sleep(0.1)


def _has_converged(cluster: Cluster) -> bool:
    """Return True if all members have applied all that is committed, and no import or quota waits for a step."""
    applied, *others = {_applied(cluster, name) for name in cluster.names}
    if others or applied[0] < max(cluster.ledger.entries):
        return False
    machine = cluster.node(cluster.names[0]).machine
    return not (machine.imports.committed or machine.quotas.counting)


def _applied(cluster: Cluster, name: str) -> tuple[int, int]:
    """Return how far a member is, and what it knows to be committed.

    This is equal everywhere when all have caught up.
    """
    node = cluster.members[name].node
    return (-1, -1) if node is None else (node.machine.applied_index, node.raft.log.committed)


def differences(cluster: Cluster) -> list[str]:
    """Compare the states of all members with each other."""
    found = []
    states = {name: state_of(cluster, name) for name in cluster.names}
    first = cluster.names[0]
    for name, state in states.items():
        for what, value in state.items():
            if value != states[first][what]:
                found.append(f"{name} and {first} differ in {what}: {value!r:.200} and {states[first][what]!r:.200}")
    return found + _hash_mismatches(cluster)


def check_end(cluster: Cluster, played: Replay) -> list[str]:
    """Compare the states of all members with each other and with the model."""
    first = cluster.names[0]
    model = played.model
    state = state_of(cluster, first)
    expected = {
        "revision": model.revision,
        "compact revision": model.compact_revision,
        "leases": dict(sorted(model.leases.items())),
        "attached": {lease: model.attached(lease) for lease in sorted(model.leases)},
        "holders": {lease: model.holders[lease] for lease in sorted(model.leases) if lease in model.holders},
        "quotas": model.quotas.rows(model.now),
        "limits": model.users.limits_of,
        "sessions": {lease: user for lease, user in model.sessions.items() if lease in model.leases},
        "checkpoints": dict(sorted(model.checkpoints.items())),
        "keys": [model.now[key] for key in sorted(model.now)],
        "version": model.version,
        "users": (model.users.is_enabled, model.users.roles_of, model.users.hashes_of, model.users.permissions),
    }
    return differences(cluster) + [
        f"{first} has another {what} than the model: {state[what]!r:.200}, not {value!r:.200}"
        for what, value in expected.items()
        if state[what] != value
    ]


def hash_of(machine: StateMachine) -> tuple[int, int]:
    """Return the hash of a member's keys and their history, and its compacted revision."""
    hashing = machine.hash_kv(machine.revision)
    while True:
        try:
            next(hashing)
        except StopIteration as done:
            hashed: tuple[int, int] = done.value
            return hashed


def state_of(cluster: Cluster, name: str) -> dict[str, Any]:
    """Return all replicated state of a member that can be compared."""
    machine = cluster.node(name).machine
    leases = dict(sorted(machine.leases()))
    keys = machine.index.slice(b"", None, _KEYS_MAX, machine.revision)
    return {
        "revision": machine.revision,
        "compact revision": machine.compact_revision,
        "hash": hash_of(machine),
        "leases": leases,
        "attached": {lease: machine.lease_keys(lease) for lease in leases},
        "checkpoints": {lease: left_ms for lease in leases if (left_ms := machine.lease_remaining_ms(lease))},
        "holders": {
            lease: (one.name, one.user, one.address) for lease in leases if (one := machine.lease_holder(lease))
        },
        "cluster": machine.cluster_id,
        "members": sorted(member._to_wire() for member in machine.members.values()),
        "clients": machine.client_count,
        "alarms": sorted(machine.alarms),
        "keys": [decode_trusted(pair) for pair in map(machine.get, keys) if pair],
        "version": machine.version,
        "times": list(machine.times),
        "users": _users_of(machine.auth),
        "quotas": machine.quotas.copy(),
        "limits": {name: list(limits) for name, limits in machine.auth.limits.items()},
        "sessions": machine.auth.leases.sessions,
    }


def _users_of(auth: AuthStore) -> tuple[Any, ...]:
    users = auth.users.items()
    hashes = {name: [user.password, *[user.old_password] * bool(user.old_generation)] for name, user in users}
    return auth.is_enabled, {name: set(user.roles) for name, user in users}, hashes, auth.roles
