"""Three members over a network in memory: elections, replication, forwarding, failures and catching up."""

from __future__ import annotations

import pytest
import trio
from attrs import define

from coord.codec import encode
from coord.errors import ApiError, OutcomeUnknown
from coord.limits import ENTRY_BYTES_SHARED_MAX
from coord.node.core.ports import Done, Job
from coord.node.writes.waiters import ProposalTotals
from coord.protocol.entries import encode_entry
from coord.protocol.ops import AlarmAction, EntryKind, Method, Notification, Op
from coord.testing.sim.node import SimClient
from coord.testing.sim.worker import SimWorker
from coord.types import AlarmType, Role
from tests.node.cluster_rig import NAMES, ClusterRig, play_on_cluster, until


def test_three_members_elect_a_leader_and_hold_the_same_state() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        assert trio.current_time() < 1.0
        for name in NAMES:
            await cluster.client(name).put(name.encode(), b"1")
        for name in NAMES:
            for key in NAMES:
                assert await cluster.client(name).get(key.encode()) == b"1"
        await cluster.agree()
        assert [node.raft.role for node in cluster.nodes.values()].count(Role.LEADER) == 1
        assert cluster.nodes[leader].machine.cluster_id == cluster.nodes["n2"].machine.cluster_id != 0

    play_on_cluster(scenario)


def test_every_member_has_joined_once_all_exchanged_hellos() -> None:
    """S1: the log has the incarnations of all members that were met, so no member is blank."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await trio.sleep(1)
        for node in cluster.nodes.values():
            incarnations = {row.name: row.incarnation for row in node.machine.members.values()}
            assert incarnations == {name: cluster.nodes[name].options.incarnation for name in NAMES}
            assert not node.raft.configuration.blank

    play_on_cluster(scenario)


def test_a_member_answers_a_write_after_it_has_applied_it() -> None:
    """S14: a client that wrote through a follower can read its write there without a ReadIndex round."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        client = cluster.client(cluster.followers()[0])
        for number in range(20):
            await client.put(b"k", b"%d" % number)
            arguments = [b"k", b"", 0, 0, 0, 0, True]
            records, _, _ = await client.request(Method.RANGE, arguments)
            assert records[0][5] == b"%d" % number

    play_on_cluster(scenario)


def test_many_frames_of_a_follower_travel_together() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        follower = cluster.nodes[cluster.followers()[0]]
        client = cluster.client(follower.name)
        async with trio.open_nursery() as nursery:
            for number in range(300):
                nursery.start_soon(client.put, b"%d" % number, b"v")
        assert len(client.acknowledged) == 300
        assert not follower.waiters.sent
        assert not follower.waiters.placed
        assert follower.waiters.sent_load == follower.waiters.placed_load == ProposalTotals()

    play_on_cluster(scenario)


@pytest.mark.slow
def test_a_killed_leader_is_replaced_at_once_and_no_write_is_lost() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        for round_number in range(6):
            leader = await cluster.leader()
            client = cluster.client(cluster.followers()[0])
            await client.put(b"%d" % round_number, b"v")
            await cluster.kill(leader)
            killed_at = trio.current_time()
            await cluster.leader()
            assert trio.current_time() - killed_at < 0.3
            await client.put(b"%d after" % round_number, b"v")
            await cluster.start(leader)
        await cluster.agree()
        for name in NAMES:
            for number in range(6):
                assert await cluster.client(name).get(b"%d" % number) == b"v"
                assert await cluster.client(name).get(b"%d after" % number) == b"v"

    play_on_cluster(scenario)


