"""Short scenarios for safety rules that random faults seldom test. Each one asserts that its rule holds.

The tests run them on coord as it is, and `simulators.mutants` runs them on broken code.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import trio

from coord.codec import encode
from coord.errors import ApiError, ConnectionLost, DataDirError
from coord.protocol.entries import encode_entry
from coord.protocol.ops import PEER_SUBPROTOCOL, EntryKind, Method, Op
from coord.protocol.peer.frames import encode_frame
from coord.protocol.peer.hello import Purpose, Welcome, decode_answer, encode_hello
from coord.protocol.peer.messages import AppendReply
from coord.testing.cluster import Cluster, State, open_cluster
from coord.testing.deterministic import run_seeded
from coord.testing.sim.node import peer_url
from simulators.nodes.clones import clone_machine, run_clone
from simulators.nodes.convergence import hash_of
from simulators.nodes.scenarios.entries import ENTRY_SCENARIOS
from simulators.nodes.scenarios.rollbacks import ROLLBACK_SCENARIOS

type Scenario = Callable[[Cluster], Awaitable[None]]

_DURATION_S_MAX: Final = 300.0
_LEASE: Final = 7
_TTL_S: Final = 40


def play(scenario: Scenario, seed: int = 1, size: int = 3, **options: Any) -> None:
    """Run a scenario on a cluster that has just started, by default with cluster version 1."""
    options.setdefault("founds_newest", False)

    async def main() -> None:
        with trio.fail_after(_DURATION_S_MAX):
            async with open_cluster(size, seed=seed, **options) as cluster:
                await scenario(cluster)

    run_seeded(seed, main)


async def others(cluster: Cluster) -> tuple[str, str, str]:
    """Return the leader of three and the other two."""
    leader = await cluster.leader()
    one, other = (name for name in cluster.names if name != leader)
    return leader, one, other


async def a_wiped_member_votes(cluster: Cluster) -> None:
    """S1: the member with the acknowledged write cannot be reached.

    The wiped member must not complete a quorum without it.
    """
    leader, wiped, behind = await others(cluster)
    await cluster.advance(1.0)
    cluster.partition([leader, wiped], [behind])
    await cluster.connection(leader).put(b"k", b"acknowledged")
    await cluster.wipe(wiped)
    cluster.partition([leader], [wiped], [behind])

    async def start() -> None:
        try:
            await cluster.start(wiped)
        except DataDirError:
            return

    async with trio.open_nursery() as nursery:
        nursery.start_soon(start)
        await cluster.advance(5.0)
        cluster.network.heal(wiped, behind)
        cluster.network.heal(behind, wiped)
        await cluster.advance(20.0)
        assert cluster.leader_now() in (None, leader), "a member that lost its disk helped another to lead"
        cluster.heal()
        found = await cluster.connection(behind).get(b"k", timeout_s=20.0)
        assert found == b"acknowledged", f"what was acknowledged is {found!r} now"
        nursery.cancel_scope.cancel()


async def a_clone_of_a_member_starts_elsewhere(cluster: Cluster) -> None:
    """S1: the clone has a newer boot. It starts while the member runs, and while it is paused. The member goes on."""
    leader, *_ = await others(cluster)
    await cluster.connection(leader).put(b"k", b"v")
    assert "is already running at" in await run_clone(cluster, clone_machine(cluster, leader), 5.0)
    assert cluster.leader_now() == leader, "a clone deposed the leader"
    copy = clone_machine(cluster, leader)
    cluster.pause(leader)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_clone, cluster, copy, 20.0)
        await cluster.advance(8.0)
        cluster.resume(leader)
        await cluster.advance(5.0)
    assert leader in cluster.in_state(State.UP), "a member was ended by its clone"
    await cluster.connection(await cluster.leader()).put(b"k", b"after all", timeout_s=20.0)


async def a_member_impersonates_another(cluster: Cluster) -> None:
    """S2: a link claims, in the name of a dead member, that it has what the leader waits for."""
    leader, liar, dead = await others(cluster)
    await cluster.connection(leader).put(b"k", b"v")
    await cluster.advance(1.0)
    node = cluster.node(leader)
    hello = cluster.node(liar).peers.handler.hello(node.member_id, Purpose.MESSAGES)
    dead_id = cluster.node(dead).member_id
    for name in (liar, dead):
        await cluster.kill(name)
    answers: list[str] = []

    async def write() -> None:
        try:
            await cluster.connection(leader).put(b"k", b"not agreed on", timeout_s=3.0)
        except (ApiError, ConnectionLost) as error:
            answers.append(str(error))
        else:
            answers.append("")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        await cluster.advance(0.1)
        link = await cluster.network.endpoint(liar, PEER_SUBPROTOCOL).dial(peer_url(leader))
        link.send(encode_hello(hello))
        assert isinstance(decode_answer(await link.recv()), Welcome)
        link.send(encode_frame([AppendReply(dead_id, node.member_id, node.raft.term, node.raft.log.last_index)]))
        await cluster.advance(5.0)
    assert answers != [""], "a write was acknowledged that one member has"


async def an_expiry_of_another_term_comes(cluster: Cluster) -> None:
    """S22: a deposed leader wanted to end a lease that may have been renewed since."""
    leader, *_ = await others(cluster)
    await cluster.connection(leader).write(0, 0, [0, int(Op.LEASE_GRANT), None, [60, _LEASE]], 5.0)
    term = cluster.node(leader).raft.term
    await cluster.connection(leader).request(Method.MOVE_LEADER, [0], 5.0)
    node = cluster.node(await cluster.leader())
    assert node.raft.term > term
    stale = encode([term, node.machine.applied_index, [_LEASE]])
    assert node.consensus.propose_internal(encode_entry(EntryKind.EXPIRY, None, stale))
    await cluster.advance(2.0)
    assert node.machine.lease_ttl(_LEASE), "a lease ended by the expiry of an earlier leader"


async def a_checkpoint_of_another_term_comes(cluster: Cluster) -> None:
    """S23: the checkpoint of a deposed leader may be older than a renewal that another leader has acknowledged."""
    leader, *_ = await others(cluster)
    await _grant(cluster, leader)
    term = cluster.node(leader).raft.term
    await cluster.connection(leader).request(Method.MOVE_LEADER, [0], 5.0)
    node = cluster.node(await cluster.leader())
    stale = encode([term, node.machine.applied_index, [[_LEASE, 1]]])
    assert node.consensus.propose_internal(encode_entry(EntryKind.CHECKPOINT, None, stale))
    await cluster.advance(2.0)
    await _renew(cluster)
    await _change_leader(cluster)
    await _assert_lease_lives(cluster, _TTL_S / 2)


async def an_isolated_leader_gets_a_renewal(cluster: Cluster) -> None:
    """S22: it cannot know that it still leads. A later leader would not count from this renewal."""
    leader, one, other = await others(cluster)
    await _grant(cluster, leader)
    cluster.partition([one, other])
    with suppress(ApiError):
        answer = await cluster.connection(leader).request(Method.LEASE_KEEP_ALIVE, [[_LEASE]], 0.5)
        raise AssertionError(f"a leader without a quorum renewed a lease: {answer}")
    cluster.heal()
    await _renew(cluster)


async def a_renewal_comes_late(cluster: Cluster) -> None:
    """S23: a missed renewal led to a checkpoint, and then arrived.

    The next leader must not count from that checkpoint.
    """
    await _grant(cluster, await cluster.leader())
    await cluster.advance(_TTL_S * 0.8)
    await _renew(cluster)
    await _change_leader(cluster)
    await _assert_lease_lives(cluster, _TTL_S * 0.9)


async def a_renewal_overtakes_a_proposed_checkpoint(cluster: Cluster) -> None:
    """S23: with slow disks and fast ReadIndex rounds, a renewal overtakes a checkpoint that was proposed earlier."""
    leader = await cluster.leader()
    await _grant(cluster, leader)
    began = trio.current_time()
    await cluster.advance(_TTL_S / 2 - 1)
    for name in cluster.names:
        cluster.slow_disk(name, 0.6, log_only=True)
    lessor = cluster.node(leader).leases
    while not lessor.checkpointed:  # noqa: ASYNC110  # virtual time
        await trio.sleep(0.005)
    assert trio.current_time() - began < _TTL_S * 0.6 + 1.3  # a slow commit comes first (S54)
    await _renew(cluster)
    await cluster.kill(leader)
    for name in cluster.names:
        if name != leader:
            cluster.slow_disk(name, None)
    await _assert_lease_lives(cluster, _TTL_S * 0.9)


async def leaders_change_after_a_holder_died(cluster: Cluster) -> None:
    """S23: each change of leaders adds less than TTL/2, although no member knows the last renewal."""
    await _grant(cluster, await cluster.leader())
    ends = trio.current_time() + _TTL_S
    for part in (0.45, 0.9):
        await cluster.advance(_TTL_S * part)
        ends += _TTL_S / 2
        await _change_leader(cluster)
    while await _lease_exists(cluster):
        assert trio.current_time() < ends + 2.0, "a lease that nobody renews outlives its leaders for too long"
        await cluster.advance(0.5)


async def power_fails_while_a_log_lags_behind(cluster: Cluster) -> None:
    """S3: a quorum has entries that a member's own log lacks. Its store must not be ahead of that log."""
    leader, lagging, _ = await others(cluster)
    connection = cluster.connection(leader)
    await connection.put(b"k", b"0")
    cluster.slow_disk(lagging, 20.0, log_only=True)
    for number in range(20):
        await connection.put(b"k", b"%d" % number)
        await cluster.advance(0.1)
    await cluster.kill(lagging)
    await cluster.start(lagging)
    await _assert_same_hash(cluster)


