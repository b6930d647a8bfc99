"""A new leader renews leases before it has applied what earlier leaders committed (S22, S23)."""

from __future__ import annotations

import pytest
import trio

from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.types import Role
from tests.node.cluster_rig import ClusterRig, play_on_cluster, until
from tests.node.writes.test_half_applied import PREFIX, Pauses, filled

from .test_renewals_before_apply import LEASE, NEW, OTHER, renewed

TTL_S = 20


async def granted(cluster: ClusterRig) -> tuple[str, list[Node]]:
    """Put many keys, and grant two leases. Return the leader's name, and the followers."""
    client = await filled(cluster)
    for lease in (LEASE, OTHER):
        await client.write(Op.LEASE_GRANT, [TTL_S, lease])
    await cluster.agree()
    return client.node.name, [cluster.nodes[name] for name in cluster.followers()]


async def stop_within_a_delete(cluster: ClusterRig, pauses: Pauses, leader: str, followers: list[Node]) -> None:
    pauses.stop(*followers)
    await cluster.client(leader).write(Op.DELETE_RANGE, PREFIX)
    await pauses.reached()


async def successor(cluster: ClusterRig, leader: str, followers: list[Node]) -> Node:
    await trio.sleep(0.2)
    await cluster.kill(leader, power=False)
    await until(lambda: any(node.raft.role is Role.LEADER for node in followers))
    return next(node for node in followers if node.raft.role is Role.LEADER)


def test_only_a_pending_revoke_or_grant_of_its_lease_holds_up_a_renewal(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses = Pauses(monkeypatch)

    async def scenario(cluster: ClusterRig) -> None:
        leader, followers = await granted(cluster)
        await stop_within_a_delete(cluster, pauses, leader, followers)
        for op, *arguments in ((Op.LEASE_REVOKE, OTHER), (Op.LEASE_GRANT, 30, NEW)):
            await cluster.client(leader).write(op, arguments)
        await successor(cluster, leader, followers)
        for node in followers:
            client = cluster.client(node.name)
            assert [await renewed(client, lease) for lease in (LEASE, OTHER, NEW)] == [TTL_S, "waits", "waits"]
        pauses.go_on()
        assert [await renewed(client, lease) for lease in (LEASE, OTHER, NEW)] == [TTL_S, 0, 30]

    play_on_cluster(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("is_applied", [True, False])
@pytest.mark.parametrize("is_stepwise", [True, False])
def test_a_checkpoint_of_the_old_leader_does_not_shorten_a_renewed_lease(
    is_applied: bool, is_stepwise: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = Pauses(monkeypatch)
    if is_stepwise:
        # The leader then begins to count before it has applied the entry that clears the checkpoint.
        monkeypatch.setattr("coord.node.writes.applier.TURN_BUDGET_S", 0.0)

    async def scenario(cluster: ClusterRig) -> None:
        leader, followers = await granted(cluster)
        if not is_applied:
            await stop_within_a_delete(cluster, pauses, leader, followers)
        await trio.sleep(0.6 * TTL_S)
        assert {bool(node.machine.lease_remaining_ms(LEASE)) for node in followers} == {is_applied}
        if is_applied:
            await stop_within_a_delete(cluster, pauses, leader, followers)
        node = await successor(cluster, leader, followers)
        assert await renewed(cluster.client(node.name), LEASE) == TTL_S
        pauses.go_on()
        await trio.sleep(TTL_S - 1)
        assert [node.machine.lease_ttl(lease) for lease in (LEASE, OTHER)] == [TTL_S, 0]
        await trio.sleep(3)
        assert not node.machine.lease_ttl(LEASE)

    play_on_cluster(scenario)


@pytest.mark.slow
def test_no_member_campaigns_while_a_membership_change_waits_behind_a_large_delete(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """S12."""
    pauses = Pauses(monkeypatch)

    async def scenario(cluster: ClusterRig) -> None:
        leader, followers = await granted(cluster)
        await stop_within_a_delete(cluster, pauses, leader, followers)
        await cluster.client(leader).request(Method.MEMBER_ADD, [["http://fourth:2380"], True])
        with pytest.raises(trio.TooSlowError):
            await successor(cluster, leader, followers)
        pauses.go_on()
        await cluster.leader(but=leader)

    play_on_cluster(scenario)
