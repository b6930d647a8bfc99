"""The end of a wait says whether the lock is taken or the cluster is away, and comes in time (S26)."""

import pickle

import pytest
import trio

import coord
from coord import ConnectionFailed, LockTaken, LockTimeout, LockUnreachable
from coord.client.recipes.lock.timeouts import is_taken
from simulators.nodes.scenarios.safety import play
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.lock.test_client_locks import hold

KINDS = {
    "lock": lambda source, **options: source.lock("a", **options),
    "write": lambda source, **options: source.write_lock("a", **options),
    "semaphore": lambda source, **options: source.semaphore("a", 1, **options),
    "several": lambda source, **options: source.lock("0", "a", **options),
}
kinds = pytest.mark.parametrize("make", KINDS.values(), ids=KINDS)
waits = pytest.mark.parametrize("wait", [0, 0.2])


async def failure_of(lock):
    """Return the error of a lock that is not acquired, and how long that has taken."""
    began = trio.current_time()
    with pytest.raises(coord.CoordError) as raised:
        await hold(lock, 0)
    return raised.value, round(trio.current_time() - began, 2)


@kinds
@waits
@pytest.mark.parametrize("holder", [0, 1], ids=["this client", "another client"])
def test_a_held_lock_is_taken(make, wait, holder):
    async def scenario(node, network, opened):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hold, make(opened[holder]), 5)
            await trio.sleep(1)
            keys = node.keys_below(b"")
            error, took_s = await failure_of(make(opened[0], wait=wait))
            assert (type(error), took_s) == (LockTaken, wait)
            assert ("it is held under the key" if holder else "another task") in str(error)
            assert node.keys_below(b"") == keys

    run_scenario(scenario, 2)


@pytest.mark.slow
@kinds
@pytest.mark.parametrize("has_session", [False, True])
@pytest.mark.parametrize(("wait", "most_s"), [(0, 1.5), (0.2, 0.5), (3, 3.3)])
def test_a_wait_ends_in_time_if_every_endpoint_refuses(make, has_session, wait, most_s):
    async def scenario(node, network, opened):
        (client,) = opened
        if has_session:
            await hold(make(client), 0)
        network.cut(ONE)
        await trio.sleep(0.01)
        # The second call meets the pending removal of the first one's key.
        for _ in range(2):
            error, took_s = await failure_of(make(client, wait=wait))
            assert type(error) is LockUnreachable
            assert wait <= took_s <= most_s
            assert ONE in str(error)
        network.down.clear()
        await hold(make(client, wait=5), 0)
        assert node.keys_below(b"") == []

    run_scenario(scenario)


def test_a_try_under_a_session_is_unreachable_and_also_the_error_of_the_outage():
    async def scenario(node, network, opened):
        async with opened[0].session(60) as session:
            network.cut(ONE)
            error, took_s = await failure_of(session.lock("a", wait=0))
            assert isinstance(error, LockUnreachable)
            assert isinstance(error, ConnectionFailed)
            assert (list(error.causes), error.may_pass, took_s) == ([ONE], True, 1.5)
            assert opened[0].counters.lock_timeouts == 1

    run_scenario(scenario)


@pytest.mark.parametrize(
    "outage",
    [
        ConnectionFailed("away", causes={ONE: coord.errors.ConnectionCause.BUSY}),
        coord.errors.no_leader(),
        coord.errors.no_space(),
        coord.errors.Behind("behind"),
        coord.errors.OutcomeUnknown("no answer"),
        coord.errors.DeadlineExceeded("no answer"),
        coord.errors.QuotaExceeded("coord: quota exceeded", b"a", "keys", 1, 1),
    ],
    ids=lambda outage: type(outage).__name__,
)
def test_the_error_of_a_try_keeps_all_of_the_outage_also_in_a_pickle(outage, monkeypatch):
    def fail(*arguments, **options):
        raise outage

    async def scenario(node, network, opened):
        async with opened[0].session(60) as session:
            error, _ = await failure_of(session.lock("a", wait=0))
        for one in (error, pickle.loads(pickle.dumps(error))):
            assert isinstance(one, LockUnreachable)
            assert isinstance(one, type(outage))
            assert not isinstance(one, LockTimeout | TimeoutError)
            assert vars(one) == vars(outage)
            assert str(one) == str(outage)

    monkeypatch.setattr("coord.client.recipes.lock.contender.Contender.enter", fail)
    run_scenario(scenario)


