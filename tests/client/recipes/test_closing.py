"""Closing a client tells its holders, and then ends all of its sessions."""

# ruff: noqa: PT012  # the loss ends the block

import subprocess
import sys
import threading
import time
from random import Random

import pytest
import trio

import coord
from coord.client.sync import threads
from coord.errors import ClosedBeforeAnswer
from coord.protocol.ops import Op
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.blocking_rig import a_client, ended, in_thread, served, wait_until
from tests.client.recipes.lock.test_client_locks import hold
from tests.uninterrupted import uninterrupted


def test_holders_are_told_before_any_lease_is_revoked(monkeypatch):
    with served() as (node, listener), a_client(listener) as client:
        session = client.session().__enter__()
        session.register("api", "a:1").__enter__()
        held = [session.lead("seat").__enter__(), client.lock("a").acquire(), client.semaphore("b", 2).acquire()]
        events = [one.lost for one in (session, *held)]
        told = []
        serve = node.guarded

        def guarded(guard, op, arguments):
            if op == Op.LEASE_REVOKE:
                told.extend(event.is_set() for event in events)
            return serve(guard, op, arguments)

        monkeypatch.setattr(node, "guarded", guarded)
        client.close()
        assert told == [True] * 8
        assert node.leases_left == node.keys_below(b"") == []
        assert not session.was_ended