@pytest.mark.slow
def test_writes_under_changes_of_leader_are_applied_once_or_unknown() -> None:
    """No acknowledged write is missing, and no rejected write was applied."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        done: set[bytes] = set()
        refused: set[bytes] = set()

        async def write(name: str, low: int) -> None:
            for number in range(low, low + 60):
                if name not in cluster.nodes:
                    return
                key = b"%s/%d" % (name.encode(), number)
                try:
                    with trio.move_on_after(8):
                        await cluster.client(name).put(key, b"v")
                        done.add(key)
                except OutcomeUnknown:
                    pass
                except ApiError:
                    refused.add(key)
                await trio.sleep(0.01)

        for low in (0, 100, 200):
            async with trio.open_nursery() as nursery:
                for name in NAMES:
                    nursery.start_soon(write, name, low)
                await trio.sleep(0.3)
                leader = await cluster.leader()
                await cluster.kill(leader)
                nursery.cancel_scope.deadline = trio.current_time() + 20
            await cluster.start(leader)
            await cluster.leader()
        await cluster.agree()
        records, _, _ = await cluster.client("n1").request(Method.RANGE, [b"\0", b"\0"])
        found = {record[0] for record in records}
        assert len(done) > 200
        assert done <= found
        assert not refused & found

    play_on_cluster(scenario)


@pytest.mark.slow
def test_all_members_lose_power_at_once() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        client = cluster.client(cluster.followers()[0])
        for number in range(50):
            await client.put(b"%d" % number, b"v" * 500)
        for name in NAMES:
            await cluster.kill(name)
        await cluster.start(*NAMES)
        leader = await cluster.leader()
        for number in range(50):
            assert await cluster.client(leader).get(b"%d" % number) == b"v" * 500
        await cluster.agree()
        assert not any(host.log.of("snapshot.transfer.started") for host in cluster.hosts.values())

    play_on_cluster(scenario)


def test_follower_that_was_down_catches_up_by_the_log() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        away = cluster.followers()[0]
        await cluster.kill(away)
        leader = await cluster.leader()
        for number in range(100):
            await cluster.client(leader).put(b"%d" % number, b"v")
        await cluster.start(away)
        await cluster.agree()
        assert not cluster.hosts[away].log.of("snapshot.state.installed")

    play_on_cluster(scenario)


@pytest.mark.slow
def test_follower_that_was_down_for_long_catches_up_by_a_snapshot() -> None:
    """The leader keeps no log for a follower that is gone. On return it gets the state, and its watches the history."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        away = cluster.followers()[0]
        await cluster.client(leader).put(b"before", b"v")
        await cluster.kill(away)
        leader = await cluster.leader()
        for number in range(300):
            await cluster.client(leader).put(b"%d" % (number % 50), b"v" * 100)
            await trio.sleep(0.01)
        assert cluster.nodes[leader].raft.log.base_index > 200
        await cluster.start(away)
        await cluster.agree()
        assert cluster.hosts[away].log.of("snapshot.state.installed")
        await cluster.client(away).put(b"after", b"v")
        assert await cluster.client(leader).get(b"after") == b"v"
        # The follower has stored the snapshot, and can start from it.
        await cluster.kill(away)
        await cluster.start(away)
        await cluster.agree()
        await cluster.kill(leader)
        await cluster.leader()
        assert await cluster.client(away).get(b"before") == b"v"
        assert await cluster.client(away).get(b"after") == b"v"

    play_on_cluster(scenario, options={"catch_up_entries": 10, "catch_up_entries_max": 10})


