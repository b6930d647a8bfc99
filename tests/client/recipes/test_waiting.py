"""A time limit shortens the waiting, and never the asking."""

import threading
import time

import pytest
import trio

import coord
from coord import ConnectionFailed, LockTaken, LockTimeout, LockUnreachable
from coord.client.recipes.cache.range_cache import RangeCache
from coord.client.recipes.runner import no_endpoint_reached
from simulators.nodes.scenarios.safety import play
from tests.client.recipes.blocking_rig import a_client, served, wait_until
from tests.client.recipes.lock.test_client_locks import hold
from tests.client.recipes.lock.test_timeouts import failure_of


async def nothing(run):
    pass


KINDS = {
    "lock": lambda client, session, wait: hold(session.lock("a", wait=wait), 0),
    "pooled": lambda client, session, wait: hold(client.lock("a", wait=wait), 0),
    "several": lambda client, session, wait: hold(client.lock("0", "a", wait=wait), 0),
    "semaphore": lambda client, session, wait: hold(client.semaphore("a", 1, wait=wait), 0),
    "leadership": lambda client, session, wait: hold(session.lead("a", wait=wait), 0),
    "job": lambda client, session, wait: session.once("a", nothing, every=3600, wait=wait),
}
kinds = pytest.mark.parametrize("take", KINDS.values(), ids=KINDS)


def from_afar(round_trip_s, scenario):
    """Run a scenario with a client that has measured round trips of `round_trip_s`, and its session."""

    async def run(cluster):
        cluster.slow("far", "n1", round_trip_s)
        async with cluster.client("far") as client, client.session(60) as session:
            await client.barrier("down").wait()
            await scenario(cluster, client, session)

    play(run, size=1)


@pytest.mark.slow
@kinds
@pytest.mark.parametrize("round_trip_s", [0.08, 0.5])
def test_a_short_wait_gets_what_is_free(take, round_trip_s):
    async def scenario(cluster, client, session):
        await take(client, session, 0.001)

    from_afar(round_trip_s, scenario)


def test_a_short_wait_covers_the_first_connection_and_the_session():
    async def scenario(cluster):
        cluster.slow("far", "n1", 0.08)
        async with cluster.client("far", lazy=True) as client:
            await hold(client.lock("a", wait=0.001), 0)

    play(scenario, size=1)


@pytest.mark.parametrize("round_trip_s", [0.08, 0.14, 0.5])
def test_a_short_wait_ends_when_the_node_reports_a_holder(round_trip_s):
    async def scenario(cluster, client, session):
        async with cluster.client() as other, other.lock("a"):
            error, took_s = await failure_of(session.lock("a", wait=0.001))
            assert type(error) is LockTaken
            assert took_s <= round_trip_s + min(2 * round_trip_s, 0.3) + 0.02

    from_afar(round_trip_s, scenario)


@pytest.mark.slow
@kinds
@pytest.mark.parametrize(("round_trip_s", "wait", "least_s"), [(0.001, 0.05, 0.05), (0.08, 1, 1), (0.08, 0.05, 0.16)])
def test_a_wait_overruns_by_little_in_an_outage(take, round_trip_s, wait, least_s):
    async def scenario(cluster, client, session):
        cluster.silence("n1")
        began = trio.current_time()
        with pytest.raises(LockUnreachable):
            await take(client, session, wait)
        assert least_s - 0.001 <= trio.current_time() - began <= least_s + 0.31

    from_afar(round_trip_s, scenario)


