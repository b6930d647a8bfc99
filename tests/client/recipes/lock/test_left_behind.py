"""Blocks and waits that their tasks never leave: the event loop was closed, or the task has failed."""

import asyncio
import gc
import subprocess
import sys
import weakref
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager, suppress

import pytest
import trio

import coord
from coord.loops.current import current_loop
from coord.loops.on_asyncio.scopes import forget
from coord.loops.on_trio import TRIO
from tests.client.recipes.blocking_rig import a_client, served, wait_until


@pytest.fixture
def listener():
    with served() as (_, listener):
        yield listener


@pytest.fixture
def client(listener, monkeypatch):
    monkeypatch.setattr("coord.client.sync.portal.POLL_S", 0.01)
    with a_client(listener) as client:
        yield client


def reports(caplog):
    return [text for text in caplog.messages if "event loop was closed" in text]


def start_in_new_loop(coroutine, has_begun):
    """Return an open loop, and a weak reference to its task, which waits by now."""
    loop = asyncio.new_event_loop()
    task = loop.create_task(coroutine)
    loop.run_until_complete(asyncio.to_thread(wait_until, has_begun))
    loop.run_until_complete(loop.shutdown_default_executor())
    return loop, weakref.ref(task)


async def by_async_with(lock, entered):
    async with lock as held:
        entered.append(held)
        await asyncio.sleep(600)


async def by_plain_with(lock, entered):
    with lock as held:
        entered.append(held)
        await asyncio.sleep(600)


async def by_exit_stack(lock, entered):
    async with AsyncExitStack() as stack:
        entered.append(await stack.enter_async_context(lock))
        await asyncio.sleep(600)


async def by_decorator(lock, entered):
    @lock
    async def work():
        entered.append(coord.current_lock())
        await asyncio.sleep(600)

    await work()


@pytest.mark.slow
@pytest.mark.parametrize("hold", [by_async_with, by_plain_with, by_exit_stack, by_decorator])
def test_a_block_ends_with_its_event_loop_and_spares_the_next_holder(listener, client, caplog, hold):
    shared = client.lock("a", wait=5)
    entered = []
    loop, task = start_in_new_loop(hold(shared, entered), lambda: entered)
    kept = task()
    loop.close()
    wait_until(lambda: reports(caplog) and not listener.node.keys_below(b"a/"))
    (text,) = reports(caplog)
    assert "a task held lock 'a'" in text
    with pytest.raises(coord.LockLost, match="its event loop was closed"):
        entered[0].check()

    async def next_holder():
        nonlocal kept
        async with shared as held:
            kept = None
            gc.collect()
            assert task() is None
            client.put("k", b"", fence=held)

    asyncio.run(next_holder())
    assert not shared._blocks
    assert not listener.node.keys_below(b"a/")


def test_a_block_outlasts_a_pause_of_its_event_loop(client, caplog):
    entered = []
    loop, task = start_in_new_loop(by_async_with(client.lock("a"), entered), lambda: entered)
    polls = []
    client._driver.post(lambda: client._driver.portal.poll(lambda: polls.append(1)))
    wait_until(lambda: len(polls) > 2)
    client.put("k", b"", fence=entered[0])
    task().cancel()
    with suppress(asyncio.CancelledError):
        loop.run_until_complete(task())
    loop.close()
    wait_until(lambda: len(polls) > 6)
    assert not reports(caplog)


def test_a_wait_ends_with_its_event_loop(listener, client, caplog):
    with a_client(listener, seed=2) as other, other.lock("a") as held:
        waiting = by_async_with(client.lock("a"), [])
        loop, task = start_in_new_loop(waiting, lambda: len(listener.node.keys_below(b"a/")) == 2)
        del waiting
        loop.close()
        wait_until(lambda: reports(caplog) and listener.node.keys_below(b"a/") == [held.key])
    assert "a task was waiting for lock 'a'" in reports(caplog)[0]
    gc.collect()
    assert task() is None


