"""Kinds of one name wait for each other, and different names do not."""

from collections import namedtuple
from contextlib import AsyncExitStack
from itertools import product

import pytest
import trio

from coord import LockTaken
from coord.protocol.entries import encode_version
from coord.protocol.features import NEWEST
from simulators.nodes.scenarios.safety import play
from tests.client.recipes.lock.test_client_locks import hold
from tests.node.locks.test_waits import OWNED, QUEUED, Member

Program = namedtuple("Program", "client session")
KINDS = {
    "lock": lambda source, name, **options: source.session.lock(name, **options),
    "several": lambda source, name, **options: source.client.lock(name, "z", **options),
    "many": lambda source, name, **options: source.client.lock(
        name, *(f"z{number}" for number in range(50)), **options
    ),
    "election": lambda source, name, **options: source.session.lead(name, **options),
    "semaphore": lambda source, name, **options: source.session.semaphore(name, 3, **options),
    "read": lambda source, name, **options: source.session.read_lock(name, **options),
    "write": lambda source, name, **options: source.session.write_lock(name, **options),
}


def with_sessions(scenario):
    async def opened(cluster):
        async with (
            cluster.client() as first,
            cluster.client() as second,
            first.session(600) as one,
            second.session(600) as other,
        ):
            await scenario(first, Program(first, one), Program(second, other))

    play(opened, size=1, founds_newest=True)


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("name", ["x", "x/write", "x/read"])
def test_a_later_kind_waits_until_the_earlier_one_is_released(name):
    async def scenario(client, one, other):
        for first, second in product(KINDS, repeat=2):
            if first == second and first in ("semaphore", "read"):
                async with KINDS[first](one, name):
                    await hold(KINDS[second](other, name, wait=0), 0)
                continue
            async with trio.open_nursery() as nursery, KINDS[first](one, name):
                with pytest.raises(LockTaken, match=r"it is held .*; its holder is"):
                    await hold(KINDS[second](other, name, wait=0), 0)
                nursery.start_soon(hold, KINDS[second](other, name, wait=5), 0)
                await trio.sleep(0.5)
                keys = (await client.range_response(f"{name}/", prefix=True)).kvs
                assert len(keys) == 2, (first, second)

    with_sessions(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("below", ["x/y", "x/read", "x/write"])
def test_a_name_below_another_is_another_lock(below):
    async def scenario(client, one, other):
        pairs = [*product(["lock", "several", "semaphore"], ["lock", "semaphore", "election"])]
        for upper, lower in [*pairs, *product(["lock", "read", "write"], ["read", "write"])]:
            for order in (1, -1):
                first, second = [KINDS[upper](one, "x", wait=0), KINDS[lower](other, below, wait=0)][::order]
                async with first:
                    await hold(second, 0)

    with_sessions(scenario)


@pytest.mark.parametrize("side", ["read", "write"])
def test_a_semaphore_below_a_read_write_lock_does_not_take_its_holder_for_a_lock_of_its_own_name(side):
    async def scenario(client, one, other):
        async with KINDS[side](one, "x"):
            await hold(KINDS["semaphore"](other, f"x/{side}", wait=0), 0)

    with_sessions(scenario)


def test_a_session_with_many_semaphores_keeps_the_kind_of_a_further_one():
    async def scenario(client, one, other):
        name = "x" * 1_000
        async with AsyncExitStack() as held:
            for number in range(40):
                await held.enter_async_context(one.session.semaphore(f"{number:01000}", 3))
            async with other.session.lock(name):
                with pytest.raises(LockTaken):
                    await hold(one.session.semaphore(name, 3, wait=0), 0)
            async with one.session.semaphore(name, 3):
                await hold(other.session.semaphore(name, 3, wait=0), 0)
            async with one.session.lock(f"{name}/write"):
                await hold(other.session.lock(name, wait=0), 0)

    with_sessions(scenario)


def test_a_semaphore_whose_clients_leave_no_notes_keeps_its_permits():
    member = Member()
    member.apply(encode_version(NEWEST))
    for lease in (1, 2, 3):
        member.contend(lease, permits=2)
    assert member.settled() == [OWNED, OWNED, QUEUED]


def test_a_list_shows_the_later_kind_as_a_waiter():
    async def scenario(client, one, other):
        for first, second in (("lock", "write"), ("read", "lock"), ("write", "semaphore")):
            async with trio.open_nursery() as nursery, KINDS[first](one, "x") as held:
                nursery.start_soon(hold, KINDS[second](other, "x"), 0)
                await trio.sleep(0.5)
                locks = (await client.locks()).locks
                assert [holder.key for lock in locks for holder in lock.holders] == [held.key]
                assert [waiter.may_hold for lock in locks for waiter in lock.waiters] == [False]
                assert (await client.holder("x")).key == held.key

    with_sessions(scenario)


@pytest.mark.parametrize("kind", ["several", "many"])
def test_free_names_are_still_taken_in_one_write(kind):
    async def scenario(client, one, other):
        await client.put("x/state" if kind == "several" else "x/name", b"")
        async with KINDS[kind](one, "x") as held:
            assert len(set(held.fences.values())) == 1

    with_sessions(scenario)
