"""The reader under load: it blocks no other work, answers every read, and keeps nothing for clients that left."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from coord.errors import ApiError, Behind, Code, ResourceExhausted
from coord.mvcc.machine import StateMachine
from coord.node.node import Node
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play


def in_steps(node: Node, step_s: float) -> None:
    """Advance the reader's clock by `step_s` whenever it is read."""
    now = node.reader.clock()

    def clock() -> float:
        nonlocal now
        now += step_s
        return now

    node.reader.clock = clock


def hold_rounds(node: Node) -> Callable[[], None]:
    """Hold back all ReadIndex rounds until the returned function is called."""
    held: list[tuple[int, int]] = []
    confirm = node.reader.confirmed
    node.consensus.handlers.to_reader = held.extend

    def release() -> None:
        node.consensus.handlers.to_reader = confirm
        confirm(held)
        node.loop.wake()

    return release


def test_many_ranges_of_one_round_share_one_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.mvcc.reads.ranges.RANGE_SLICE_KEYS", 100)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        for start in range(0, 2000, 500):
            await client.write_many([[0, 1, None, [b"k%05d" % key, b"v"]] for key in range(start, start + 500)])
        in_steps(node, 0.001)
        async with trio.open_nursery() as nursery:
            for _ in range(30):
                nursery.start_soon(client.request, Method.RANGE, [b"k", b"l"])
            passes = node.loop.passes
        # Thirty scans of twenty slices of a millisecond each, five to a turn.
        assert node.loop.passes - passes > 100

    play(scenario)


def test_many_small_reads_do_not_hold_up_a_turn() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        in_steps(node, 0.001)
        async with trio.open_nursery() as nursery:
            for _ in range(2000):
                nursery.start_soon(client.get, b"a")
            passes = node.loop.passes
        assert node.loop.passes - passes > 3

    play(scenario)


def test_transactions_over_many_keys_do_not_hold_up_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each runs without a pause. With a thousand waiters on a lock it takes 1 ms, so sixty in a turn are a stall."""

    async def scenario(host: SimHost, node: Node) -> None:
        now = node.reader.clock()

        def served() -> bytes:
            nonlocal now
            now += 0.001
            return b"\xf6"

        monkeypatch.setattr(StateMachine, "read_txn", lambda *_: (served, False))
        node.reader.clock = lambda: now
        client = SimClient(node)
        async with trio.open_nursery() as nursery:
            for _ in range(300):
                nursery.start_soon(client.request, Method.TXN, [[], [], []])
            passes = node.loop.passes
        assert node.loop.passes - passes > 300 / 10

    play(scenario)


def test_a_serializable_read_is_served_in_the_nodes_turn() -> None:
    """In the connection's own task, a thousand reads in one frame would block everything else."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.put(b"a", b"1")
        served = node.reader.ranges_served
        node.service.request(client, 1000, Method.RANGE, 0, [b"a", b"", 0, 0, 0, 0, True])
        assert node.reader.ranges_served == served
        await trio.testing.wait_all_tasks_blocked()
        assert node.reader.ranges_served == served + 1

    play(scenario)