@pytest.mark.slow
@pytest.mark.parametrize("hold", [by_async_with, by_plain_with])
@pytest.mark.parametrize("reentrant", [False, True])
def test_the_thread_that_has_closed_a_loop_gets_its_lock_at_once(client, monkeypatch, hold, reentrant):
    monkeypatch.setattr("coord.client.sync.portal.POLL_S", 600)
    entered = []
    loop, task = start_in_new_loop(hold(client.lock("a"), entered), lambda: entered)
    kept = task()
    loop.close()
    with client.lock("a", wait=5, reentrant=reentrant) as held:
        assert held.fence > entered[0].fence
    del kept
    gc.collect()


def test_a_task_that_has_ended_leaves_its_block_to_a_later_run(listener, client, caplog):
    stack = AsyncExitStack()
    held = asyncio.run(stack.enter_async_context(client.lock("a")))
    wait_until(lambda: not client._driver.portal._polled)
    client.put("k", b"", fence=held)
    asyncio.run(stack.aclose())
    assert not reports(caplog)
    assert not listener.node.keys_below(b"a/")


def test_a_lock_in_the_programs_own_context_manager_outlasts_its_event_loop(listener, client, caplog):
    @asynccontextmanager
    async def exclusive():
        async with client.lock("a") as held:
            yield held

    def call(coroutine):
        with closing(asyncio.new_event_loop()) as loop:
            return loop.run_until_complete(coroutine)

    stack = AsyncExitStack()
    held = call(stack.enter_async_context(exclusive()))
    wait_until(lambda: not client._driver.portal._polled)
    client.put("k", b"", fence=held)
    call(stack.aclose())
    assert not reports(caplog)
    assert not listener.node.keys_below(b"a/")


@contextmanager
def wrapped(lock):
    with lock as held:
        yield held


@contextmanager
def acquired(lock):
    held = lock.acquire()
    try:
        yield held
    finally:
        held.release()


@pytest.mark.slow
@pytest.mark.parametrize("wrap", [lambda lock: lock, wrapped, acquired])
def test_a_task_that_nothing_refers_to_keeps_its_plain_block_until_its_loop_is_closed(listener, client, wrap):
    async def hold():
        with wrap(client.lock("a")) as held:
            entered.append(held)
            await asyncio.Event().wait()

    entered = []
    loop, task = start_in_new_loop(hold(), lambda: entered)
    gc.collect()
    assert task() is not None
    client.put("k", b"", fence=entered[0])
    loop.close()
    wait_until(lambda: not client._driver.portal._polled)
    gc.collect()
    assert task() is None
    wait_until(lambda: not listener.node.keys_below(b"a/"))


def test_a_task_is_not_kept_after_its_plain_block(client):
    async def hold():
        with client.lock("a"):
            pass
        entered.append(True)
        await asyncio.Event().wait()

    entered = []
    loop, task = start_in_new_loop(hold(), lambda: entered)
    with closing(loop):
        gc.collect()
        assert task() is None
        assert not client._driver.portal._polled


def test_trio_says_when_its_run_has_ended():
    async def main():
        is_closed = TRIO.closed_check()
        assert not is_closed()
        return is_closed

    assert trio.run(main)()


def test_a_generator_keeps_its_plain_block_beyond_an_event_loop(client, caplog):
    def rows():
        with client.lock("a") as held:
            yield held

    async def first_of(generator):
        return next(generator)

    generator = rows()
    held = asyncio.run(first_of(generator))
    wait_until(lambda: not client._driver.portal._polled)
    client.put("k", b"", fence=held)
    generator.close()


CLOSED_BEFORE_CLIENT = """
import asyncio, os, sys, threading, coord

async def main():
    client = await coord.connect(sys.argv[1]).__aenter__()
    await client.lock("a").__aenter__()

loop = asyncio.new_event_loop()
loop.run_until_complete(main())
watchdog, = (one for one in threading.enumerate() if one.name == "coord watchdog")
loop.close()
watchdog.join()
os._exit(0)
"""


@pytest.mark.slow
def test_the_async_client_warns_if_its_event_loop_is_closed(listener):
    program = [sys.executable, "-c", CLOSED_BEFORE_CLIENT, listener.endpoint]
    ended = subprocess.run(program, capture_output=True, text=True, check=True, timeout=30)
    assert "RuntimeWarning: an event loop was closed while its coord client was still open" in ended.stderr


