"""A node on a disk that fails, and on one that is full (law 7, S16), in virtual time.

A failed sync ends the node. What it answered before is there after the restart. A full disk does not end the node: the
alarm rejects writes that grow the store. Writes that free space go on, and the alarm then clears by itself.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import trio

from coord.errors import ApiError, DiskError, NodeError, ResourceExhausted
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.sim.disk import SyncFailure
from coord.testing.sim.node import SimClient, SimHost, SimSettings
from tests.node.cluster_rig import ClusterRig, play_on_cluster
from tests.node.conftest import Scenario, play

NO_SPACE = "etcdserver: mvcc: database space exceeded"
SYNCS = range(1, 46)
SEGMENT_BYTES = 8 * 1024


def leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaves(inner)
    else:
        yield error


class Writers:
    """Clients that each count up in a key of their own, and the results of their writes."""

    def __init__(self) -> None:
        self.acknowledged: dict[bytes, int] = {}
        self.issued: dict[bytes, int] = {}
        self.late = 0
        """Answers to writes that were sent although the node knew that its log had failed."""

    async def run(self, host: SimHost, node: Node) -> None:
        def answered(reply: object) -> None:
            self.late += bool(host.log.of("wal.sync.failed"))

        client = SimClient(node, answered=answered)
        async with trio.open_nursery() as nursery:
            for number in range(4):
                nursery.start_soon(self._count, client, b"key%d" % number)

    async def _count(self, client: SimClient, key: bytes) -> None:
        while True:
            number = self.issued[key] = self.issued.get(key, 0) + 1
            await client.put(key, b"%d" % number + bytes(300))
            self.acknowledged[key] = number

    async def check(self, host: SimHost, node: Node) -> None:
        """Check that all acknowledged writes are there, and nothing that was not sent."""
        client = SimClient(node)
        for key, issued in self.issued.items():
            value = await client.get(key)
            found = 0 if value is None else int(value.rstrip(b"\0"))
            assert self.acknowledged.get(key, 0) <= found <= issued


def failure_of(scenario: Scenario, host: SimHost) -> list[BaseException]:
    """Run a node that ends by itself, and return the reasons."""
    with pytest.raises(BaseExceptionGroup) as caught:
        play(scenario, host, limit_s=60)
    return list(leaves(caught.value))


@pytest.mark.slow
@pytest.mark.parametrize("style", list(SyncFailure))
def test_a_sync_that_fails_ends_the_node_and_nothing_acknowledged_is_lost(style: SyncFailure) -> None:
    """Each sync of a node's life fails once, including those of its start. Then the process or the machine restarts."""
    total = 0
    for number in SYNCS:
        host = SimHost(number, SimSettings(segment_bytes=SEGMENT_BYTES))
        host.disk.sync_failure = style
        host.disk.fail_sync_at = number
        writers = Writers()

        reasons = failure_of(writers.run, host)

        assert reasons
        assert all(isinstance(reason, DiskError) for reason in reasons), reasons
        assert "Input/output error" in str(reasons[0])
        assert not writers.late
        total += sum(writers.acknowledged.values())
        # Pages that never reached the disk are still there after kill -9, but not after a power loss. Test both, in
        # either order.
        host.restart() if number % 2 else host.lose_power()
        play(writers.check, host)
        play(writers.check, host)
    assert total > 200


@pytest.mark.nightly
@pytest.mark.slow
def test_a_sync_that_fails_loses_nothing_even_if_nothing_unsynced_survives() -> None:
    """This is the worst power loss. It exposes any answer that was given before its own sync returned."""
    for number in SYNCS:
        host = SimHost(number, SimSettings(segment_bytes=SEGMENT_BYTES))
        writers = Writers()

        async def fail_later(host: SimHost, node: Node, number: int = number, writers: Writers = writers) -> None:
            host.disk.fail_sync_at = number
            await writers.run(host, node)

        failure_of(fail_later, host)

        host.disk.crash(lambda _: 0)
        host.medium.crash()
        play(writers.check, host)