def test_a_watch_with_a_start_revision_needs_no_read_index_while_there_is_a_leader() -> None:
    """It gets what this member will apply. But a watch from now on must start after every acknowledged write."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.put(b"a", b"1")
        release = hold_rounds(node)
        assert await client.request(Method.WATCH_CREATE, [b"a", b"", 1, 7]) == [7, 1]
        assert await client.request(Method.WATCH_CREATE, [b"a", b"", 9, 8]) == [8, 9]
        node.service.request(client, 101, Method.WATCH_CREATE, 0, [b"a", b"", 0, 9])
        await trio.testing.wait_all_tasks_blocked()
        assert node.watches.watch_count == 2
        for has_leader in (False, True):
            node.reader.raft = Mock(leader_id=int(has_leader))
            node.reader.is_stopping = has_leader
            node.service.request(client, 102 + has_leader, Method.WATCH_CREATE, 0, [b"a", b"", 1, 10 + has_leader])
            await trio.testing.wait_all_tasks_blocked()
            assert node.watches.watch_count == 2
        node.reader.is_stopping = False
        release()
        await trio.testing.wait_all_tasks_blocked()
        assert node.watches.watch_count == 4, "the one that was refused as the node stopped is none"

    play(scenario)


def test_canceled_reads_are_answered_and_those_of_a_lost_connection_are_not() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        stays = SimClient(node)
        goes = SimClient(node)
        release = hold_rounds(node)
        answers: list[object] = []
        goes.answered = answers.append
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(canceled, stays)
            await trio.testing.wait_all_tasks_blocked()
            for request_id in (1, 2):
                node.service.request(goes, request_id, Method.WATCH_CREATE, 0, [b"a"])
            node.service.forget(goes)
            for request_id in (1, 2, 3):
                node.service.request(stays, 99, Method.CANCEL, 0, [request_id])
        release()
        await trio.testing.wait_all_tasks_blocked()
        assert answers == []
        assert node.watches.watch_count == 0
        assert await stays.get(b"a") is None

    async def canceled(client: SimClient) -> None:
        with pytest.raises(ApiError) as caught:
            await client.get(b"a")
        assert caught.value.code is Code.CANCELED

    play(scenario)


def test_a_cancel_that_comes_too_late_does_not_affect_the_next_request_of_that_id() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        assert await client.get(b"a") is None
        node.service.request(client, 99, Method.CANCEL, 0, [2])
        assert await client.get(b"a") is None

    play(scenario)


@pytest.mark.slow
def test_disconnects_and_timeouts_cost_time_linear_in_the_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        clients = [SimClient(node) for _ in range(200)]
        hold_rounds(node)
        for client in clients:
            for request_id in range(1, 101):
                node.service.request(client, request_id, Method.RANGE, 1000, [b"a"])
        began = time.process_time()
        for client in clients[:100]:
            node.service.forget(client)
        for client in clients[100:150]:
            for request_id in range(1, 101):
                node.service.request(client, 999, Method.CANCEL, 0, [request_id])
        await trio.sleep(1.5)
        assert node.reader.waiting == []
        # An algorithm with quadratic cost takes more than 10 s.
        assert time.process_time() - began < 6

    play(scenario)


def test_reads_that_wait_for_a_revision_are_bounded_and_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.reads.reader.READS_PENDING_MAX", 10)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        errors: list[type[ApiError]] = []

        async def read() -> None:
            with pytest.raises(ApiError) as caught:
                await client.request(Method.RANGE, behind(99))
            errors.append(type(caught.value))

        async with trio.open_nursery() as nursery:
            for _ in range(12):
                nursery.start_soon(read)
        assert sorted(errors, key=str) == [Behind] * 10 + [ResourceExhausted] * 2

    play(scenario)


def behind(revision: int) -> list[object]:
    """A serializable get of a client that has seen `revision`."""
    return [b"a", b"", 0, 0, 0, 0, True, False, False, 0, 0, 0, 0, revision]


def test_a_serializable_txn_never_reads_an_older_revision_than_the_client_has_seen() -> None:
    """S29."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        with pytest.raises(Behind):
            await client.request(Method.TXN, [[], [[int(Op.RANGE), behind(2)]], []])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.request, Method.TXN, [[], [[int(Op.RANGE), behind(2)]], []])
            await trio.sleep(0.5)
            await client.put(b"a", b"1")

    play(scenario)


def test_internal_reads_are_admitted_when_clients_fill_the_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    """S11: leases expire under any load of reads."""
    monkeypatch.setattr("coord.node.reads.reader.READS_PENDING_MAX", 3)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        release = hold_rounds(node)
        for request_id in range(1, 9):
            node.service.request(client, request_id, Method.RANGE, 0, [b"a"])
        served: list[int] = []
        node.reader.after_read_index(lambda: served.append(1), float("inf"))
        release()
        await trio.testing.wait_all_tasks_blocked()
        assert served == [1]

    play(scenario)