async def a_member_dies_within_a_compaction(cluster: Cluster) -> None:
    """S7: readers see no difference between what was removed before the member's death and after it."""
    leader, dying, _ = await others(cluster)
    await _compact(cluster, leader)
    await cluster.kill(dying, power=False)
    await cluster.start(dying)
    await _assert_same_hash(cluster)


async def a_snapshot_is_taken_within_a_compaction(cluster: Cluster) -> None:
    """S7: the member that installs the snapshot has the same keys as the others."""
    leader, behind, _ = await others(cluster)
    await cluster.kill(behind)
    # This way, it needs a snapshot instead of entries. The leader keeps them for members that it has heard lately.
    cluster.node(leader).flusher.catch_up_entries = 0
    await cluster.advance(2.0)
    await _compact(cluster, leader)
    await cluster.start(behind)
    await _assert_same_hash(cluster)
    assert cluster.happened["snapshot.state.installed"], "no snapshot was taken"


async def _compact(cluster: Cluster, name: str) -> None:
    """Replace several keys by one in a single revision, delete that in the next, and compact all of it."""
    connection = cluster.connection(name)
    keys = [b"d%d" % number for number in range(4)]
    deletes: list[Any] = [[int(Op.DELETE_RANGE), [key]] for key in keys]
    for op, arguments in (
        (Op.TXN, [[], [[int(Op.PUT), [key, b"v"]] for key in keys], []]),
        (Op.TXN, [[], [*deletes, [int(Op.PUT), [b"marker", b"v"]]], []]),
        (Op.DELETE_RANGE, [b"marker"]),
        (Op.PUT, [b"last", b"v"]),
        (Op.COMPACT, [cluster.node(name).machine.revision + 4]),
    ):
        await connection.write(0, 0, [0, int(op), None, arguments], 5.0)
    await cluster.advance(2.0)