def test_the_log_says_why_the_node_ends() -> None:
    host = SimHost(1)

    async def scenario(host: SimHost, node: Node) -> None:
        host.disk.fail_sync_at = 1
        await SimClient(node).put(b"a", b"1")
        # The failed sync may be that of the next segment, which the put does not wait for.
        await trio.sleep_forever()

    (reason,) = failure_of(scenario, host)

    assert "Input/output error" in str(reason)
    assert [str(line["error"]) for line in host.log.of("wal.sync.failed")] == [str(reason)]


def test_a_segment_that_cannot_be_prepared_ends_the_node_too() -> None:
    """The thread that prepares segments uses the same disk, so law 7 holds for its failures too."""
    host = SimHost(3)

    async def scenario(host: SimHost, node: Node) -> None:
        def fail(operation: str) -> None:
            if operation.startswith("create spare"):
                host.disk.fail_sync_at = 1

        host.disk.observer = fail
        client = SimClient(node)
        while True:
            await client.put(b"a", bytes(4000))

    reasons = failure_of(scenario, host)

    assert all(isinstance(reason, DiskError) for reason in reasons)
    assert host.log.of("wal.sync.failed")


# A full disk.


def take_all_space(host: SimHost, left_bytes: int = 0) -> None:
    """Let other programs fill the disk, except for `left_bytes`."""
    host.disk.capacity_bytes = 2**40
    host.disk.capacity_bytes -= host.disk.free_bytes(host.medium.directory) - left_bytes


async def alarms(client: SimClient) -> list[list[int]]:
    found: list[list[int]] = await client.request(Method.ALARM_LIST, [])
    return found


async def until_alarm(client: SimClient, raised: bool) -> None:
    while bool(await alarms(client)) is not raised:  # noqa: ASYNC110 - a client can only ask
        await trio.sleep(0.1)


async def assert_refused(client: SimClient) -> None:
    """Check that writes which grow the store fail with etcd's message. A transaction without puts must succeed."""
    for op, arguments in ((Op.PUT, [b"more", b"x"]), (Op.TXN, [[], [[1, [b"more", b"x"]]], []]), (Op.LEASE_GRANT, [9])):
        with pytest.raises(ResourceExhausted) as caught:
            await client.write(op, arguments)
        assert caught.value.text == NO_SPACE


async def fill(client: SimClient, value_bytes: int = 1000) -> int:
    """Put new keys until a put is rejected, and return how many succeeded."""
    for number in range(10_000):
        try:
            await client.write_many([[0, int(Op.PUT), None, [b"fill%05d" % number, bytes(value_bytes)]]])
        except ResourceExhausted:
            return number
    raise AssertionError("never full")


async def free_space(client: SimClient) -> None:
    """Delete all and compact: neither needs more space than a full disk has."""
    await client.write(Op.DELETE_RANGE, [b"fill", b"film"])
    await client.write(Op.COMPACT, [client.node.revision, True])


def test_the_quota_refuses_growing_writes_and_its_alarm_clears_automatically() -> None:
    """S16: it is raised at the quota, and cleared below 90 % of it. Reads, deletes, revokes and compaction go on."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        lease, _ = await client.write(Op.LEASE_GRANT, [3600])
        await client.put(b"leased", b"x", lease)
        taken = await fill(client)
        assert 150 <= taken <= 200
        await until_alarm(client, raised=True)

        await assert_refused(client)
        assert await client.get(b"fill00000") == bytes(1000)
        await client.write(Op.LEASE_REVOKE, [lease])
        assert await client.get(b"leased") is None
        assert await client.write(Op.TXN, [[], [[2, [b"fill00000"]]], []]) == [True, [[2, node.revision, [1, []]]]]
        await trio.sleep(5)
        assert await alarms(client), "nothing was compacted yet"

        await free_space(client)
        await until_alarm(client, raised=False)
        await client.put(b"more", b"x")
        assert len(host.log.of("alarm.state.raised")) == len(host.log.of("alarm.state.cleared")) == 1

    play(scenario, SimHost(1, SimSettings(options={"quota_bytes": 200_000})))


def test_a_delete_in_a_frame_with_a_refused_put_succeeds() -> None:
    """A client puts the writes of many callers into one frame. Each write succeeds or fails by itself."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await fill(client)
        frame = [[0, int(Op.PUT), None, [b"big", b"x"]], [0, int(Op.DELETE_RANGE), None, [b"fill00000"]]]
        with pytest.raises(ResourceExhausted):
            await client.write_many(frame)
        assert await client.get(b"fill00000") is None
        assert await client.get(b"big") is None

    play(scenario, SimHost(1, SimSettings(options={"quota_bytes": 200_000})))