async def async_rows(lock):
    async with lock:
        yield


async def plain_rows(lock):
    with lock:
        yield


async def fail_in_a_task(rows):
    async def send():
        body = rows()
        async for _ in body:
            raise ConnectionResetError

    with suppress(ConnectionResetError):
        await asyncio.create_task(send())


async def until_free(listener):
    await asyncio.sleep(0)  # the event loop still has the task's last callback
    gc.collect()
    await asyncio.to_thread(wait_until, lambda: not listener.node.keys_below(b"a/"))


@pytest.mark.parametrize("rows", [async_rows, plain_rows])
def test_the_generator_of_a_failed_task_frees_a_lock_of_the_blocking_client(listener, client, rows):
    shared = client.lock("a")

    async def main():
        await fail_in_a_task(lambda: rows(shared))
        await until_free(listener)

    asyncio.run(main())
    assert client.counters.locks_acquired == 1


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lock", "single try", "session's lock", "lead", "register", "client"])
def test_the_generator_of_a_failed_task_frees_what_the_async_client_holds(listener, kind):
    async def with_own_client():
        async with coord.connect(listener.endpoint) as own, own.lock("a"):
            yield

    async def main():
        async with coord.connect(listener.endpoint) as client, client.session() as session:
            shared = {
                "lock": client.lock("a", wait=5),
                "single try": client.lock("a", wait=0),
                "session's lock": session.lock("a"),
                "lead": session.lead("a"),
                "register": session.register("a", "10.0.0.5:80"),
            }
            await fail_in_a_task(with_own_client if kind == "client" else lambda: async_rows(shared[kind]))
            await until_free(listener)

    asyncio.run(main())


def test_no_call_or_wait_of_a_failed_task_keeps_its_generator(listener):
    async def rows(client, rival):
        waiting = asyncio.create_task(asyncio.to_thread(wait_until, lambda: len(listener.node.keys_below(b"a/")) == 2))
        waiting.add_done_callback(lambda _: rival.release())
        async with client.lock("a", "b", wait=5) as lock, client.watch("k") as watch:
            await client.put("k", b"", fence=lock)
            await anext(aiter(watch))
            await client.get("k")
            yield

    async def main(rival):
        async with coord.connect(listener.endpoint) as client:
            await fail_in_a_task(lambda: rows(client, rival))
            await until_free(listener)

    with a_client(listener) as other:
        asyncio.run(main(other.lock("a").acquire()))


def test_inner_scopes_leave_no_callbacks_on_a_task_that_lives_long():
    async def main():
        with current_loop().scope():
            for _ in range(3):
                with current_loop().scope():
                    pass
            assert asyncio.current_task().remove_done_callback(forget) == 1

    asyncio.run(main())


def test_an_interrupt_at_the_end_of_an_entry_leaves_no_block(listener, client, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    shared = client.lock("a")
    monkeypatch.setattr("coord.client.recipes.bridge.Entered.if_not_left_by", interrupt)
    with pytest.raises(KeyboardInterrupt):
        shared.acquire()
    assert not listener.node.keys_below(b"a/")
    with pytest.raises(RuntimeError, match="this thread has not acquired"):
        shared.release()


def test_an_open_session_keeps_its_client_open_although_the_program_has_dropped_both(listener):
    client = a_client(listener)
    driver = weakref.ref(client._driver)
    client.session().__enter__()
    del client
    gc.collect()
    assert not driver().is_closed
    driver().close()


def test_a_lock_lives_while_it_is_held_although_the_program_refers_to_it_only_weakly(client):
    shared = client.lock("a")
    lock = weakref.ref(shared.acquire())
    lock().purpose = "report"
    assert shared.purpose == "report"
    shared.release()


@pytest.mark.parametrize("is_blocking", [True, False])
def test_the_lock_of_an_async_block_lives_until_the_block_ends(listener, client, is_blocking):
    async def main():
        async with AsyncExitStack() as stack:
            user = client if is_blocking else await stack.enter_async_context(coord.connect(listener.endpoint))
            lock = weakref.ref(await stack.enter_async_context(user.lock("a")))
            assert not lock().is_lost

    asyncio.run(main())
