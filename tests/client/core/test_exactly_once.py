"""Exactly-once writes: retries through any node, and the errors where the outcome is unknown (S17–S21)."""

from __future__ import annotations

import os
import threading
from random import Random

import pytest
import trio

import coord
from coord.client import requests
from coord.client.core.calls import NEVER, Call
from coord.client.core.exactly_once import Sequencer
from coord.client.core.sequence import SequenceNumbers
from coord.codec import decode
from coord.errors import (
    ApiError,
    ClientClosed,
    DeadlineExceeded,
    InvalidArgument,
    OutcomeUnknown,
    ResourceExhausted,
    Unavailable,
    no_leader,
    too_many_requests,
)
from coord.limits import CLIENT_WINDOW
from coord.protocol.ops import Op
from coord.protocol.write_batches import registers
from coord.system import forks
from tests.client.fake_node import FakeNode
from tests.client.threaded_fakes import listening
from tests.client.trio_fakes import Network, a_client, run, run_until_idle


def a_cluster(nursery: trio.Nursery, *names: str) -> tuple[FakeNode, Network]:
    """Several endpoints that share one state, like a cluster."""
    state = FakeNode()
    return state, Network(nursery, dict.fromkeys(names, state))


# -- sequence numbers


def test_low_is_the_lowest_open_sequence_number() -> None:
    sequence = SequenceNumbers(client_id=9)
    first = sequence.issue()
    second = sequence.issue()
    third = sequence.issue()
    assert (first, second, third) == (1, 2, 3)
    sequence.close(second)
    assert sequence.low == 1
    sequence.close(first)
    assert sequence.low == 3
    sequence.close(third)
    assert sequence.low == 4
    assert sequence.issue() == 4


def test_at_most_a_window_of_sequence_numbers_is_open() -> None:
    sequence = SequenceNumbers(client_id=9)
    assert sequence.capacity == CLIENT_WINDOW
    for _ in range(CLIENT_WINDOW):
        sequence.issue()
    assert sequence.capacity == 0
    sequence.close(2)
    assert sequence.capacity == 0, "the window begins at low, not at how many are open"
    sequence.close(1)
    assert sequence.capacity == 2
    assert SequenceNumbers().capacity == 0, "nothing is numbered before the client is registered"


def test_a_delete_gets_its_number_once_low_has_passed_the_writes_that_were_given_up() -> None:
    """S26."""
    sequencer = Sequencer(print, int, sequence=SequenceNumbers(client_id=9))
    codes = (Op.PUT, Op.PUT, Op.DELETE_RANGE, Op.PUT, Op.PUT, Op.DELETE_RANGE)
    older, answered, first_delete, cancelled, put, delete = (Call(0, True, op, (), 0, NEVER, None) for op in codes)
    assert sequencer.try_number(older)
    assert sequencer.try_number(answered)
    answered.close()
    assert sequencer.try_number(first_delete), "a slow write alone holds up no delete"
    first_delete.close()
    assert sequencer.try_number(cancelled)
    cancelled.give_up()
    assert not sequencer.try_number(delete)
    sequencer.submit(put)
    sequencer.submit(delete)
    assert sequencer.take(9) == [put]
    assert not sequencer.has_work
    older.close()
    assert sequencer.has_work
    assert sequencer.take(9) == [delete]


# -- the Trio client


def test_a_write_whose_answer_is_lost_with_its_connection_is_applied_once_and_answered() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1", "n2:2")
        async with a_client(network) as client:
            await client.put("k", b"before")
            state.is_silent = True

            async def die() -> None:
                await run_until_idle()
                state.is_silent = False
                network.cut(str(client._core.active.endpoint))  # type: ignore[union-attr]

            nursery.start_soon(die)
            assert await client.put("k", b"v") == 3
            assert state.revision == 3
            assert len(state.applied) == 2

    run(test)


def test_a_write_that_a_silent_node_has_applied_is_answered_by_another() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1", "n2:2")
        async with a_client(network) as client:
            await client.put("k", b"before")
            await run_until_idle()
            silent = str(client._core.active.endpoint)  # type: ignore[union-attr]
            for name, wire in network.wires:
                if name == silent:
                    wire.server.is_held = True  # requests pass, answers do not
            started = trio.current_time()
            assert await client.put("k", b"v", timeout=4.0) == 3
            assert trio.current_time() - started == pytest.approx(1.0, abs=0.01)
            assert (state.revision, len(state.applied)) == (3, 2)
            assert str(client._core.active.endpoint) != silent  # type: ignore[union-attr]

    run(test)


