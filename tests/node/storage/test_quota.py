"""The NOSPACE alarm follows the actual space on each member, even if an operator changes the alarm."""

from __future__ import annotations

from itertools import pairwise

import pytest
import trio

from coord.errors import ApiError
from coord.node.node import Node
from coord.node.storage.quota import SILENT_S, QuotaMonitor
from coord.protocol.ops import AlarmAction, Method, Op
from coord.testing.sim.node import SimClient, SimHost
from coord.types import AlarmType
from tests.node.cluster_rig import ClusterRig, play_on_cluster, until
from tests.node.conftest import play


def test_an_alarm_that_is_disarmed_at_once_is_raised_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        node.quota.quota_bytes = 1
        raised = trio.Event()
        changed = node.quota.alarms_changed

        def notify() -> None:
            changed()
            raised.set()

        monkeypatch.setattr(QuotaMonitor, "alarms_changed", lambda space: notify())
        await raised.wait()
        node.log_writer.worker.delay_s_max = 0.0  # type: ignore[attr-defined]
        await client.write(Op.ALARM, [int(AlarmAction.DEACTIVATE), node.member_id, int(AlarmType.NOSPACE)])
        assert not node.quota.is_raised()
        await trio.sleep(3)
        assert node.quota.is_raised()
        assert await client.request(Method.ALARM_LIST, []) == [[node.member_id, int(AlarmType.NOSPACE)]]

    play(scenario)


@pytest.mark.parametrize("is_named", [False, True])
def test_a_manual_alarm_stays_for_a_moment_and_then_clears(is_named: bool) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        alarm = [node.member_id if is_named else 0, int(AlarmType.NOSPACE)]
        await client.write(Op.ALARM, [int(AlarmAction.ACTIVATE), *alarm])
        await trio.sleep(4)
        assert await client.request(Method.ALARM_LIST, []) == [alarm]
        await trio.sleep(4)
        assert await client.request(Method.ALARM_LIST, []) == []

    play(scenario)


def test_refusals_while_the_alarm_is_on_cost_no_entries() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        node.quota.quota_bytes = 1
        await trio.sleep(2)
        last = node.raft.log.last_index
        for _ in range(50):
            try:
                await client.put(b"a", b"1")
            except ApiError:
                await trio.sleep(0.1)
        assert node.raft.log.last_index == last

    play(scenario)


def alarms(cluster: ClusterRig, name: str) -> list[int]:
    """Return the ids of the members that have a NOSPACE alarm, as one member sees it."""
    return sorted(member for member, kind in cluster.nodes[name].machine.alarms if kind == AlarmType.NOSPACE)