@pytest.mark.slow
def test_a_partitioned_follower_gets_a_snapshot_without_a_restart() -> None:
    """S30: its watches go on from their own revisions, with every event once."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        away = cluster.followers()[0]
        watcher = cluster.client(away)
        # Normally its clients would go to another member. This client stays.
        cluster.nodes[away].readiness.on_leaderless = lambda: None
        await watcher.request(Method.WATCH_CREATE, [b"k", b"l"])
        others = [name for name in NAMES if name != away]
        for other in others:
            cluster.network.cut(other, away)
            cluster.network.cut(away, other)
        first = cluster.nodes[leader].revision + 1
        for number in range(300):
            await cluster.client(leader).put(b"k%d" % (number % 50), b"v" * 100)
            await trio.sleep(0.03)
        cluster.network.heal()
        await cluster.agree()
        assert cluster.hosts[away].log.of("snapshot.state.installed")
        await trio.sleep(1)
        seen = [
            event[1][2] for note in watcher.notifications if note[0] == int(Notification.EVENTS) for event in note[3]
        ]
        assert seen == list(range(first, first + 300))

    play_on_cluster(scenario, options={"catch_up_entries": 10, "catch_up_entries_max": 10})


def test_without_a_quorum_writes_end_in_time_and_say_why() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        follower = cluster.followers()[0]
        await cluster.client(leader).put(b"a", b"1")
        await cluster.agree()
        for name in NAMES:
            if name != follower:
                await cluster.kill(name)
        await trio.sleep(3)
        client = cluster.client(follower)
        began = trio.current_time()
        with pytest.raises(ApiError, match=f"no leader: {follower} waits for ") as refused:
            await client.write_many([[0, int(Op.PUT), None, [b"b", b"1"]]], timeout_ms=700)
        assert not isinstance(refused.value, OutcomeUnknown)
        assert 0.6 < trio.current_time() - began < 1.0
        with pytest.raises(ApiError, match="no leader"):
            await client.request(Method.RANGE, [b"a"], timeout_ms=700)
        records, _, _ = await client.request(Method.RANGE, [b"a", b"", 0, 0, 0, 0, True])
        assert records[0][5] == b"1"

    play_on_cluster(scenario)


def test_writes_wait_for_the_next_leader() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        follower = cluster.followers()[0]
        cluster.network.stop(leader)
        await trio.sleep(0.5)
        client = cluster.client(follower)
        stopped = cluster.nodes[leader].member_id
        await until(lambda: cluster.nodes[follower].raft.leader_id != stopped)
        await client.put(b"a", b"1")
        assert cluster.nodes[follower].revision == 2

    play_on_cluster(scenario)


@pytest.mark.slow
def test_an_isolated_member_keeps_its_term_until_a_second_one_starts() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        alone = cluster.nodes["n1"]
        await trio.sleep(60)
        assert alone.raft_term <= 1
        assert not alone.machine.cluster_id
        assert alone.readiness.missing() == ["n2", "n3"]
        began = trio.current_time()
        await cluster.start("n2")
        await cluster.leader()
        assert trio.current_time() - began < 2.0
        await cluster.client("n2").put(b"a", b"1")
        assert await cluster.client("n1").get(b"a") == b"1"
        await cluster.start("n3")
        await cluster.agree()
        await cluster.client("n3").put(b"a", b"2")

    play_on_cluster(scenario, start=("n1",))


def test_graceful_shutdown_transfers_leadership() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        client = cluster.client(cluster.followers()[0])
        await client.put(b"a", b"1")
        node = cluster.nodes[leader]
        applied = node.machine.applied_index
        began = trio.current_time()
        await node.stop()
        assert trio.current_time() - began < 0.5
        assert node.raft.role is Role.FOLLOWER
        assert node.raft.leader_id not in (0, node.member_id)
        assert cluster.hosts[leader].store.synced_index >= applied
        await client.put(b"b", b"1")
        await cluster.kill(leader)
        assert trio.current_time() - began < 1.0

    play_on_cluster(scenario)


def test_shutdown_after_a_stall_transfers_leadership_once_a_voter_is_heard() -> None:
    """S12: after a stall of its machine or of the network, the leader has heard from nobody for a while."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        node = cluster.nodes[leader]
        log = cluster.hosts[leader].log
        for name in cluster.followers():
            cluster.network.cut(name, leader)
        await trio.sleep(0.3)
        cluster.nursery.start_soon(node.stop)
        await trio.sleep(0.1)
        assert not log.of("raft.transfer.started")
        cluster.network.heal()
        await until(lambda: node.raft.role is Role.FOLLOWER)
        assert len(log.of("raft.transfer.finished")) == len(log.of("raft.transfer.started")) == 1
        assert await cluster.leader(but=leader) != leader

    play_on_cluster(scenario)