def test_a_third_endpoint_is_tried_when_both_connections_are_silent() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1", "n2:2", "n3:3")
        async with a_client(network) as client:
            await client.put("k", b"before")
            await run_until_idle()
            for name in network.dialed:
                network.stop(name)
            assert len(set(network.dialed)) == 2
            assert await client.put("k", b"v", timeout=8.0) == 3
            assert len(state.applied) == 2

    run(test)


def test_a_write_with_an_unknown_outcome_is_retried() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")
        async with a_client(network) as client:
            await client.put("k", b"before")
            state.refusals = [OutcomeUnknown("the link to the leader broke")]
            assert await client.put("k", b"v") == 3

    run(test)


def test_a_refusal_says_nothing_of_an_earlier_attempt() -> None:
    """S19: the leader applied the write, but its answer was lost. The next node refuses the retry before the log."""

    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")
        async with a_client(network, timeout=2.0) as client:
            await client.put("k", b"before")
            for refusal in (InvalidArgument("etcdserver: request is too large"), too_many_requests()):
                state.refusals = [refusal]
                with pytest.raises(type(refusal)):
                    await client.put("k", b"sent once, and refused")
                state.refusals = [OutcomeUnknown("lost"), *[refusal] * 99]
                with pytest.raises(OutcomeUnknown, match="may still be applied; lost"):
                    await client.put("k", b"v")
                # With time for one more try, the write is answered.
                state.refusals = [OutcomeUnknown("lost"), refusal]
                before = state.revision
                assert await client.put("k", b"w") == before + 1

    run(test)


def test_a_recorded_error_is_the_answer_however_often_it_was_sent() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")
        async with a_client(network) as client:
            await client.put("k", b"before")
            state.refusals = [OutcomeUnknown("lost")]
            with pytest.raises(ApiError, match="requested lease not found"):
                await client.put("k", b"v", lease=404)

    run(test)


def test_an_expired_client_registers_again_and_retries_writes_that_were_sent_once() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")
        async with a_client(network) as client:
            await client.put("k", b"before")
            (first,) = state.records
            del state.records[first]
            state.records[0] = {}  # keeps the old ID in use, so that the client gets another one
            assert await client.put("k", b"v") == 3
            assert [number for _, number in state.applied] == [1, 1]
            assert state.applied[1][0] != first

    run(test)


def test_a_retried_write_of_an_expired_client_has_an_unknown_outcome() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")
        async with a_client(network) as client:
            await client.put("k", b"before")
            state.records.clear()
            state.records[0] = {}
            state.refusals = [OutcomeUnknown("lost")]
            with pytest.raises(
                OutcomeUnknown, match="dropped the record with which it detects this client's duplicate"
            ):
                await client.put("k", b"v")
            assert await client.put("k", b"w") == 3

    run(test)


def test_a_cancelled_write_closes_its_sequence_number_with_the_next_write() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")
        async with a_client(network) as client:
            await client.put("k", b"before")
            (client_id,) = state.records
            network.wires[0][1].hold()
            with trio.move_on_after(1):
                await client.put("k", b"given up")
            network.wires[0][1].release()
            await client.put("k", b"v")
            assert state.keys[b"k"][5] == b"v"
            assert state.lows[client_id] == 3

    run(test)


def test_each_attempt_of_a_single_write_is_counted() -> None:
    async def test(nursery: trio.Nursery) -> None:
        _, network = a_cluster(nursery, "n1:1", "n2:2")
        async with a_client(network) as client:
            await client.put("k", b"before")
            await run_until_idle()
            first = str(client._core.active.endpoint)  # type: ignore[union-attr]
            for name, wire in network.wires:
                if name == first:
                    wire.hold()

            async def cut() -> None:
                await run_until_idle()
                network.cut(first)

            nursery.start_soon(cut)
            call = await client._driver.call(True, int(Op.PUT), [b"k", b"v"])
            # S20: a recipe must know whether the write was sent only once before it relies on the answer.
            assert call.sends == 2
            assert (await client._driver.call(True, int(Op.PUT), [b"k", b"v"])).sends == 1

    run(test)


def test_a_write_that_cannot_be_sent_is_closed() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")
        async with a_client(network) as client:
            await client.put("k", b"before")
            (client_id,) = state.records
            with pytest.raises(InvalidArgument, match="too large"):
                await client.put("k", bytes(5_000_000))
            await client.put("k", b"v")
            assert state.lows[client_id] == 3

    run(test)