def test_reads_that_wait_to_be_served_fill_the_queue_and_renewals_still_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.reads.reader.READS_PENDING_MAX", 3)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        lease, _ = await client.write(Op.LEASE_GRANT, [20])

        async def resume_soon() -> None:
            await trio.sleep(0.1)
            node.reader.resume()

        async with trio.open_nursery() as nursery:
            node.reader.pause()
            for _ in range(3):
                nursery.start_soon(client.request, Method.RANGE, behind(0))
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(resume_soon)
            with pytest.raises(ResourceExhausted):
                await client.request(Method.RANGE, [b"a"])
            assert await client.request(Method.LEASE_KEEP_ALIVE, [[lease]]) == [[lease, 20]]

    play(scenario)


def test_a_renewal_that_waits_for_an_expiry_times_out_and_leaves_with_its_connection() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        gone = SimClient(node)
        lease, _ = await client.write(Op.LEASE_GRANT, [2])
        # The disk stalls, so that the expiry is proposed but not applied.
        node.log_writer.worker = Stuck()
        await trio.sleep(4)
        assert node.leases.is_expiring([lease])
        node.service.request(gone, 1, Method.LEASE_KEEP_ALIVE, 0, [[lease]])
        with pytest.raises(ApiError, match="timed out"):
            await client.request(Method.LEASE_KEEP_ALIVE, [[lease]], timeout_ms=1000)
        node.service.forget(gone)
        await trio.testing.wait_all_tasks_blocked()
        assert node.reader.is_idle

    play(scenario)


class Stuck:
    busy_for_s = 0.0

    def submit(self, job: object, done: object) -> None:
        pass

    def close(self) -> bool:
        return True


def test_a_scan_past_its_deadline_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.mvcc.reads.ranges.RANGE_SLICE_KEYS", 1)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.write_many([[0, 1, None, [b"k%05d" % key, b"v"]] for key in range(500)])
        in_steps(node, 0.006)
        answers: list[object] = []
        client.answered = answers.append
        async with trio.open_nursery() as nursery:
            nursery.start_soon(scan, client)
            # Virtual time does not advance while a node has work left, so the node's own tick does not come.
            while not answers:
                await trio.lowlevel.checkpoint()
                node.reader.expire(node.reader.clock())

    async def scan(client: SimClient) -> None:
        with pytest.raises(ApiError, match="timed out"):
            await client.request(Method.RANGE, [b"k", b"l"], timeout_ms=100)

    play(scenario)


def test_a_long_range_is_answered_with_the_revision_that_it_shows(monkeypatch: pytest.MonkeyPatch) -> None:
    """With a later revision, the client would page on or watch from there, and miss the writes in between."""
    monkeypatch.setattr("coord.mvcc.reads.ranges.RANGE_SLICE_KEYS", 1)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        writer = SimClient(node)
        await client.write_many([[0, 1, None, [b"k%05d" % key, b"v"]] for key in range(100)])
        in_steps(node, 0.006)
        answers: list[list[object]] = []
        client.answered = answers.append

        async def write() -> None:
            while not answers:
                await writer.put(b"k99999", b"v")

        clock = trio.lowlevel.current_clock()
        assert isinstance(clock, trio.testing.MockClock)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            nursery.start_soon(client.request, Method.RANGE, [b"k", b"l"])
            while not answers:
                # Virtual time does not advance while a node has work left, but a write needs it.
                clock.jump(0.001)
                await trio.lowlevel.checkpoint()
        answer: Any = answers[0]
        # The result has the writer's key as it was at the returned revision.
        assert max(record[2] for record in answer[2][0]) == answer[1] < writer.acknowledged[-2]

    play(scenario)
