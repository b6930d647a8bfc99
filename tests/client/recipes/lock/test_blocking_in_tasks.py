"""Tasks of Trio and asyncio enter the locks of a blocking client by `async with`."""

# ruff: noqa: PT012  # nested blocks, as programs write them; the loss ends them

import asyncio

import anyio
import pytest

from coord import ClientClosed, LockLost, LockTaken
from tests.client.recipes.blocking_rig import a_client, served, wait_until

loops = pytest.mark.parametrize("backend", ["asyncio", "trio"])


@pytest.fixture
def listener():
    with served() as (_, listener):
        yield listener


@pytest.fixture
def client(listener):
    with a_client(listener) as client:
        yield client


@loops
def test_tasks_take_turns_in_one_run_after_another(listener, client, backend):
    steps = []
    shared = client.lock("a", wait=5, reentrant=True)

    async def view():
        async with shared as lock:
            steps.append(lock.fence)
            await anyio.sleep(0.01)
            async with shared as again:
                steps.append(again.fence)
            with pytest.raises(ValueError, match="already holds"):
                await client.lock("a").__aenter__()
            lock.check()

    async def serve():
        async with anyio.create_task_group() as group:
            for _ in range(3):
                group.start_soon(view)

    for _ in range(2):
        anyio.run(serve, backend=backend)
    assert steps[::2] == steps[1::2] == sorted(set(steps))
    assert len(steps) == 12
    assert not listener.node.keys_below(b"")


@loops
def test_the_loop_goes_on_while_the_node_is_silent(listener, client, backend):
    async def answer_later():
        # If the wait for the lock blocked the loop, this task would never let the node go on.
        await anyio.sleep(0.05)
        listener.lock.release()

    async def main():
        async with anyio.create_task_group() as group:
            listener.lock.acquire()
            group.start_soon(answer_later)
            async with client.lock("a", wait=3):
                listener.lock.acquire()
                group.start_soon(answer_later)
            assert not listener.node.keys_below(b"")

    anyio.run(main, backend=backend)


@loops
@pytest.mark.parametrize("how", ["delete", "close", "end"])
def test_a_loss_cancels_the_block(client, backend, how):
    losses = {
        "delete": lambda lock: client.delete(lock.key),
        "close": lambda lock: client.close(),
        "end": lambda lock: lock._held.end("the program has said so"),
    }

    async def main():
        with anyio.fail_after(5) as deadline, pytest.raises(LockLost):
            async with client.lock("a") as lock:
                losses[how](lock)
                await anyio.sleep_forever()
        # The block would also raise `LockLost` if only the deadline had ended it.
        assert not deadline.cancel_called
        await anyio.sleep(0.01)

    anyio.run(main, backend=backend)


@loops
def test_a_cancellation_leaves_no_key(listener, client, backend):
    async def main():
        with a_client(listener, seed=2) as other, other.lock("a") as held:
            with anyio.move_on_after(0.1):
                async with client.lock("a"):
                    raise AssertionError
            assert listener.node.keys_below(b"") == [held.key]
            with pytest.raises(LockTaken):
                await client.lock("a", wait=0).__aenter__()
        with anyio.CancelScope() as scope:
            async with client.lock("a"):
                scope.cancel()
                await anyio.sleep_forever()
        assert listener.node.keys_below(b"") == []

    anyio.run(main, backend=backend)


@loops
def test_a_release_cancels_nothing_also_out_of_order(client, backend):
    async def main():
        first = client.lock("a")
        second = client.lock("b")
        await first.__aenter__()
        async with second as lock:
            await first.__aexit__(None, None, None)
            await anyio.sleep(0.02)
        return lock.fence

    assert anyio.run(main, backend=backend)


@loops
def test_plain_and_async_blocks_of_one_task_are_one_owner(client, backend):
    async def enter_plainly():
        with pytest.raises(ValueError, match="already holds"), client.lock("a", reentrant=True):
            raise AssertionError

    async def main():
        async with client.lock("a") as outer:
            with client.lock("a", reentrant=True) as inner:
                assert inner.fence == outer.fence
        with client.lock("a"):
            with pytest.raises(ValueError, match="already holds"):
                await client.lock("a").__aenter__()
            # Another task in the same thread is another owner, and its wait would block the holder.
            async with anyio.create_task_group() as group:
                group.start_soon(enter_plainly)

    anyio.run(main, backend=backend)


def test_closing_the_client_ends_a_wait(listener, client):
    async def main():
        with a_client(listener, seed=2) as other, other.lock("a"):
            waiting = asyncio.ensure_future(client.lock("a").__aenter__())
            await asyncio.to_thread(wait_until, lambda: len(listener.node.keys_below(b"a/")) == 2)
            client.close()
            with pytest.raises(ClientClosed):
                await waiting

    asyncio.run(main())


def test_a_claim_needs_a_plain_block(client):
    with client.session() as session, pytest.raises(TypeError, match="plain `with`"):
        asyncio.run(client.queue("jobs").claim(session).__aenter__())


def test_a_loss_before_the_task_has_resumed_cancels_the_block(listener, client):
    async def hold():
        async with client.lock("a"):
            await asyncio.Event().wait()

    async def main():
        client.put("k", b"")
        holding = asyncio.ensure_future(hold())
        await asyncio.sleep(0)
        # The event loop is blocked from before the answer until after the loss.
        wait_until(lambda: client.counters.locks_acquired)
        client.delete("a/", prefix=True)
        wait_until(lambda: client.counters.locks_lost)
        assert (await asyncio.wait([holding], timeout=5))[0]
        with pytest.raises(LockLost):
            await holding

    asyncio.run(main())