def test_what_the_alarm_refuses_takes_no_space_in_the_log() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.write(Op.ALARM, [1, node.member_id, 1])
        last = node.raft.log.last_index
        for _ in range(100):
            await assert_refused(client)
        assert node.raft.log.last_index == last

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("left_bytes", [0, 100])
def test_the_nospace_alarm_is_raised_while_the_log_still_has_space_for_it(left_bytes: int) -> None:
    """S16: the current segment has space for the alarm's entry, for deletes, and for whatever else frees space."""
    host = SimHost(2, SimSettings(segment_bytes=2**20))

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        lease, _ = await client.write(Op.LEASE_GRANT, [3600])
        await client.put(b"a", b"1", lease)
        take_all_space(host, left_bytes)
        await fill(client)
        await until_alarm(client, raised=True)
        # With some bytes left, the node finds the disk full only when it makes the next segment.
        assert ("wal.disk.full" in host.log.names) is bool(left_bytes)

        await assert_refused(client)
        assert await client.get(b"a") == b"1"
        await client.write(Op.LEASE_REVOKE, [lease])
        await free_space(client)
        assert await client.get(b"a") is None
        assert await client.get(b"fill00000") is None

        host.disk.capacity_bytes = None
        await until_alarm(client, raised=False)
        await client.put(b"more", b"x")

    play(scenario, host, limit_s=120)


@pytest.mark.slow
@pytest.mark.parametrize("snapshot_count", [20, 10_000])
def test_a_full_disk_does_not_stop_a_log_that_can_recycle_its_segments(snapshot_count: int) -> None:
    """S16: released segments are used again while no new file can be made, however long that lasts.

    With many entries between two syncs of the store, the full log starts the next sync.
    """
    host = SimHost(4, SimSettings(snapshot_count=snapshot_count))

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        for _ in range(60):
            await client.put(b"a", bytes(3000))
        take_all_space(host)
        for _ in range(500):
            await client.write(Op.DELETE_RANGE, [b"none" * 100])

    play(scenario, host, limit_s=600)


def test_writes_that_met_a_full_disk_wait_and_are_acknowledged_when_there_is_space() -> None:
    host = SimHost(5)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.put(b"a", b"1")
        host.disk.write_budget_bytes = 700
        answers: list[int] = []

        async def write(number: int) -> None:
            await client.write_many([[0, int(Op.PUT), None, [b"k%d" % number, bytes(400)]]], timeout_ms=60_000)
            answers.append(number)

        async with trio.open_nursery() as nursery:
            for number in range(10):
                nursery.start_soon(write, number)
            await trio.sleep(20)
            assert "wal.disk.full" in host.log.names
            assert not answers, "nothing of it is on the disk"
            host.disk.write_budget_bytes = None
        assert len(answers) == 10
        await trio.sleep(3)
        assert not await alarms(client)
        await client.put(b"more", b"x")

    play(scenario, host, limit_s=120)

    async def check(host: SimHost, node: Node) -> None:
        for number in range(10):
            assert await SimClient(node).get(b"k%d" % number) == bytes(400)

    play(check, host)