def test_an_outage_does_not_look_like_an_empty_queue_to_a_try():
    async def scenario(node, network, opened):
        async with opened[0].session(60) as session:
            network.cut(ONE)
            error, _ = await failure_of(opened[0].queue("jobs").claim(session, wait=0))
            assert isinstance(error, ConnectionFailed)
            assert isinstance(error, LockUnreachable)
            assert not isinstance(error, TimeoutError)

    run_scenario(scenario)


@pytest.mark.parametrize(("wait", "earlier_s", "expected_s"), [(0, 0, 1.2), (30, 0, 5), (None, 0, 5), (3, 4, 1)])
def test_a_client_that_has_never_connected_is_unreachable_and_says_for_how_long(wait, earlier_s, expected_s):
    async def scenario(cluster):
        await cluster.kill("n1")
        async with cluster.client(lazy=True) as client:
            if earlier_s:
                await failure_of(client.lock("a", wait=earlier_s))
            error, took_s = await failure_of(client.lock("a", wait=wait))
            assert isinstance(error, LockUnreachable)
            assert isinstance(error, ConnectionFailed)
            assert took_s == expected_s
            assert f"within {expected_s} s" in str(error)

    play(scenario, size=1)


def test_a_try_outlasts_a_slow_answer():
    async def scenario(node, network, opened):
        await hold(opened[0].lock("a"), 0)
        network.stop(ONE)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hold, opened[0].lock("a", wait=0), 0)
            await trio.sleep(3)
            network.resume(ONE)

    run_scenario(scenario)


def test_a_try_ends_soon_after_a_silent_node_has_begun_to_refuse():
    async def scenario(node, network, opened):
        async def kill():
            await trio.sleep(2)
            network.cut(ONE)

        await hold(opened[0].lock("a"), 0)
        network.stop(ONE)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(kill)
            error, took_s = await failure_of(opened[0].lock("a", wait=0))
        assert type(error) is LockUnreachable
        assert 2 < took_s < 3

    run_scenario(scenario)


@kinds
@waits
@pytest.mark.parametrize("has_session", [False, True])
def test_a_task_behind_one_that_waits_for_the_cluster_learns_of_the_outage(make, wait, has_session):
    async def scenario(node, network, opened):
        (client,) = opened
        if has_session:
            await hold(make(client), 0)
        network.cut(ONE)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hold, make(client), 0)
            await trio.sleep(0.1)
            error, took_s = await failure_of(make(client, wait=wait))
            assert type(error) is LockUnreachable
            assert took_s <= (wait + 0.3 if wait else 2)
            nursery.cancel_scope.cancel()

    run_scenario(scenario)


@kinds
@waits
def test_a_task_behind_one_that_waits_for_a_holder_learns_that_the_lock_is_taken(make, wait):
    async def scenario(node, network, opened):
        client, other = opened
        async with trio.open_nursery() as nursery, make(other):
            nursery.start_soon(hold, make(client), 0)
            await trio.sleep(0.1)
            error, took_s = await failure_of(make(client, wait=wait))
            assert (type(error), took_s) == (LockTaken, wait)

    run_scenario(scenario, 2)


@kinds
def test_of_two_tries_at_once_the_second_finds_the_lock_taken(make):
    async def scenario(node, network, opened):
        errors = []

        async def try_once():
            try:
                await hold(make(opened[0], wait=0), 1)
            except (LockTimeout, LockUnreachable) as error:
                errors.append(type(error))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(try_once)
            nursery.start_soon(try_once)
        assert errors == [LockTaken]

    run_scenario(scenario)