def test_a_stopping_leader_that_all_followers_decline_asks_once_per_heartbeat() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        await cluster.agree()
        node = cluster.nodes[leader]
        log = cluster.hosts[leader].log
        for name in cluster.followers():
            cluster.nodes[name].raft.stop_campaigning()
        cluster.nursery.start_soon(node.stop)
        await trio.sleep(node.options.heartbeat_s / 2)
        for rounds in (1, 2, 3):
            assert len(log.of("raft.transfer.failed")) == rounds
            assert len(log.of("raft.transfer.started")) == 2 * rounds
            await trio.sleep(node.options.heartbeat_s)

    play_on_cluster(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("decliners", [0, 1])
@pytest.mark.parametrize("is_transferring", [False, True])
def test_a_stopping_leader_does_not_pause_while_a_follower_can_take_over(decliners: int, is_transferring: bool) -> None:
    async def scenario(cluster: ClusterRig) -> None:
        node = cluster.nodes[await cluster.leader()]
        await cluster.agree()
        first = min((cluster.nodes[name] for name in cluster.followers()), key=lambda one: one.member_id)
        if decliners:
            first.raft.stop_campaigning()
        if is_transferring:
            assert node.election.hand_over(first.member_id)
        began = trio.current_time()
        await node.election.stop()
        assert node.raft.leader_id not in (0, node.member_id)
        assert trio.current_time() - began < node.options.heartbeat_s

    play_on_cluster(scenario)


@pytest.mark.slow
def test_rolling_restart_under_load_fails_no_write_elsewhere() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        written = 0
        failures: list[ApiError] = []

        async def load(name: str) -> None:
            nonlocal written
            while name in cluster.nodes and not cluster.nodes[name].election.is_stopping:
                written += 1
                try:
                    await cluster.client(name).put(b"%d" % written, b"v")
                except ApiError as error:
                    failures.append(error)
                await trio.sleep(0.005)

        for stopping in NAMES:
            async with trio.open_nursery() as nursery:
                for name in NAMES:
                    if name != stopping:
                        nursery.start_soon(load, name)
                await trio.sleep(0.2)
                await cluster.nodes[stopping].stop()
                await cluster.kill(stopping, power=False)
                await trio.sleep(0.5)
                await cluster.start(stopping)
                await trio.sleep(0.5)
                nursery.cancel_scope.cancel()
        await cluster.agree()
        assert written > 300
        assert not failures

    play_on_cluster(scenario)


def test_a_new_leader_clears_the_alarm_left_by_the_previous_one() -> None:
    """S16: every member has the alarm. If only the old leader could clear it, it would stay forever."""

    async def scenario(cluster: ClusterRig) -> None:
        name = await cluster.leader()
        leader = cluster.nodes[name]
        former = cluster.nodes[cluster.followers()[0]].member_id
        body = encode([int(AlarmAction.ACTIVATE), former, int(AlarmType.NOSPACE)])
        leader.consensus.propose_internal(encode_entry(EntryKind.ALARM, None, body))
        await until(lambda: bool(cluster.hosts[name].log.of("alarm.state.cleared")) and not leader.machine.alarms)
        await cluster.agree()
        await cluster.client(cluster.followers()[0]).put(b"a", b"1")

    play_on_cluster(scenario)


@pytest.mark.slow
def test_a_new_leader_continues_the_compaction_schedule() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        for number in range(10):
            await cluster.client("n1").put(b"a", b"%d" % number)
        await trio.sleep(38)
        await cluster.client("n1").put(b"a", b"again")
        await cluster.kill(await cluster.leader())
        leader = cluster.nodes[await cluster.leader()]
        await until(lambda: leader.machine.compact_revision > 1, 8)

    play_on_cluster(scenario, options={"compaction_retention": 20.0})


def test_paused_leader_that_resumes_follows_the_next() -> None:
    """S11, S14: the writes it had received are not lost, and its answers are correct."""

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        await cluster.client(leader).put(b"a", b"1")
        cluster.network.stop(leader)
        stopped = cluster.nodes.pop(leader)
        await cluster.leader()
        await cluster.client(cluster.followers()[0]).put(b"a", b"2")
        stale = SimClient(stopped)
        with pytest.raises(ApiError):
            await stale.request(Method.RANGE, [b"a"], timeout_ms=100)
        cluster.network.resume(leader)
        cluster.nodes[leader] = stopped
        await cluster.leader()
        assert await stale.get(b"a") == b"2"
        await cluster.agree()

    play_on_cluster(scenario)


def test_leader_whose_disk_stalls_applies_backpressure_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Law 4: the others commit without it and clients go on writing, but the leader's memory is limited."""
    monkeypatch.setattr("coord.node.compose.LOG_BYTES_OPEN_MAX", 20_000)

    async def scenario(cluster: ClusterRig) -> None:
        leader = await cluster.leader()
        node = cluster.nodes[leader]
        client = cluster.client(cluster.followers()[0])
        stuck: list[tuple[Job, Done]] = []
        worker = node.log_writer.worker
        log = node.raft.log
        node.log_writer.worker = _StuckWorker(stuck)

        async def write(number: int) -> None:
            await client.put(b"%d" % number, bytes(1000))

        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(write, number)
                await trio.sleep(0.01)
            assert 10 < len(client.acknowledged) < 40
            assert log.bytes_above(log.persisted_index) < 40_000
            assert node.raft.role is Role.LEADER
            node.log_writer.worker = worker
            for job, done in stuck:
                worker.submit(job, done)
        assert len(client.acknowledged) == 100
        await cluster.agree()

    # The waiting writes are merged into entries of the full size, which a segment must hold.
    play_on_cluster(scenario, segment_bytes=2 * ENTRY_BYTES_SHARED_MAX)


@define
class _StuckWorker:
    """A worker that does nothing."""

    jobs: list[tuple[Job, Done]]
    busy_for_s = took_s = 0.0

    def submit(self, job: Job, done: Done) -> None:
        self.jobs.append((job, done))

    def close(self) -> bool:
        return True


def test_a_leader_whose_disk_hangs_transfers_leadership() -> None:
    """Its heartbeats go on, so nobody would replace it, and its clients would wait forever."""

    async def scenario(cluster: ClusterRig) -> None:
        old = await cluster.leader()
        await cluster.client(old).put(b"a", b"1")
        stuck = cluster.nodes[old]
        assert isinstance(stuck.log_writer.worker, SimWorker)
        stuck.log_writer.worker.delay_s_max = 1e6
        # The others are a quorum.
        await cluster.client(old).put(b"b", b"2")
        await until(lambda: stuck.raft.role is not Role.LEADER, within_s=3.0)
        new = await cluster.leader(but=old)
        assert new != old
        await cluster.client(new).put(b"c", b"3")

    play_on_cluster(scenario)