async def _assert_same_hash(cluster: Cluster) -> None:
    """Assert that all members have the same keys, after they have heard of each other."""
    await cluster.advance(5.0)
    hashes = {name: hash_of(cluster.node(name).machine) for name in cluster.names}
    assert len(set(hashes.values())) == 1, f"members differ: {hashes}"


async def _grant(cluster: Cluster, name: str) -> None:
    await cluster.connection(name).write(0, 0, [0, int(Op.LEASE_GRANT), None, [_TTL_S, _LEASE]], 5.0)


async def _renew(cluster: Cluster) -> None:
    """Renew the lease, and retry until a leader acknowledges it."""
    while True:
        try:
            answer = await cluster.connection(await cluster.leader()).request(Method.LEASE_KEEP_ALIVE, [[_LEASE]], 5.0)
        except ApiError, ConnectionLost:
            await cluster.advance(0.1)
            continue
        assert answer[1] == [[_LEASE, _TTL_S]], f"a lease that still had time is {answer[1]}"
        return


async def _change_leader(cluster: Cluster) -> None:
    leader = await cluster.leader()
    await cluster.kill(leader)
    await cluster.start(leader)
    await cluster.leader()


async def _lease_exists(cluster: Cluster) -> bool:
    node = cluster.node(await cluster.leader())
    while not node.raft.is_ready_to_read or node.machine.applied_index < node.raft.log.committed:
        await cluster.advance(0.01)  # a leader that has just restarted is still replaying its log
    return node.machine.lease_ttl(_LEASE) > 0


async def _assert_lease_lives(cluster: Cluster, seconds: float) -> None:
    ends = trio.current_time() + seconds
    while trio.current_time() < ends:
        assert await _lease_exists(cluster), f"a lease ended {ends - trio.current_time():.1f} s too early"
        await cluster.advance(0.5)


SCENARIOS: Final[dict[str, Scenario]] = (
    {
        scenario.__name__: scenario
        for scenario in (
            a_wiped_member_votes,
            a_clone_of_a_member_starts_elsewhere,
            a_member_impersonates_another,
            an_expiry_of_another_term_comes,
            a_checkpoint_of_another_term_comes,
            an_isolated_leader_gets_a_renewal,
            a_renewal_comes_late,
            a_renewal_overtakes_a_proposed_checkpoint,
            leaders_change_after_a_holder_died,
            power_fails_while_a_log_lags_behind,
            a_member_dies_within_a_compaction,
            a_snapshot_is_taken_within_a_compaction,
        )
    }
    | ROLLBACK_SCENARIOS
    | ENTRY_SCENARIOS
)
SIZES: Final = {"a_leader_rejoined_twice_while_a_member_was_down": 5, "a_member_is_rolled_back_to_a_single_voter": 1}
"""The number of members of a scenario, if it is not three."""