@kinds
def test_a_task_behind_a_holder_of_this_client_needs_no_cluster(make):
    async def scenario(node, network, opened):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hold, make(opened[0]), 3)
            await trio.sleep(1)
            network.cut(ONE)
            error, took_s = await failure_of(make(opened[0], wait=0))
            assert (type(error), took_s) == (LockTaken, 0)

    run_scenario(scenario)


@pytest.mark.parametrize("kind", ["lock", "semaphore"])
def test_a_task_behind_one_that_waits_for_a_full_store_learns_of_that(kind):
    async def scenario(node, network, opened):
        (client,) = opened
        await hold(client.lock("a"), 0)
        async with trio.open_nursery() as nursery:
            node.refusals = [coord.errors.no_space()]
            nursery.start_soon(hold, KINDS[kind](client), 0)
            await trio.sleep(0.1)
            error, _ = await failure_of(KINDS[kind](client, wait=0.1))
            assert type(error) is LockUnreachable

    run_scenario(scenario)


def test_a_try_waits_for_a_release_that_is_on_its_way():
    async def scenario(node, network, opened):
        (client,) = opened
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hold, client.lock("a"), 1)
            await trio.sleep(0.5)
            network.stop(ONE)
            await trio.sleep(0.6)
            nursery.start_soon(hold, client.lock("a", wait=0), 0)
            await trio.sleep(0.1)
            network.resume(ONE)
        assert client.counters.locks_acquired == 2

    run_scenario(scenario)


def test_an_empty_queue_is_neither_taken_nor_unreachable():
    async def scenario(node, network, opened):
        async with opened[0].session(60) as session:
            claim = opened[0].queue("jobs").claim(session, wait=1)
            assert type((await failure_of(claim))[0]) is LockTimeout
            network.cut(ONE)
            error, took_s = await failure_of(claim)
            assert isinstance(error, LockUnreachable)
            assert isinstance(error, ConnectionFailed)
            assert took_s <= 1 + 1.5, "the wait, and a try that every endpoint refuses"

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        (lambda cluster: None, LockTaken),
        (lambda cluster: cluster.hang_disk("n1"), LockTaken),
        (lambda cluster: cluster.silence("n1"), LockUnreachable),
    ],
    ids=["healthy", "the disk hangs", "the node is silent"],
)
def test_a_waiter_in_the_line_of_a_node_asks_whether_the_node_still_answers(fault, expected):
    async def scenario(cluster):
        async def later():
            await trio.sleep(0.5)
            fault(cluster)

        async with cluster.client() as client, cluster.client() as other, trio.open_nursery() as nursery:
            async with other.lock("a"):
                nursery.start_soon(later)
                error, took_s = await failure_of(client.lock("a", wait=1))
                assert type(error) is expected
                assert took_s <= 1.3
                cluster.unsilence("n1")
                cluster.repair_disk("n1")
            await hold(other.lock("a", wait=5), 0)

    play(scenario, size=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "make", [*KINDS.values(), lambda source, **options: source.semaphore("a", 2, **options)], ids=[*KINDS, "permits"]
)
def test_a_crowded_lock_of_a_healthy_cluster_is_never_unreachable(make):
    """In a long queue, the turn of a task often comes just before its deadline."""

    async def scenario(cluster):
        errors = set()

        async def contend(number):
            await trio.sleep(number * 0.007)
            for _ in range(4):
                try:
                    await hold(make(client, wait=0.15), 0.02)
                except (LockTimeout, LockUnreachable) as error:
                    errors.add(type(error))

        async with cluster.client("near") as client, trio.open_nursery() as nursery:
            await hold(make(client), 0)
            cluster.slow("near", "n1", 0.005)
            for number in range(20):
                nursery.start_soon(contend, number)
        assert errors == {LockTaken}

    play(scenario, size=1)


