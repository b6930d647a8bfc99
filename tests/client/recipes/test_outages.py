"""What is meant to wait outlasts a store that is full, and writes that take long (S45)."""

from __future__ import annotations

import pytest
import trio

import coord
from coord.client.recipes.cache.range_cache import BlockingRangeCache
from coord.errors import (
    LockUnreachable,
    ResourceExhausted,
    SessionLost,
    no_space,
    request_timed_out,
    too_many_requests,
)
from coord.protocol.ops import Op
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.blocking_rig import a_client, served

RECIPES = [("lock",), ("read_lock",), ("write_lock",), ("lead",), ("semaphore", 2), ("double_barrier", 1)]


def refuse_writes(node, error, seconds):
    """Refuse all writes but deletes for a time. Renewals go on."""
    guarded = node.guarded
    until = trio.current_time() + seconds

    def refusing(guard, op, arguments):
        if trio.current_time() < until and op != Op.DELETE_RANGE:
            raise error
        return guarded(guard, op, arguments)

    node.guarded = refusing


@pytest.mark.slow
@pytest.mark.parametrize("recipe", RECIPES, ids=str)
@pytest.mark.parametrize("make_error", [no_space, too_many_requests, request_timed_out])
def test_a_wait_outlasts_an_outage_of_writes_and_says_so_once(recipe, make_error, caplog):
    async def scenario(node, network, clients):
        async with clients[0].session(3) as session:
            refuse_writes(node, make_error(), 10)
            async with getattr(session, recipe[0])("job", *recipe[1:]):
                (said,) = [one for one in caplog.messages if "is waiting for" in one]
                assert said.endswith(f"'job' is waiting for the cluster: {make_error()}")

    run_scenario(scenario)


def test_a_waiter_of_a_semaphore_whose_turn_comes_in_a_full_store_goes_on():
    async def scenario(node, network, clients):
        async def hold():
            async with clients[0].session() as session, session.semaphore("job", 2):
                await trio.sleep(2)

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(hold)
            await trio.sleep(1)
            refuse_writes(node, no_space(), 20)

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("error", "wait", "raised"),
    [
        (no_space(), 3, LockUnreachable),
        (no_space(), 0, ResourceExhausted),
        (ResourceExhausted("big"), None, ResourceExhausted),
    ],
)
def test_a_wait_ends_at_its_limit_or_a_permanent_error_and_names_the_cause(error, wait, raised):
    async def scenario(node, network, clients):
        async with clients[0].session() as session:
            refuse_writes(node, error, 60)
            with pytest.raises(raised, match=error.text):
                await session.lock("job", wait=wait).__aenter__()

    run_scenario(scenario)


def test_a_wait_for_space_ends_with_its_session():
    async def scenario(node, network, clients):
        async with clients[0].session() as session:
            refuse_writes(node, no_space(), 10_000)
            node.expire(session.lease)
            with pytest.raises(SessionLost):
                await session.lock("job").__aenter__()

    run_scenario(scenario)


def test_a_candidate_and_a_registration_outlast_a_full_store():
    @coord.elected("job")
    async def work(client, leadership):
        return "done"

    async def scenario(node, network, clients):
        refuse_writes(node, no_space(), 20)
        assert await work(clients[0]) == "done"
        async with clients[0].session() as session:
            refuse_writes(node, no_space(), 20)
            async with session.register("api", "host:80") as registration:
                await trio.sleep(1)
                assert "space exceeded" in registration.why_not
                await registration.wait_registered()

    run_scenario(scenario)


@pytest.mark.slow
def test_threads_outlast_a_full_store_too():
    with served() as (node, listener), a_client(listener) as client:
        node.refusals = [no_space()]
        assert coord.elected("job")(lambda client, leadership: "done")(client) == "done"
        with client.session() as session:
            node.refusals = [no_space()]
            with session.lock("job"):
                assert not node.refusals


def test_a_blocking_view_reads_again_although_that_takes_longer_than_its_poll():
    with (
        served() as (_, listener),
        a_client(listener) as client,
        BlockingRangeCache(client._driver, b"a", b"b", None) as cache,
    ):
        cache.__exit__()
        cache.next(0.0)
        assert cache.is_live
