"""Whatever a client has begun ends when it has gone, also if only its stream is reset."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any

import pytest
import trio
from attrs import astuple

from coord.errors import FailedPrecondition, ResourceExhausted
from coord.limits import BACKUP_DISCONNECTED_S, BACKUP_IDLE_S, BACKUPS_MAX, MIB
from coord.node.core.context import Part
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play

from .in_memory import GrpcClient

Leave = Callable[[GrpcClient, int], None]


def reset(client: GrpcClient, stream: int) -> None:
    client.machine.reset_stream(stream, 8)
    client.socket.take([client.machine.data_to_send()])


def hang_up(client: GrpcClient, stream: int) -> None:
    client.socket.close()


on_reset_and_hang_up = pytest.mark.parametrize("leave", [reset, hang_up])


async def begin_backup(client: SimClient) -> int:
    backup, _, _ = await client.request(Method.SNAPSHOT, [])
    return int(backup)


def test_each_part_that_can_forget_a_client_learns_of_disconnects() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        parts = [part for part in astuple(node, recurse=False) if isinstance(part, Part) and hasattr(part, "forget")]
        assert {part.forget for part in (*parts, node.waiters, node.audit.orders)} == set(node.context.on_disconnect)

    play(scenario)


def test_a_disconnect_frees_the_slots_of_its_backups_at_once() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        gone = SimClient(node)
        other = SimClient(node)
        for _ in range(BACKUPS_MAX):
            await begin_backup(gone)
        with pytest.raises(ResourceExhausted):
            await begin_backup(other)
        node.service.forget(gone)
        for _ in range(BACKUPS_MAX):
            await begin_backup(other)
        with pytest.raises(ResourceExhausted):
            await begin_backup(other)

    play(scenario)


def test_a_backup_is_kept_only_for_a_client_that_reconnects() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        gone = SimClient(node)
        again = SimClient(node)
        resumed = await begin_backup(gone)
        left = await begin_backup(gone)
        node.service.forget(gone)
        await trio.sleep(1)
        await again.request(Method.SNAPSHOT, [resumed])
        await trio.sleep(BACKUP_DISCONNECTED_S + 1)
        assert (await again.request(Method.SNAPSHOT, [resumed]))[0] == resumed
        with pytest.raises(FailedPrecondition, match="does not have the requested backup"):
            await again.request(Method.SNAPSHOT, [left])

    play(scenario)


async def unread_snapshot(node: Node) -> tuple[GrpcClient, int]:
    node.backups.write_for_etcd = lambda view, file, pause: file.write(0, [bytes(3 * MIB)])
    client = GrpcClient(node)
    stream = client.open("/etcdserverpb.Maintenance/Snapshot", "SnapshotRequest", end=True)
    client.unread.add(stream)
    await client.run(2)
    assert [task.name for task in client.connection._nursery.child_tasks] == ["call"]
    return client, stream


@pytest.mark.slow
def test_a_snapshot_waits_for_its_reader_and_goes_on_at_once() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client, stream = await unread_snapshot(node)
        await trio.sleep(1.1 * BACKUP_IDLE_S)
        client.machine.increment_flow_control_window(8 * MIB, stream)
        await client.run()
        assert client.answers[stream].status[0] == "0"

    play(scenario)


@pytest.mark.slow
@on_reset_and_hang_up
def test_a_disconnect_ends_etcd_snapshots(leave: Leave) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        for _ in range(BACKUPS_MAX + 1):
            leave(*await unread_snapshot(node))
        await trio.sleep(BACKUP_DISCONNECTED_S + 1.5)
        assert not node.backups._backups

    play(scenario)


@on_reset_and_hang_up
def test_a_disconnect_ends_watches_and_waiting_calls(leave: Leave) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        client = GrpcClient(node)
        holder, waiter = [(await writer.write(Op.LEASE_GRANT, [600]))[0] for _ in range(2)]
        await writer.put(b"lock/%x" % holder, b"", holder)
        streams = [
            client.watch(b"k"),
            client.open("/v3lockpb.Lock/Lock", "LockRequest", b"lock", waiter, end=True),
            client.open("/v3electionpb.Election/Observe", "LeaderRequest", b"lock", end=True),
        ]
        await client.run()
        assert (node.watches.watch_count, node.locks.load) == (2, 1)
        for stream in streams:
            leave(client, stream)
        await trio.sleep(0.5)
        assert (node.watches.watch_count, node.locks.load) == (0, 0)
        assert await writer.get(b"lock/%x" % waiter) is None

    play(scenario)


@on_reset_and_hang_up
def test_a_disconnect_ends_a_long_read(leave: Leave, monkeypatch: pytest.MonkeyPatch) -> None:
    steps = 0
    has_begun = trio.Event()

    async def scenario(host: SimHost, node: Node) -> None:
        client = GrpcClient(node)
        stream = client.open("/etcdserverpb.Maintenance/HashKV", "HashKVRequest", end=True)

        def hash_kv(*_: Any) -> Generator[None, None, tuple[int, int]]:
            nonlocal steps
            has_begun.set()
            while steps < 1000:
                steps += 1
                yield
            return 0, 0

        # Each read of the clock ends a turn.
        monkeypatch.setattr("coord.node.reads.reader.TURN_BUDGET_S", 0)
        monkeypatch.setattr(type(node.machine), "hash_kv", hash_kv)
        await trio.sleep(0.1)
        client.socket.take([client.machine.data_to_send()])
        await has_begun.wait()
        leave(client, stream)
        await trio.sleep(1)
        assert steps < 10

    play(scenario)


@on_reset_and_hang_up
def test_a_disconnect_drops_passwords_that_wait_to_be_hashed(leave: Leave) -> None:
    class Busy:
        def submit(self, *_: Any) -> None:
            return

    async def scenario(host: SimHost, node: Node) -> None:
        node.logins.throttle.worker = Busy()  # type: ignore[assignment]
        client = GrpcClient(node)
        path = "/etcdserverpb.Auth/UserAdd"
        streams = [client.open(path, "AuthUserAddRequest", f"u{number}", "secret", end=True) for number in range(5)]
        await client.run(0.1)
        assert node.logins.throttle._count == 5
        for stream in streams:
            leave(client, stream)
        await trio.sleep(0.1)
        assert node.logins.throttle._count == 1, "only the one that is being hashed"

    play(scenario)
