"""Members compare their state at one index. Only members that differ are named."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest
import trio

from coord.errors import ApiError
from coord.node.storage import hash_check
from coord.node.storage.hash_check import GAP_S, RESTART_DELAY_S, Comparison, compare
from coord.protocol.ops import AlarmAction, Op
from coord.types import AlarmType, Role
from tests.node.cluster_rig import ClusterRig, play_on_cluster, until

MEMBERS = (1, 2, 3)


def found(agree: set[int], differ: set[int], silent: set[int]) -> Comparison:
    return Comparison(7, frozenset(agree), frozenset(differ), frozenset(silent))


@pytest.mark.parametrize(
    ("hashes", "expected"),
    [
        ({1: [5, 6], 2: [5, 6], 3: [5, 6]}, found({1, 2, 3}, set(), set())),
        ({1: [5, 6], 2: [5, 7], 3: [5, 6]}, found({1, 3}, {2}, set())),
        ({1: [5, 6], 2: [5, 7]}, found(set(), {1, 2}, {3})),
        ({1: [5], 2: [6], 3: [7]}, found(set(), {1, 2, 3}, set())),
        ({1: [5, 6]}, found({1}, set(), {2, 3})),
        ({1: [5, 6], 2: []}, found({1}, set(), {2, 3})),
        ({}, found(set(), set(), {1, 2, 3})),
        # A later release sends more hashes. The additional ones are not compared.
        ({1: [5, 6, 9], 2: [5, 6], 3: [5, 6, 8]}, found({1, 2, 3}, set(), set())),
        # A member that was removed meanwhile does not count.
        ({1: [5], 2: [5], 3: [5], 4: [6]}, found({1, 2, 3}, set(), set())),
    ],
)
def test_members_outside_the_majority_hash_are_reported_as_different(
    hashes: dict[int, list[int]], expected: Comparison
) -> None:
    assert compare(7, MEMBERS, hashes) == expected


async def check(cluster: ClusterRig) -> Comparison:
    """Run a check on the leader and return its result."""
    results: list[Comparison] = []
    cluster.nodes[await cluster.leader()].hash_check.begin(results.append)
    await until(lambda: bool(results), 60.0)
    return results[0]


async def fill(cluster: ClusterRig, seed: int) -> None:
    """Write something of each kind through every member."""
    rng = random.Random(seed)
    for name in cluster.nodes:
        client = cluster.client(name)
        client.client = await client.write(Op.REGISTER, [])
        for number in range(1, 10):
            await client.write(Op.PUT, [b"k%d" % rng.randrange(20), b"v"], number=number)
        lease, _ = await client.write(Op.LEASE_GRANT, [60, 0], number=10)
        await client.write(Op.PUT, [b"leased", b"", lease], number=11)


@pytest.mark.slow
def test_members_with_one_state_agree_and_a_restart_changes_nothing() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.joined()
        await fill(cluster, 1)
        first = await check(cluster)
        assert first.is_equal
        assert len(first.agree) == 3
        name = cluster.followers()[0]
        await cluster.kill(name)
        await cluster.start(name)
        await fill(cluster, 2)
        again = await check(cluster)
        assert again.is_equal
        assert again.index > first.index

    play_on_cluster(scenario)


def alarms(cluster: ClusterRig, name: str) -> set[tuple[int, int]]:
    return set(cluster.nodes[name].machine.alarms)


def diverge(cluster: ClusterRig, name: str) -> int:
    """Give one member a lease that no other has; return its id."""
    node = cluster.nodes[name]
    node.machine._leases.grant(77, 600, 1)
    return node.member_id


def repair(cluster: ClusterRig, name: str) -> None:
    cluster.nodes[name].machine._leases.revoke(77)


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [False, True])
def test_a_member_that_differs_is_named_until_it_is_replaced_and_the_alarm_disarmed(is_leader: bool) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        name = leader if is_leader else cluster.followers()[0]
        await fill(cluster, 1)
        wrong = diverge(cluster, name)
        comparison = await check(cluster)
        assert (comparison.differ, len(comparison.agree)) == ({wrong}, 2)
        (event,) = cluster.hosts[leader].log.of("state.check.failed")
        assert (event["members"], event["index"], len(event["hashes"])) == ([wrong], comparison.index, 3)
        await until(lambda: all(alarms(cluster, each) == {(wrong, AlarmType.CORRUPT)} for each in cluster.nodes))
        remedy = f"{name} has different data than the other members: replace it, then run 'coord alarm disarm'"
        for node in cluster.nodes.values():
            assert remedy in str(node.service.health()["data_corruption"])
            assert remedy in node.service.status()["errors"][-1]
        client = cluster.client(leader)
        with pytest.raises(ApiError, match=r"^etcdserver: corrupt cluster$"):
            await client.put(b"a", b"1")
        # After a disarm that came too early, the alarm returns without waiting for the next regular check.
        disarm = [int(AlarmAction.DEACTIVATE), 0, int(AlarmType.NONE)]
        await client.write(Op.ALARM, disarm)
        assert not alarms(cluster, leader)
        await until(lambda: bool(alarms(cluster, leader)), 5.0)
        repair(cluster, name)
        await client.write(Op.ALARM, disarm)
        await trio.sleep(2 * GAP_S)
        assert not alarms(cluster, leader)
        assert cluster.hosts[leader].log.of("state.check.passed")
        await client.put(b"a", b"1")

    play_on_cluster(scenario)


def test_two_members_that_differ_are_both_named_while_the_third_is_down() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        name, away = cluster.followers()
        away_id = cluster.nodes[away].member_id
        await cluster.kill(away)
        diverge(cluster, name)
        comparison = await check(cluster)
        assert comparison.differ == {cluster.nodes[leader].member_id, cluster.nodes[name].member_id}
        assert comparison.silent == {away_id}
        await until(lambda: len(alarms(cluster, name)) == 2)
        assert "find out which member has the correct data" in str(
            cluster.nodes[name].service.health()["data_corruption"]
        )

    play_on_cluster(scenario)


@pytest.mark.nightly
@pytest.mark.slow
def test_a_restarted_member_is_checked_soon_and_once() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        name = cluster.followers()[0]
        await trio.sleep(2 * GAP_S)
        passed = cluster.hosts[leader].log.of("state.check.passed")
        before = len(passed)
        await cluster.kill(name)
        await trio.sleep(GAP_S)
        await cluster.start(name)
        await trio.sleep(2 * RESTART_DELAY_S)
        assert len(cluster.hosts[leader].log.of("state.check.passed")) == before + 1
        assert len(cluster.hosts[leader].log.of("state.check.passed")[-1]["members"]) == 3
        await trio.sleep(5 * GAP_S)
        assert len(cluster.hosts[leader].log.of("state.check.passed")) == before + 1

    play_on_cluster(scenario, options={"hash_check_interval_s": 0.0})


@pytest.mark.nightly
@pytest.mark.slow
def test_regular_checks_keep_their_interval_across_leaders() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        checks = [0.0]

        def passed() -> int:
            return sum(len(host.log.of("state.check.passed")) for host in cluster.hosts.values())

        for _ in range(4):
            await trio.sleep(100.0)
            checks.append(passed())
            leader = await cluster.leader()
            cluster.nodes[leader].raft.transfer()
            await until(lambda leader=leader: cluster.nodes[leader].raft.role is not Role.LEADER)
        # There is one check every 100 s. A new leader does not restart the interval.
        assert 3 <= passed() <= 5, checks

    play_on_cluster(scenario, options={"hash_check_interval_s": 100.0})


@pytest.mark.slow
@pytest.mark.parametrize("tries", [0, 1])
def test_after_a_compaction_a_check_begins_again_or_says_that_it_gave_up(monkeypatch, tries: int) -> None:
    monkeypatch.setattr(hash_check, "TRIES", tries)
    monkeypatch.setattr(hash_check, "STATE_HASH_SLICE_RECORDS", 2)

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        client = cluster.client(leader)
        for number in range(40):
            await client.put(b"k%d" % (number % 5), b"v")
        results: list[Comparison] = []
        node = cluster.nodes[leader]
        node.hash_check.begin(results.append)
        first = node.raft.log.last_index
        await until(lambda: node.machine.applied_index > first)
        await client.write(Op.COMPACT, [30])
        assert not results
        await until(lambda: bool(results), 60.0)
        assert results[0].is_equal == (results[0].index > first + 2) == bool(tries)
        assert bool(node.log.of("state.check.interrupted")) != bool(tries)

    play_on_cluster(scenario)


def test_a_check_ends_without_a_result_when_the_leader_steps_down() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        follower = cluster.followers()[0]
        results: list[Comparison] = []
        cluster.nodes[follower].hash_check.begin(results.append)
        assert [len(found.silent) for found in results] == [3]
        cluster.network.cut(leader, follower)
        cluster.nodes[leader].hash_check.begin(results.append)
        cluster.nodes[leader].raft.transfer()
        await until(lambda: len(results) == 2)
        assert not results[1].is_equal
        assert not results[1].differ

    play_on_cluster(scenario)


def test_a_hash_report_goes_only_to_the_process_that_requested_it() -> None:
    """An older release may have taken its place. It would reject the message and break the link."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        follower = cluster.followers()[0]
        asked = cluster.nodes[leader].hash_check.own_request()
        peers = cluster.nodes[follower].peers
        assert peers.is_linked_to(asked)
        assert not peers.is_linked_to(asked._replace(boot=asked.boot - 1))
        assert not peers.is_linked_to(asked._replace(incarnation=1))
        sent: list[object] = []
        cluster.nodes[follower].hash_check.peers = SimpleNamespace(send=sent.extend, is_linked_to=peers.is_linked_to)
        cluster.nodes[follower].hash_check.on_request(asked._replace(boot=asked.boot - 1))
        await trio.sleep(1.0)
        assert not sent
        cluster.nodes[follower].hash_check.on_request(asked)
        await until(lambda: len(sent) == 1)

    play_on_cluster(scenario)


@pytest.mark.slow
def test_an_expired_lease_ends_when_the_alarm_is_disarmed() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        client = cluster.client(leader)
        lease, _ = await client.write(Op.LEASE_GRANT, [2, 0])
        node = cluster.nodes[leader]
        await client.write(Op.ALARM, [int(AlarmAction.ACTIVATE), node.member_id, int(AlarmType.CORRUPT)])
        # The node can propose an expiry only until the alarm is applied.
        await trio.sleep(10.0)
        assert node.machine.lease_ttl(lease)
        before = node.machine.applied_index
        await trio.sleep(10.0)
        assert node.machine.applied_index - before < 5, "nothing is proposed in vain"
        await client.write(Op.ALARM, [int(AlarmAction.DEACTIVATE), 0, int(AlarmType.NONE)])
        await until(lambda: not node.machine.lease_ttl(lease), 5.0)

    play_on_cluster(scenario)