def test_a_write_that_times_out_on_a_full_disk_says_that_it_may_still_be_applied() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        host.disk.write_budget_bytes = 0
        with pytest.raises(ApiError, match="may still be applied"):
            await client.put(b"a", b"1")
        host.disk.write_budget_bytes = None
        await until_alarm(client, raised=False)
        await trio.sleep(2)
        assert await client.get(b"a") == b"1"

    play(scenario, SimHost(6))


@pytest.mark.slow
def test_a_full_store_raises_the_alarm_and_deletes_free_space_on_its_reserve() -> None:
    host = SimHost(7)
    # The reserve holds the deletes and what is not flushed yet, up to 0.4 s of puts. Real stores have 64 MiB for this.
    host.medium.capacity_bytes = 850_000
    host.medium.reserve_bytes = 550_000

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        taken = await fill(client)
        assert taken >= 250
        await until_alarm(client, raised=True)
        await assert_refused(client)
        for number in (0, taken - 1):
            assert await client.get(b"fill%05d" % number) == bytes(1000), "acknowledged, if only in memory"

        await free_space(client)
        await until_alarm(client, raised=False)
        await client.put(b"more", b"x")
        assert await client.get(b"fill00000") is None

    play(scenario, host, limit_s=120)


@pytest.mark.slow
def test_flushes_of_a_full_store_are_retried_with_a_pause() -> None:
    """A physical compaction waits for the flush. It must not make the node repeat the flush without a pause."""
    host = SimHost(8)
    host.medium.capacity_bytes = 300_000

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await fill(client)
        await client.write_many([[0, int(Op.DELETE_RANGE), None, [b"fill", b"film"]]])
        before = len(host.log.of("store.disk.full"))
        with trio.move_on_after(10):
            await client.write(Op.COMPACT, [node.revision, True])
        assert len(host.log.of("store.disk.full")) - before <= 11

    play(scenario, host, limit_s=120)


@pytest.mark.slow
def test_an_acknowledged_write_survives_power_loss_on_a_full_store() -> None:
    """Entries that the store has no space for are still in the log."""
    host = SimHost(9)
    host.medium.capacity_bytes = 200_000
    taken = 0

    async def scenario(host: SimHost, node: Node) -> None:
        nonlocal taken
        taken = await fill(SimClient(node))

    play(scenario, host, limit_s=120)
    host.medium.capacity_bytes = 2**30

    async def check(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        for number in range(taken):
            assert await client.get(b"fill%05d" % number) == bytes(1000)
        await until_alarm(client, raised=False)

    play(check, host)


def test_a_node_that_cannot_start_for_lack_of_space_says_so() -> None:
    host = SimHost(10)
    host.disk.capacity_bytes = 1000

    async def nothing(host: SimHost, node: Node) -> None:
        raise AssertionError("it runs")

    (reason,) = failure_of(nothing, host)
    assert isinstance(reason, NodeError)
    assert "No space left on device" in str(reason)
    host.restart()
    host.disk.capacity_bytes = None

    async def put(host: SimHost, node: Node) -> None:
        await SimClient(node).put(b"a", b"1")

    play(put, host)


@pytest.mark.slow
def test_a_full_disk_keeps_a_restarted_member_out_and_stops_no_node() -> None:
    """S1: recording a peer needs disk space. The others go on, and accept the member when they have space."""

    async def scenario(cluster: ClusterRig) -> None:
        await cluster.leader()
        await cluster.kill("n3")
        for name in ("n1", "n2"):
            take_all_space(cluster.hosts[name])
        await cluster.start("n3")
        await trio.sleep(5)
        third = cluster.nodes["n3"].member_id
        assert not any(cluster.nodes[name].peers.is_linked(third) for name in ("n1", "n2"))
        assert "free disk space" in cluster.hosts["n3"].log.of("peer.link.refused")[0]["reason"]
        assert await cluster.client("n1").get(b"a") is None
        for name in ("n1", "n2"):
            cluster.hosts[name].disk.capacity_bytes = None
        await cluster.leader()
        await cluster.agree()
        assert await cluster.client("n3").get(b"a") is None

    play_on_cluster(scenario)
