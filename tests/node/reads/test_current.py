"""A member that is not current says so everywhere (S43). One that replays the log shows nobody the past (S44)."""

from __future__ import annotations

import pytest
import trio

from coord.errors import FailedPrecondition, InvalidArgument, Unavailable
from coord.mvcc.auth.store import Login
from coord.protocol.ops import Method, Notification
from coord.testing.cluster import Cluster
from coord.testing.sim.node import client_url, peer_url
from tests.node.cluster_rig import until
from tests.node.membership.test_clients_of_members import client, play, stable_roles, watch

SERIALIZABLE = [b"k", b"", 0, 0, 0, 0, True]
pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("fault", "cause"), [(Cluster.hang_disk, "its disk has not finished a write"), (Cluster.fill_disk, "disk is full")]
)
def test_a_follower_with_a_bad_disk_sends_its_clients_away_and_counts_for_nothing(fault, cause: str) -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, (name, _) = await stable_roles(cluster)
        node = cluster.node(name)
        there = client(cluster, name)
        await watch(there, b"other")
        fault(cluster, name)
        for _ in range(250):
            await client(cluster, leader).put(b"k", bytes(2000))
            await trio.sleep(0.025)
        await trio.sleep(3.2)
        assert cause in str(node.service.health()["linearizable_read"])
        assert cause in node.service.status()["errors"][0]
        assert cause in node.log.of("node.service.suspended")[-1]["reason"]
        assert there.notifications[-1][0] == Notification.CANCELED
        assert not node.service.has_leader
        for request in (there.get(b"k"), watch(there, b"k", start=1)):
            with trio.fail_after(2.5), pytest.raises(Unavailable, match=cause):
                await request
        async with cluster.client(endpoints=[leader]) as operator:
            overview = await operator.overview()
        assert overview.may_fail == 0
        assert cause in next(one.detail for one in overview.members if one.name == name)
        cluster.repair_disk(name)
        await until(lambda: node.service.health()["linearizable_read"] is None, 30)
        assert await there.get(b"k")

    play(scenario)


async def hang_after_one_write(cluster: Cluster, leader: str, name: str) -> None:
    """The member applies that write without its disk, so it still answers reads."""
    cluster.hang_disk(name)
    await client(cluster, leader).put(b"k", b"v")
    await trio.sleep(6)


def test_a_hung_member_of_a_quiet_cluster_is_not_healthy_and_no_watch_there_is_live() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, (name, _) = await stable_roles(cluster)
        async with cluster.client(endpoints=[name]) as there, there.watch("other") as changes:
            await hang_after_one_write(cluster, leader, name)
            for _ in range(100):
                assert not changes.is_live
                await trio.sleep(0.02)
            assert "cannot write its Raft log" in (await there.health(client_url(name))).error
            cluster.repair_disk(name)
            await until(lambda: changes.is_live, 5)
            assert (await there.health(client_url(name))).is_healthy

    play(scenario)


def test_no_change_makes_the_cluster_depend_on_a_hung_voter() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, (name, other) = await stable_roles(cluster)
        await hang_after_one_write(cluster, leader, name)
        async with cluster.client(endpoints=[leader]) as operator:
            for healthy in (other, leader):
                with pytest.raises(Unavailable, match=f"{name} cannot accept log entries"):
                    await operator.member_remove(cluster.node(healthy).member_id)
            with pytest.raises(FailedPrecondition, match=f"{name} cannot accept log entries"):
                await operator.move_leader(cluster.node(name).member_id)
            await operator.member_remove(cluster.node(name).member_id)
            await operator.put("k", b"after")

    play(scenario)


def test_a_hung_learner_is_promoted_only_after_its_repair() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, _ = await stable_roles(cluster)
        async with cluster.client(endpoints=[leader]) as operator:
            for _ in range(30):
                await operator.put("k", b"v")
            added = await operator.member_add([peer_url("n4")], is_learner=True)
            cluster.add("n4")
            await cluster.start("n4")
            await trio.sleep(3)
            await hang_after_one_write(cluster, leader, "n4")
            with pytest.raises(FailedPrecondition, match="in sync with leader"):
                await operator.member_promote(added.member.id)
            cluster.repair_disk("n4")
            await trio.sleep(0.5)
            await operator.member_promote(added.member.id)

    play(scenario)


def test_a_member_without_room_for_a_snapshot_names_that_as_the_cause() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, (name, _) = await stable_roles(cluster)
        await cluster.kill(name)
        for _ in range(30):
            await client(cluster, leader).put(b"k", b"v")
            await trio.sleep(0.1)
        cluster.fill_disk(name, free_bytes=2**20)
        await cluster.start(name)
        await trio.sleep(5)
        assert "could not install a snapshot from the leader: the snapshot needs" in str(
            cluster.node(name).service.health()["linearizable_read"]
        )

    play(scenario, catch_up_entries=2, catch_up_entries_max=4)