async def listed_alarms(cluster: ClusterRig, name: str) -> object:
    return await cluster.client(name).request(Method.ALARM_LIST, [])


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [False, True])
def test_one_member_with_a_full_disk_is_named_and_does_not_block_writes(is_leader: bool) -> None:
    """S16: the others have space and are a quorum. The full member gets the missing entries when it has space again."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        name = leader if is_leader else cluster.followers()[0]
        full = cluster.nodes[name]
        disk = cluster.hosts[name].disk
        await cluster.client(leader).put(b"a", b"1")
        disk.capacity_bytes = 0
        named = [[full.member_id, int(AlarmType.NOSPACE)]]
        for other in cluster.nodes:
            await until(lambda other=other: cluster.nodes[other].quota.alarms() == [tuple(named[0])])
        await until(lambda: cluster.nodes[name].raft.leader_id not in (0, full.member_id))
        others = [other for other in cluster.nodes if other != name]
        for number in range(40):
            await cluster.client(others[number % 2]).put(b"b%d" % number, bytes(10_000))
        for other in others:
            assert await listed_alarms(cluster, other) == named
            assert f"memberID:{full.member_id:x} alarm:NOSPACE " in cluster.nodes[other].service.status()["errors"]
        assert not any(alarms(cluster, other) for other in cluster.nodes), "it restricts the others"
        disk.capacity_bytes = None
        await until(lambda: not any(node.quota.alarms() for node in cluster.nodes.values()), 2 * SILENT_S)
        await cluster.client(name).put(b"a", b"3")
        await cluster.agree()

    play_on_cluster(scenario)


@pytest.mark.nightly
@pytest.mark.slow
def test_writes_are_restricted_while_full_disks_leave_no_quorum() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        full = cluster.followers()
        ids = sorted(cluster.nodes[name].member_id for name in full)
        for name in full:
            cluster.hosts[name].disk.capacity_bytes = 0
        expected = [(member, int(AlarmType.NOSPACE)) for member in ids]
        # Each member has to hear from the others that their disks are full.
        await until(lambda: all(node.quota.alarms() == expected for node in cluster.nodes.values()))
        for name in (leader, *full):
            with pytest.raises(ApiError, match="database space exceeded"):
                await cluster.client(name).put(b"a", b"2")
        await trio.sleep(3 * SILENT_S)
        assert cluster.nodes[leader].quota.alarms() == expected
        cluster.hosts[full[0]].disk.capacity_bytes = None
        still = [(cluster.nodes[full[1]].member_id, int(AlarmType.NOSPACE))]
        await until(lambda: cluster.nodes[leader].quota.alarms() == still)
        await until(lambda: not cluster.nodes[leader].quota.is_raised())
        await cluster.client(leader).put(b"a", b"3")
        cluster.hosts[full[1]].disk.capacity_bytes = None
        await cluster.agree()

    play_on_cluster(scenario)


@pytest.mark.nightly
@pytest.mark.slow
def test_each_member_has_its_own_quota_and_reports_no_more_than_needed() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        name = cluster.followers()[0]
        node = cluster.nodes[name]
        sent: list[float] = []
        send = node.quota.send

        def count(reports: object) -> None:
            sent.append(trio.current_time())
            send(reports)  # type: ignore[arg-type]

        node.quota.send = count
        await trio.sleep(1)
        node.quota.quota_bytes = 1
        await until(lambda: alarms(cluster, leader) == [node.member_id], 2.5)
        sent.clear()
        await trio.sleep(100)
        assert 15 <= len(sent) <= 25
        for number in range(40):
            node.quota.quota_bytes = number % 2
            await trio.sleep(0.5)
        assert min(later - sooner for sooner, later in pairwise(sent)) > 0.9
        node.quota.quota_bytes = 0
        await until(lambda: not alarms(cluster, leader), 2.5)

    play_on_cluster(scenario)


@pytest.mark.slow
def test_the_alarm_of_a_member_that_is_gone_does_not_stay() -> None:
    """A new leader must not clear the alarm before it has heard from the member, which may still be full."""

    async def scenario(cluster: ClusterRig) -> None:
        first = await cluster.leader()
        name = cluster.followers()[0]
        cluster.nodes[name].quota.quota_bytes = 1
        full = cluster.nodes[name].member_id
        await until(lambda: alarms(cluster, first) == [full])
        await cluster.kill(first)
        second = await cluster.leader()
        await trio.sleep(2 * SILENT_S)
        assert all(alarms(cluster, other) == [full] for other in cluster.nodes)
        assert not cluster.hosts[second].log.of("alarm.state.cleared")
        await cluster.start(first)
        await cluster.kill(name)
        third = await cluster.leader()
        await until(lambda: not alarms(cluster, third), 3 * SILENT_S)
        await cluster.client(third).put(b"a", b"1")

    play_on_cluster(scenario)


def test_a_refused_client_sees_the_alarm_at_once_and_can_disarm_it_for_good() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        alarm = [node.member_id, int(AlarmType.NOSPACE)]
        node.quota.quota_bytes = 2 * node.quota.in_use_bytes + 10_000
        with pytest.raises(ApiError, match="space exceeded"):
            await client.put(b"large", bytes(node.quota.quota_bytes))
        assert await client.request(Method.ALARM_LIST, []) == [alarm]
        await client.write(Op.ALARM, [int(AlarmAction.DEACTIVATE), *alarm])
        await trio.sleep(2)
        await client.put(b"small", b"")

    play(scenario)