def test_a_timed_out_write_is_never_applied_once_a_later_one_was() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1", "n2:2")
        async with a_client(network) as client:
            await client.put("k", b"before")
            await run_until_idle()
            first = str(client._core.active.endpoint)  # type: ignore[union-attr]
            stuck = [wire for name, wire in network.wires if name == first]
            for wire in stuck:
                wire.client.is_held = True  # the request is delayed for a long time
            with pytest.raises(OutcomeUnknown):
                await client.put("k", b"late", timeout=0.2)
            assert await client.put("k", b"v") == 3
            for wire in stuck:
                wire.client.is_held = False
                wire.client.transmit()
            await run_until_idle()
            assert state.revision == 3
            assert state.keys[b"k"][5] == b"v"

    run(test)


@pytest.mark.slow
def test_writes_beyond_the_window_wait() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")
        async with a_client(network) as client:
            async with trio.open_nursery() as callers:
                for number in range(3 * CLIENT_WINDOW):
                    callers.start_soon(client.put, f"k{number}", b"v")
            assert len(state.keys) == len(state.applied) == 3 * CLIENT_WINDOW

    run(test)


def test_a_write_before_the_registration_says_why_it_had_to_wait() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")

        async with a_client(network, timeout=2.0) as client:
            session = state.sessions[0]
            network.down.add("n1:1")  # or a new connection would serve
            session.write = lambda request, *_: [request, 0, None, no_leader("n2 is missing")._to_wire()]  # type: ignore[method-assign]
            with pytest.raises(Unavailable, match="n2 is missing"):
                await client.put("k", b"v")
            session.write = lambda request, *_: [request, 0, None, too_many_requests()._to_wire()]  # type: ignore[method-assign]
            with pytest.raises(ResourceExhausted):
                await client.put("k", b"v")
            del session.write
            assert await client.put("k", b"v") == 2

    run(test)


def test_the_registration_gets_a_longer_timeout_than_a_short_first_write() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")

        async with a_client(network) as client:
            session = state.sessions[0]
            receive = session.receive
            given = []

            def commit_in_a_tenth_of_a_second(data: bytes) -> None:
                _, _, _, ids, writes = decode(data)
                if registers(decode(writes)):
                    [request, timeout_ms] = ids[0]
                    given.append(timeout_ms)
                    if timeout_ms < 100:
                        session.send_replies([[request, 0, None, OutcomeUnknown("too slow")._to_wire()]])
                        return
                receive(data)

            session.receive = commit_in_a_tenth_of_a_second  # type: ignore[method-assign]
            # The write was never sent, so its outcome is known.
            with pytest.raises(DeadlineExceeded):
                await client.put("k", b"v", timeout=0.02)
            assert await client.put("k", b"v") == 2
            assert given == [10, 20, 40, 80, 160]

    run(test)


def test_without_exactly_once_the_cluster_keeps_no_record() -> None:
    async def test(nursery: trio.Nursery) -> None:
        state, network = a_cluster(nursery, "n1:1")
        async with a_client(network, exactly_once=False) as client:
            assert await client.put("k", b"v") == 2
            assert not state.records
            state.refusals = [OutcomeUnknown("lost")]
            with pytest.raises(OutcomeUnknown):
                await client.put("k", b"v")

    run(test)