@pytest.mark.parametrize("is_session", [False, True])
def test_a_thread_that_waits_gets_client_closed_and_leaves_no_key(is_session):
    with served() as (node, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        source = client.session().__enter__() if is_session else client
        with other.lock("a") as lock:
            thread, raised = in_thread(source.lock("a").acquire)
            wait_until(lambda: len(node.keys_below(b"a/")) == 2)
            client.close()
            assert node.keys_below(b"a/") == [lock.key]
            ended(thread)
            assert [type(error) for error in raised] == [coord.ClientClosed]


def test_threads_whose_writes_were_sent_learn_that_they_may_be_applied():
    with served() as (node, listener), a_client(listener) as client:
        queue = client.queue("q")
        queue.put(b"first")
        node.is_silent = True
        calls = [
            lambda: client.put("k", b""),
            lambda: queue.put(b""),
            lambda: client.put_many({"m": b""}),
            lambda: client.get("k"),
        ]
        callers = [in_thread(call) for call in calls]
        wait_until(lambda: len(client._driver.core.active.pending) == len(calls))
        client.close()
        for thread, _ in callers:
            ended(thread)
    put, added, many, read = (raised[0] for _, raised in callers)
    assert [type(error) for error in (put, added, *many.outcomes)] == [ClosedBeforeAnswer] * 3
    assert type(read) is coord.ClientClosed


def test_a_thread_that_is_slow_to_wait_gets_the_error_of_its_own_write(monkeypatch):
    with served() as (node, listener), a_client(listener) as client:
        client.put("first", b"")
        node.is_silent = True
        scheduler = client._driver.portal._scheduler

        def post_and_be_late(start):
            monkeypatch.undo()
            scheduler.post(start)
            wait_until(lambda: node.keys_below(b"k"))
            client.close()

        monkeypatch.setattr(scheduler, "post", post_and_be_late)
        with pytest.raises(ClosedBeforeAnswer):
            client.put("k", b"")


@pytest.mark.slow
def test_an_elected_function_does_not_begin_again_on_a_closed_client():
    with served() as (_, listener), a_client(listener) as client:

        @coord.elected("seat")
        def lead(client, leadership):
            client.close()
            raise ClosedBeforeAnswer("of a write")

        with pytest.raises(coord.ClientClosed):
            lead(client)


def test_partitions_end_only_after_their_work():
    with served() as (_, listener), a_client(listener) as client:
        ended_work = []

        def work(partition):
            threading.Thread(target=client.close).start()
            partition.lost.wait()
            wait_until(lambda: not client._driver.portal.is_running)
            time.sleep(0.05)
            ended_work.append(partition.name)

        with pytest.raises(coord.LockLost, match="the client was closed"):
            client.session().__enter__().partitions("g", ["a"], work)
        assert ended_work == ["a"]


def test_a_party_that_waits_for_the_others_gets_client_closed():
    with served() as (node, listener), a_client(listener) as client, a_client(listener, seed=2) as other:

        def pass_barrier():
            with client.session() as session, session.double_barrier("b", 2):
                pass

        thread, raised = in_thread(pass_barrier)
        with other.session() as session, session.double_barrier("b", 2):
            wait_until(lambda: node.keys_below(b"b/party/if-passed-"))
            client.close()
            ended(thread)
        assert [type(error) for error in raised] == [coord.ClientClosed]


def test_the_async_client_ends_the_sessions_of_other_tasks_and_those_that_are_being_opened():
    async def scenario(node, network, _):
        async def lead(client):
            with pytest.raises(coord.LeadershipLost, match="client was closed"):
                async with client.session() as session, session.lead("seat"):
                    await trio.sleep_forever()

        async def lock(client):
            with pytest.raises(coord.ClientClosed):
                await hold(client.lock("a"), 0)

        async def resume():
            await trio.sleep(0.2)
            network.resume(ONE)

        async with trio.open_nursery() as nursery:
            async with coord.connect(ONE, random=Random(7), dial=network.dial, clock=trio.current_time) as client:
                nursery.start_soon(lead, client)
                await trio.sleep(1)
                network.stop(ONE)
                nursery.start_soon(lock, client)
                await trio.sleep(0.1)
                nursery.start_soon(resume)
            assert node.grants == 2
            assert node.leases_left == []

    run_scenario(scenario)


def test_a_lost_lease_is_revoked_after_its_last_block_also_through_an_outage():
    """S24: the cluster may keep the lease for a further TTL, and the client would wait for its own key."""

    async def scenario(node, network, opened):
        (client,) = opened
        with pytest.raises(coord.LockLost):
            async with client.lock("a") as lock:
                lock._held.contender.lease_deadline.lose("its process was paused")
                with trio.CancelScope(shield=True), uninterrupted():
                    await trio.sleep(30)
                    assert node.keys_below(b"") == [lock.key]
                    network.cut(ONE)
        await trio.sleep(30)
        network.down.clear()
        await trio.sleep(5)
        assert node.leases_left == []
        assert not client._sessions._lost

    run_scenario(scenario)


def test_the_async_client_has_no_session_without_exactly_once():
    async def scenario(node, network, _):
        async with coord.connect(ONE, dial=network.dial, exactly_once=False) as client:
            for make in (client.session, lambda: client.lock("a")):
                with pytest.raises(ValueError, match="exactly_once"):
                    make()

    run_scenario(scenario)


LATE = """
import coord, sys

class Late:
    def __del__(self):
        self.call()

client = coord.connect_sync(sys.argv[1])
session = client.session().__enter__()
lock = session.lock("a").acquire()
_late = Late()  # the first to go
_late.call = eval(sys.argv[2])
"""


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("call", ["lock.release", "session.close", "client.close"])
def test_a_destructor_frees_a_lock_at_the_end_of_the_interpreter(call):
    with served() as (node, listener):
        done = subprocess.run([sys.executable, "-c", LATE, listener.endpoint, call], capture_output=True, check=True)
        assert (done.stderr, node.keys_below(b"")) == (b"", [])


def test_a_destructor_in_the_clients_thread_takes_and_releases_locks():
    with served() as (node, listener), a_client(listener) as client, client.session() as session:
        held = session.lock("held").acquire()
        seen = []

        def destructor():
            held.release()
            with client.lock("a"), session.lock("b"):
                seen.extend(node.keys_below(b"a/") + node.keys_below(b"b/"))
            with pytest.raises(RuntimeError, match="a destructor"):
                session.register("api", "a:1").__enter__()
            seen.append("done")

        client._driver.post(destructor)
        wait_until(lambda: len(seen) == 3 and not node.keys_below(b""))
        assert node.leases_left == [session.lease]


def test_an_event_of_a_loss_is_an_event():
    event = threads.event()
    assert isinstance(event, threading.Event)
    assert not any([event.is_set(), event.wait(0.001), event.wait(-1)])
    waiters = [in_thread(event.wait)[0] for _ in range(3)]
    wait_until(lambda: len(event._waiters) == 3)
    event.set()
    for waiter in waiters:
        ended(waiter)
    assert event.wait(0)
    assert not event._waiters
    event.clear()
    assert not event.is_set()