@pytest.mark.parametrize("what", ["log", "store"])
def test_a_write_is_logged_while_it_hangs(what: str) -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, (name, _) = await stable_roles(cluster)
        await trio.sleep(1)
        cluster.hang_disk(name, log=what == "log", store=what == "store")
        await client(cluster, leader).put(b"k", b"v")
        await trio.sleep(4)
        # A simulated host has one worker for all small files, and a save of the record of authors hangs there too.
        expected = {"store", "data directory"} if what == "store" else {"log"}
        assert {one["file"] for one in cluster.node(name).log.of("node.disk.stuck")} == expected

    play(scenario)


def test_a_leader_whose_store_holds_up_apply_hands_over(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.writes.applier.OVERLAY_BYTES_MAX", 5000)

    async def scenario(cluster: Cluster) -> None:
        leader, (name, _) = await stable_roles(cluster)
        cluster.hang_disk(leader, log=False)
        for _ in range(5):
            await client(cluster, name).put(b"k", bytes(2000))
        await trio.sleep(5)
        assert await cluster.leader() != leader

    play(scenario)


async def refuses_all_data(cluster: Cluster, name: str) -> None:
    node = cluster.node(name)
    assert node.machine.get(b"k") is not None
    assert not node.service.is_auth_on
    requests = {
        Method.RANGE: SERIALIZABLE,
        Method.WATCH_CREATE: [b"k", b"", 1],
        Method.SNAPSHOT: [0, 0, True],
        Method.AUTHENTICATE: ["root", "wrong"],
        Method.MEMBER_LIST: [],
        Method.EVENTS: [],
    }
    for method, arguments in requests.items():
        with pytest.raises(Unavailable):
            await client(cluster, name).request(method, arguments, timeout_ms=300)
    with pytest.raises(Unavailable):
        node.service.verify_token("token", "address")
    assert await client(cluster, name).request(Method.STATUS, [])


@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_the_time_before_authentication_is_never_served_and_not_after_a_restart(is_rolled_back: bool) -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, (name, _) = await stable_roles(cluster)
        host = cluster.members[name].host
        await client(cluster, leader).put(b"k", b"secret")
        await trio.sleep(1)
        copy = host.image()
        past = cluster.node(leader).machine.applied_index
        async with cluster.client() as admin:
            await admin.user_add("root", "pw")
            await admin.user_grant("root", "root")
            await admin.auth_enable(insecure=True)
        await trio.sleep(1)
        await cluster.wipe(name)
        if is_rolled_back:
            cluster.put_back(name, copy)
        observe = host.settings.on_node

        def stay_in_the_past(_, node) -> None:
            observe(name, node)
            commit = node.consensus.handlers.to_applier
            node.election.replay_to = 0
            node.consensus.handlers.to_applier = lambda entries: commit([one for one in entries if one[0] <= past])

        host.settings.on_node = stay_in_the_past
        for _ in range(2):
            await cluster.start(name)
            await until(lambda: cluster.node(name).machine.applied_index == past, 10)
            await trio.sleep(0.5)
            await refuses_all_data(cluster, name)
            await cluster.kill(name)
        host.settings.on_node = observe
        await cluster.start(name)
        with pytest.raises(InvalidArgument, match="user name is empty"):
            await client(cluster, name).request(Method.RANGE, SERIALIZABLE)
        await trio.sleep(1)
        for one in cluster.names:
            await cluster.kill(one)
        await cluster.start(name)
        root = client(cluster, name)
        root.login = Login("root")
        assert (await root.request(Method.RANGE, SERIALIZABLE))[0], "once current, it needs no quorum"

    play(scenario, auto_rejoin=True, founds_newest=True)


def test_authentication_that_is_enabled_during_a_long_replay_is_not_missed() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, (name, _) = await stable_roles(cluster)
        host = cluster.members[name].host
        held = []
        handlers = []
        await client(cluster, leader).put(b"k", b"secret")
        await cluster.wipe(name)
        observe = host.settings.on_node

        def apply_nothing(_, node) -> None:
            observe(name, node)
            handlers.append(node.consensus.handlers.to_applier)
            node.election.replay_to = 0
            node.consensus.handlers.to_applier = held.extend

        host.settings.on_node = apply_nothing
        await cluster.start(name)
        node = cluster.node(name)
        await until(lambda: node.readiness.is_behind, 30)
        past = cluster.node(leader).machine.applied_index
        async with cluster.client(endpoints=[leader]) as admin:
            await admin.user_add("root", "pw")
            await admin.user_grant("root", "root")
            await admin.auth_enable(insecure=True)
        await trio.sleep(5)
        handlers[-1]([entry for entry in held if entry[0] <= past])
        await until(node.replay.caught_up.is_set, 5)
        await trio.sleep(0.5)
        await refuses_all_data(cluster, name)
        handlers[-1]([entry for entry in held if entry[0] > past])
        node.consensus.handlers.to_applier = handlers[-1]
        await until(lambda: not node.replay.is_active, 5)
        with pytest.raises(InvalidArgument, match="user name is empty"):
            await client(cluster, name).request(Method.RANGE, SERIALIZABLE)

    play(scenario, auto_rejoin=True, founds_newest=True)