def test_an_async_client_is_closed_in_a_forked_process(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(nursery: trio.Nursery) -> None:
        _, network = a_cluster(nursery, "n1:1")
        async with a_client(network) as client:
            await client.put("k", b"v")
            with monkeypatch.context() as patched:
                patched.setattr(forks, "_count", forks.count() + 1)
                with pytest.raises(ClientClosed, match="created before a fork"):
                    await client.put("k", b"v")
            await client.put("k", b"v")

    run(test)


# -- the blocking client


@pytest.mark.slow
def test_the_blocking_client_sends_a_write_again_and_it_is_applied_once() -> None:
    state = FakeNode()
    with listening(state, state) as listeners:
        endpoints = [listener.endpoint for listener in listeners]
        with coord.connect_sync(endpoints, timeout=5.0, random=Random(1)) as client:
            client.put("k", b"before")
            state.refusals = [OutcomeUnknown("the link to the leader broke"), no_leader()]
            assert client.put("k", b"v") == 3
            state.is_silent = True

            def speak() -> None:
                state.is_silent = False

            timer = threading.Timer(0.3, speak)
            timer.start()
            assert client.put("k", b"w") == 4
            timer.join()
            assert len(state.applied) == 3
            refusal = InvalidArgument("etcdserver: request is too large")
            state.refusals = [OutcomeUnknown("lost"), *[refusal] * 99]
            # The reason is that of the last attempt without an answer. On a busy machine, that may be a later one.
            with pytest.raises(OutcomeUnknown, match=r"may still be applied; (lost|no answer from)"):
                client.put("k", b"v", timeout=1.0)
            state.refusals = [refusal]
            with pytest.raises(InvalidArgument):
                client.put("k", b"v")


def test_the_blocking_client_registers_again_when_it_has_expired() -> None:
    state = FakeNode()
    with listening(state) as (listener,), coord.connect_sync(listener.endpoint) as client:
        client.put("k", b"before")
        state.records.clear()
        state.records[0] = {}
        assert client.put("k", b"v") == 3
        state.records.clear()
        state.records[0] = {}
        state.refusals = [OutcomeUnknown("lost")]
        with pytest.raises(OutcomeUnknown, match="dropped the record with which it detects this client's duplicate"):
            client.put("k", b"w")
        assert client.put("k", b"w") == 4


def test_after_fork_each_process_has_a_client_id_and_a_connection_of_its_own() -> None:
    state = FakeNode()
    with listening(state) as (listener,), coord.connect_sync(listener.endpoint, timeout=5.0) as client:
        client.put("k", b"before")
        client._driver.core.choices = {5: 2}
        client._driver.core.first_revision = 9
        reading, writing = os.pipe()
        child = os.fork()
        if not child:
            try:
                client.put("child", b"v")
                assert (client._driver.core.choices, client._driver.core.first_revision) == ({5: 2}, 9), "S49"
                os.write(writing, b"%d" % client._driver.core.sequencer.sequence.client_id)
            finally:
                os._exit(0)
        os.close(writing)
        assert os.waitpid(child, 0)[1] == 0
        theirs = int(os.read(reading, 100))
        os.close(reading)
        client.put("parent", b"v")
        ours = client._driver.core.sequencer.sequence.client_id
        assert theirs != ours
        assert {(ours, 1), (ours, 2), (theirs, 1)} == set(state.applied)
        assert set(state.keys) == {b"k", b"child", b"parent"}


def test_after_fork_a_watch_goes_on_in_both_processes() -> None:
    with (
        listening(FakeNode()) as (listener,),
        coord.connect_sync(listener.endpoint, timeout=5.0) as client,
        client.watch("k", since=2) as watch,
    ):
        reading, writing = os.pipe()
        child = os.fork()
        if not child:
            try:
                os.write(writing, watch.next(timeout=5.0).events[0].kv.value)
            finally:
                os._exit(0)
        os.close(writing)
        listener.put(b"k", b"v")
        assert os.waitpid(child, 0)[1] == 0
        assert os.read(reading, 100) == watch.next(timeout=5.0).events[0].kv.value == b"v"
        os.close(reading)


@pytest.mark.slow
def test_a_write_without_a_sequence_number_waits_for_its_node_until_its_deadline() -> None:
    state = FakeNode()
    with listening(state, state) as listeners:
        endpoints = [listener.endpoint for listener in listeners]
        with coord.connect_sync(endpoints, timeout=3.0, exactly_once=False, random=Random(1)) as client:
            client.put("k", b"before")
            state.is_silent = True

            def speak() -> None:
                state.is_silent = False
                for session in tuple(state.sessions):
                    session.release()

            timer = threading.Timer(1.2, speak)
            timer.start()
            assert client.put("k", b"v") == 3
            timer.join()
            assert state.revision == 3


def test_the_release_of_several_locks_waits_for_writes_that_were_given_up() -> None:
    sequencer = Sequencer(print, int, sequence=SequenceNumbers(client_id=9))
    older, given_up = (Call(number, True, Op.PUT, [], 0, 0, None) for number in (1, 2))
    assert sequencer.try_number(older)
    assert sequencer.try_number(given_up)
    given_up.give_up()
    release = Call(3, True, Op.TXN, requests.delete_keys([b"a", b"b"]).arguments, 0, 0, None)
    assert not sequencer.try_number(release)
    assert sequencer.try_number(Call(4, True, Op.TXN, [[], [[Op.PUT, []]], []], 0, 0, None))
    older.close()
    assert sequencer.try_number(release)