def test_a_short_claim_sees_a_full_queue_and_then_an_empty_one():
    async def scenario(cluster, client, session):
        queue = client.queue("q")
        claim = queue.claim(session, wait=0.001)
        await queue.put(b"a")
        async with claim as item:
            assert (item.value, item.attempt) == (b"a", 1)
        for _ in range(2):
            assert type((await failure_of(claim))[0]) is LockTimeout

    from_afar(0.5, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("round_trip_s", [0.001, 0.5])
@pytest.mark.parametrize("is_resting", [False, True])
def test_a_claim_does_not_take_a_silent_node_for_an_empty_queue(round_trip_s, is_resting):
    async def scenario(cluster, client, session):
        async def silence():
            await trio.sleep(5)
            cluster.silence("n1")

        queue = client.queue("q")
        if is_resting:
            queue._state.resting.keep(b"q/", trio.current_time(), 60)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(silence)
            error, took_s = await failure_of(queue.claim(session, wait=6))
        assert isinstance(error, LockUnreachable)
        assert took_s <= 6 + 5 + 0.3

    from_afar(round_trip_s, scenario)


def test_a_claim_gets_an_item_if_the_outage_ends_during_its_last_try():
    async def scenario(cluster, client, session):
        async def repair():
            await trio.sleep(3)
            cluster.repair_disk("n1")

        await client.queue("q").put(b"a")
        cluster.hang_disk("n1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(repair)
            async with client.queue("q").claim(session, wait=1) as item:
                assert (item.value, item.attempt) == (b"a", 1)

    from_afar(0.001, scenario)


@pytest.mark.parametrize(("waited_s", "said_s"), [(2, 2), (30, 5)])
def test_an_outage_is_not_said_to_have_lasted_longer_than_the_timeout(waited_s, said_s):
    """A longer wait may have been connected at first."""

    async def scenario(cluster, client, session):
        error = no_endpoint_reached(client._driver, client._driver.now() - waited_s)
        assert f"within {said_s} s" in str(error)

    from_afar(0.001, scenario)


# -- the blocking client


@pytest.fixture
def listener():
    with served() as (_, listener):
        yield listener


@pytest.fixture
def client(listener):
    with a_client(listener) as client:
        yield client


def test_get_without_waiting_sees_a_full_queue_and_then_an_empty_one(client):
    queue = client.queue("q")
    queue.put(b"")
    assert queue.get(0) == b""
    with pytest.raises(TimeoutError):
        queue.get(0)


def test_get_asks_although_another_thread_has_the_turn(client):
    queue = client.queue("q")
    queue.put(b"a")
    taken = []
    with queue._get_lock.current:
        thread = threading.Thread(target=lambda: taken.append(queue.get(0.01)))
        thread.start()
        thread.join()
    assert taken == [b"a"]


def test_a_barrier_is_asked_without_waiting(client):
    barrier = client.barrier("b")
    barrier.wait(0)
    barrier.hold()
    with pytest.raises(TimeoutError):
        barrier.wait(0)


waits = pytest.mark.parametrize(
    "wait", [lambda client: client.queue("q").get(0.01), lambda client: client.barrier("b").wait(0.01)]
)


@waits
def test_a_silent_node_is_an_outage(listener, wait):
    with a_client(listener, timeout=0.2) as client:
        client.get("k", timeout=5)
        with listener.lock, pytest.raises((coord.DeadlineExceeded, ConnectionFailed)):
            wait(client)


@waits
def test_the_last_try_gives_up_early_if_every_endpoint_refuses(wait, monkeypatch):
    monkeypatch.setattr("coord.client.recipes.runner.REFUSED_S", 0.05)
    with served() as (_, listener):
        client = a_client(listener, timeout=60)
    began = time.monotonic()
    with client, pytest.raises(ConnectionFailed):
        wait(client)
    assert time.monotonic() - began < 30


def test_get_raises_the_refusal_of_its_last_take(listener, client):
    queue = client.queue("q")
    queue.put(b"a")
    listener.node.refusals = [coord.errors.no_space()]
    with pytest.raises(coord.ResourceExhausted):
        queue.get(0)
    assert queue.get(0) == b"a"


def test_get_waits_for_the_answer_to_its_take_after_its_time_is_up(listener, client, monkeypatch):
    queue = client.queue("q")
    queue.put(b"a")
    apply = listener.node.guarded
    monkeypatch.setattr("coord.client.driver.CLEANUP_TIMEOUT_S_MIN", 0.01)
    monkeypatch.setattr(listener.node, "guarded", lambda *write: (time.sleep(0.2), apply(*write))[1])
    assert queue.get(0.05) == b"a"


def polled(owners):
    try:
        return owners.next(0)
    except TimeoutError:
        return None


def test_an_observer_that_polls_uses_what_has_arrived(listener, client):
    with client.session() as session, client.observe("e") as owners:
        assert owners.next(0) is None
        with session.lead("e", b"n1"):
            wait_until(lambda: owners._cache._inner._watch.arrived)
            with listener.lock:
                assert owners.next(0).value == b"n1"
                with pytest.raises(TimeoutError):
                    owners.next(0)


def test_an_observer_that_polls_recovers_from_the_end_of_its_watch(listener, client):
    with client.session() as session, client.observe("e") as owners:
        assert owners.next(0) is None
        client._driver.post(owners._cache._inner.close_watch)
        with session.lead("e", b"n1"):
            with listener.lock:
                assert polled(owners) is None
            wait_until(lambda: polled(owners))


def test_an_observer_that_is_left_while_it_reads_again_opens_no_watch(listener, client):
    with client.observe("e") as owners:
        cache: RangeCache = owners._cache._inner
        client._driver.post(cache.close_watch)
        listener.lock.acquire()
        polled(owners)
    listener.lock.release()
    wait_until(lambda: cache._rereading is None)
    assert not cache.is_live


def test_a_registration_that_is_made_needs_no_wait_and_no_cluster(listener, client):
    with client.session() as session, session.register("api", "host:80") as registration, listener.lock:
        registration.wait_registered(0)