@pytest.mark.parametrize(("stall_s", "expected"), [(0, LockTaken), (1, LockUnreachable)])
def test_a_task_behind_one_that_withdraws_waits_to_see_whether_that_ends(stall_s, expected):
    async def scenario(cluster):
        async def give_up():
            with trio.move_on_after(0.1):
                await hold(client.lock("a"), 0)

        async with cluster.client() as client, trio.open_nursery() as nursery:
            await hold(client.lock("a"), 0)
            cluster.hang_disk("n1")
            nursery.start_soon(give_up)
            await trio.sleep(0.05)
            nursery.start_soon(repair_after, cluster, 0.2 + stall_s)
            assert type((await failure_of(client.lock("a", wait=0.1)))[0]) is expected

    async def repair_after(cluster, seconds):
        await trio.sleep(seconds)
        cluster.repair_disk("n1")

    play(scenario, size=1)


@pytest.mark.slow
def test_a_far_client_believes_what_the_node_has_said():
    async def scenario(cluster):
        async with cluster.client("far") as client, cluster.client() as other, other.lock("a"):
            cluster.slow("far", "n1", 0.4)
            await hold(client.lock("b"), 0)
            error, took_s = await failure_of(client.lock("a", wait=2))
            assert (type(error), took_s) == (LockTaken, 2.3)
            await hold(client.lock("b", wait=0.1), 0)

    play(scenario, size=1)


def test_locks_are_counted_and_campaigns_are_not():
    async def scenario(node, network, opened):
        client, other = opened

        async def lose():
            async with client.lock("a") as lock:
                await trio.sleep(1)
                await other.delete(lock.key)
                await trio.sleep_forever()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(hold, other.lock("a"), 3)
            await trio.sleep(0.5)
            await failure_of(client.lock("a", wait=0.5))
            async with client.lock("a"), client.lock("a", reentrant=True):
                await trio.sleep(4)
        with pytest.raises(coord.LockLost):
            await lose()
        async with client.session() as session, session.lead("b"):
            await trio.sleep(5)
        counted = {name: round(value, 1) for name, value in client.counters if name.startswith("lock")}
        assert counted == {
            "locks_acquired": 2,
            "lock_timeouts": 1,
            "locks_lost": 1,
            "lock_wait_s": 2.5,
            "lock_held_s": 5,
        }

    run_scenario(scenario, 2)


def test_the_errors_of_a_lock_are_in_coord():
    for name in ("LockTimeout", "LockTaken", "LockUnreachable", "LockLost", "FenceLost", "SessionLost", "ClientClosed"):
        assert getattr(coord, name) is getattr(coord.errors, name)


def test_a_loss_cancels_an_inner_block_that_is_shielded_from_the_outer():
    async def scenario(node, network, opened):
        client, other = opened
        caught = []

        async def enter_twice():
            async with client.lock("a") as outer:
                await other.delete(outer.key)
                with trio.CancelScope(shield=True):
                    try:
                        await hold(client.lock("a", reentrant=True), 5)
                    except coord.LockLost:
                        caught.append(trio.current_time() - began)

        began = trio.current_time()
        with pytest.raises(coord.LockLost):
            await enter_twice()
        assert caught[0] < 1

    run_scenario(scenario, 2)


@pytest.mark.parametrize(
    ("facts", "round_trip_s", "expected"),
    [
        ("has_seen_rival", 0.001, True),
        ("has_seen_rival suspects_outage", 0.001, True),
        ("has_waited has_answered", 0.001, True),
        ("has_waited has_answered suspects_outage", 0.001, False),
        ("has_answered", 0.001, False),
        ("has_waited", 0.14, False),
        ("has_waited", 0.16, True),
        ("has_waited suspects_outage", 0.16, False),
        ("", 0.16, False),
    ],
)
def test_a_lock_is_taken_if_a_rival_was_seen_or_a_responsive_cluster_made_it_wait(facts, round_trip_s, expected):
    given = {name: name in facts for name in ("has_seen_rival", "has_waited", "has_answered", "suspects_outage")}

    assert is_taken(**given, round_trip_s=round_trip_s) is expected
