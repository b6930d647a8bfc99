"""A task that asks for a name that it holds enters again with `reentrant=True`, and else fails at once."""

# ruff: noqa: PT012  # nested blocks, as programs write them; the loss ends them

from contextlib import nullcontext
from itertools import product

import pytest
import trio

from coord import LockLost, LockTaken
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.lock.test_client_locks import hold
from tests.uninterrupted import uninterrupted

KINDS = {
    "lock": lambda source, **options: source.lock("a", **options),
    "semaphore": lambda source, **options: source.semaphore("a", 2, **options),
    "read": lambda source, **options: source.read_lock("a", **options),
    "write": lambda source, **options: source.write_lock("a", **options),
}
RIVALS = list(product(KINDS, repeat=2))
sources = pytest.mark.parametrize("is_session", [False, True], ids=["client", "session"])


@pytest.mark.slow
@sources
@pytest.mark.parametrize(("outer", "inner"), RIVALS)
@pytest.mark.parametrize("reentrant", [False, True])
def test_a_task_enters_again_or_fails_at_once(is_session, outer, inner, reentrant):
    async def scenario(node, network, opened):
        async with opened[0].session() if is_session else nullcontext(opened[0]) as source:
            async with KINDS[outer](source) as first:
                if reentrant and outer in (inner, "write", "lock"):
                    async with KINDS[inner](source, reentrant=True) as second:
                        assert (second.key, second.fence) == (first.key, first.fence)
                        await opened[0].put("k", b"", fence=second)
                    assert second.is_lost
                else:
                    with trio.fail_after(0.1), pytest.raises(ValueError, match="already holds") as raised:
                        await hold(KINDS[inner](source, reentrant=reentrant, wait=9), 0)
                    assert ("reentrant=True only allows" in str(raised.value)) is reentrant
                await opened[0].put("k", b"", fence=first)
            assert node.keys_below(b"a/") == []
            await hold(KINDS[inner](source, wait=0), 0)
            assert not (source._holder.holders if is_session else source._sessions.holders)

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("outer", "inner", "is_refused"),
    [
        (("lock", "a"), ("lock", "a/write"), False),
        (("lock", "a/read"), ("lock", "a"), False),
        (("write_lock", "a"), ("write_lock", "a/write"), False),
        (("read_lock", "a"), ("lock", "a/write"), False),
        (("lock", "a/write"), ("read_lock", "a"), True),
        (("lock", "a/read/write"), ("write_lock", "a/read/write"), True),
    ],
)
def test_a_name_that_ends_like_a_side_is_refused_only_if_the_task_would_wait(outer, inner, is_refused):
    async def scenario(node, network, opened):
        async with getattr(opened[0], outer[0])(outer[1]):
            with pytest.raises(ValueError, match="already holds") if is_refused else nullcontext():
                await hold(getattr(opened[0], inner[0])(inner[1], wait=0), 0)

    run_scenario(scenario)


def test_some_of_several_names_are_entered_again_and_no_further_one():
    async def scenario(node, network, opened):
        (client,) = opened
        async with client.lock("a") as before:
            pass
        async with client.lock("a", "b", "c") as outer:
            async with client.lock("b", reentrant=True) as one, client.lock("c", "a", reentrant=True) as two:
                assert one.fence == outer.fences["b"] > before.fence
                assert two.fences.keys() == {"a", "c"}
            with pytest.raises(ValueError, match="the same names"):
                await hold(client.lock("a", "d", reentrant=True), 0)
            assert len(node.keys_below(b"")) == 3

    run_scenario(scenario)


def test_other_tasks_and_other_sessions_stay_other_holders():
    async def scenario(node, network, opened):
        (client,) = opened

        async def try_through(source):
            with pytest.raises(LockTaken):
                await hold(source.lock("a", wait=1, reentrant=True), 0)

        async with client.session() as session, client.lock("a", reentrant=True), trio.open_nursery() as nursery:
            nursery.start_soon(try_through, client)
            await try_through(session)

    run_scenario(scenario)


def test_a_loss_ends_the_inner_block_too_and_no_block_enters_after_it():
    async def scenario(node, network, opened):
        (client,) = opened
        with pytest.raises(LockLost, match="deleted"):
            async with client.lock("a") as outer, client.lock("a", reentrant=True) as inner:
                with trio.CancelScope(shield=True), uninterrupted():
                    await client.delete(outer.key)
                    await trio.sleep(1)
                    with pytest.raises(LockLost, match="deleted"):
                        inner.check()
                    with pytest.raises(LockLost, match="deleted"):
                        await hold(client.lock("a", reentrant=True), 0)
                await trio.sleep_forever()

    run_scenario(scenario)


def test_a_task_may_hold_two_claims_of_one_queue():
    async def scenario(node, network, opened):
        jobs = opened[0].queue("jobs")
        await jobs.put(b"1")
        await jobs.put(b"2")
        async with opened[0].session() as session, jobs.claim(session) as one, jobs.claim(session) as two:
            assert (one.value, two.value) == (b"1", b"2")

    run_scenario(scenario)
