"""S27: work that a block has started is fenced by that block, also after a failure has ended the block."""

import asyncio
import contextvars
import gc
import pickle
import threading
import weakref
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import partial

import pytest
import trio

import coord
from coord.client import requests
from coord.client.default_fence import in_these_blocks
from coord.client.recipes.fenced_steps import fenced_writer
from coord.errors import FenceLost, LeadershipLost, LockLost, OwnershipLost
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.blocking_rig import a_client, served, wait_until


@pytest.fixture
def clients():
    with served() as (_, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        yield client, other


@pytest.fixture
def client(clients):
    return clients[0]


def can_write(client):
    try:
        client.put("k", b"")
    except OwnershipLost, FenceLost:
        return False
    return True


@contextmanager
def failing(block):
    with suppress(OSError), block as held:
        yield held
        raise OSError


def left_behind_by(block):
    """Return a function that runs others as work that a failed block has started."""
    with failing(block):
        return contextvars.copy_context().run


def lose(lock, other):
    other.delete(lock.key)
    assert lock.lost.wait(5)


def as_thread(work, go, stack):
    outcome = Future()
    threading.Thread(target=lambda: outcome.set_result(go.wait(10) and work())).start()
    return outcome


def as_subclass(work, go, stack):
    class Worker(threading.Thread):
        def run(self):
            outcome.set_result(go.wait(10) and work())

    outcome = Future()
    Worker().start()
    return outcome


def as_job(work, go, stack):
    return stack.enter_context(ThreadPoolExecutor(1)).submit(lambda wait: go.wait(wait) and work(), wait=10)


def as_callback(work, go, stack):
    outcome = Future()
    job = stack.enter_context(ThreadPoolExecutor(1)).submit(go.wait, 10)
    job.add_done_callback(lambda _: outcome.set_result(work()))
    return outcome


def as_grandchild(work, go, stack):
    return as_job(lambda: as_thread(work, go, stack).result(10), go, stack)


@pytest.mark.slow
@pytest.mark.parametrize("start", [as_thread, as_subclass, as_job, as_callback, as_grandchild])
@pytest.mark.parametrize("end", ["normal", "error", "loss", "resign", "unfenced"])
def test_only_a_normal_end_frees_the_work(clients, start, end):
    client, other = clients
    go = threading.Event()
    with ExitStack() as stack:
        session = stack.enter_context(client.session())
        with suppress(OSError, LeadershipLost), session.lead("a", b"") as held:
            with coord.unfenced() if end == "unfenced" else nullcontext():
                outcome = start(partial(can_write, client), go, stack)
            if end == "loss":
                lose(held, other)
            elif end == "resign":
                held.resign()
            elif end != "normal":
                raise OSError
        assert can_write(client), "the holder is free"
        go.set()
        assert outcome.result(10) == (end in ("normal", "unfenced"))


def test_each_refusal_is_the_error_of_the_lock_and_names_the_cure(clients):
    client, other = clients
    with client.session() as session, pytest.raises(LeadershipLost, match=r"no longer held.*coord\.unfenced\(\)"):
        left_behind_by(session.lead("a", b""))(client.put, "k", b"")
    lock = client.lock("a").acquire()
    lose(lock, other)
    with pytest.raises(LockLost, match=r"is lost.*release\(\).*coord\.unfenced\(\)"):
        client.put("k", b"")
    with pytest.raises(LockLost):
        lock.release()


def test_other_clients_and_a_given_fence_are_exempt(clients):
    client, other = clients
    run = left_behind_by(client.lock("a"))
    assert run(can_write, other)
    assert run(client.put, "k", b"", fence=False)
    assert not run(can_write, client)


@pytest.mark.parametrize(
    ("first", "second", "is_free"),
    [
        (lambda client: client.lock("a"), lambda client: client.lock("a"), True),
        (lambda client: client.lock("a"), lambda client: client.lock("b"), False),
        (lambda client: client.lock("a"), lambda client: client.lock("a", "b"), True),
        (lambda client: client.lock("a", "b"), lambda client: client.lock("a"), False),
        (lambda client: client.read_lock("a"), lambda client: client.write_lock("a"), True),
        (lambda client: client.read_lock("a"), lambda client: client.read_lock("a"), True),
        (lambda client: client.write_lock("a"), lambda client: client.read_lock("a"), False),
        (lambda client: client.lock("a"), lambda client: client.semaphore("a", 2), False),
        (lambda client: client.lock("a/read"), lambda client: client.lock("a"), False),
    ],
)
def test_work_that_takes_the_same_lock_again_is_free_of_the_old_block(client, first, second, is_free):
    def work():
        with second(client):
            inside = can_write(client)
        return inside, can_write(client)

    with failing(first(client)):
        one, sibling = contextvars.copy_context(), contextvars.copy_context()
    assert one.run(work) == (is_free, is_free)
    assert not sibling.run(can_write, client)


def test_the_same_name_in_another_client_is_another_lock(clients):
    client, other = clients
    run = left_behind_by(client.lock("a"))
    run(lambda: other.lock("a").acquire().release())
    assert not run(can_write, client)


def test_another_item_of_the_queue_is_another_lock(client):
    queue = client.queue("q")
    queue.put(b"1")
    queue.put(b"2")

    def work():
        with queue.claim(session):
            return can_write(client)

    with client.session() as session:
        assert not left_behind_by(queue.claim(session, attempts=1))(work)


def test_a_thread_with_a_permit_of_its_own_is_free_of_its_starter(client):
    holds, go = threading.Event(), threading.Event()

    def work():
        with client.semaphore("a", 2):
            holds.set()
            return go.wait(10) and can_write(client)

    with ThreadPoolExecutor(1) as pool:
        with failing(client.semaphore("a", 2)):
            outcome = pool.submit(work)
            assert holds.wait(10)
        go.set()
        assert outcome.result()


def test_a_holder_that_enters_its_lock_again_stays_in_the_first_block(clients):
    client, other = clients
    reentrant = client.lock("a", reentrant=True)
    with suppress(LockLost), reentrant as lock:
        with reentrant:
            started_inside = contextvars.copy_context()
        lose(lock, other)
        outcomes = can_write(client), started_inside.run(can_write, client)
    assert outcomes == (False, False)


def test_unfenced_restores_the_blocks_but_for_those_that_began_or_ended_in_it(clients):
    client, other = clients
    first, second = client.lock("a").acquire(), client.lock("b").acquire()
    lose(first, other)
    lose(second, other)
    with coord.unfenced():
        assert can_write(client)
        with coord.unfenced(), suppress(LockLost):
            first.release()
        third = client.lock("c").acquire()
    assert not can_write(client)
    with suppress(LockLost):
        second.release()
    assert can_write(client)
    lose(third, other)
    assert not can_write(client)
    with suppress(LockLost):
        third.release()
    assert can_write(client)


def test_an_unfenced_generator_that_is_closed_elsewhere_changes_nothing_there(client):
    def generator():
        with coord.unfenced():
            yield

    contextvars.Context().run(next, suspended := generator())
    run = left_behind_by(client.lock("a"))

    def close():
        with coord.unfenced():
            suspended.close()
            return can_write(client)

    assert run(close)
    assert not run(can_write, client)


def test_a_block_that_another_thread_ends_frees_its_holder(clients):
    client, other = clients
    lock = client.lock("a").acquire()
    lose(lock, other)
    with ThreadPoolExecutor(1) as pool:
        assert isinstance(pool.submit(lock.release).exception(), LockLost)
    assert can_write(client)


@pytest.mark.filterwarnings("ignore:.*dropped its last reference")
def test_a_lock_that_is_acquired_for_good_needs_no_reference(clients):
    client, other = clients

    def program():
        key = client.lock("a").acquire().key
        gc.collect()
        assert can_write(client)
        other.delete(key)
        return can_write(client)

    assert not contextvars.copy_context().run(program)


def test_the_loss_of_a_buried_lock_refuses_the_work_that_goes_on(clients):
    client, _ = clients
    with ExitStack() as stack:
        inner = stack.enter_context(ExitStack())
        stack.enter_context(client.lock("first"))
        with failing(client.lock("buried")):
            for number in range(12):
                inner.enter_context(client.lock(f"l{number}"))
            run = contextvars.copy_context().run
            assert run(can_write, client)
        assert can_write(client)
        assert not run(can_write, client)


RECIPES = {
    "get": lambda client: client.queue("q").get(),
    "put_back": lambda client: client.queue("aside").put_back(),
    "hold": lambda client: client.barrier("down").hold(),
    "release": lambda client: client.barrier("up").release(),
}


@pytest.mark.parametrize("call", RECIPES.values(), ids=RECIPES)
def test_the_blocking_writes_of_queues_and_barriers_are_fenced(client, call):
    client.queue("q").put(b"item")
    client.queue("aside").put(b"item")
    with client.session() as session, failing(client.queue("aside").claim(session, attempts=1)):
        pass
    client.barrier("up").hold()
    with pytest.raises(LockLost):
        left_behind_by(client.lock("a"))(call, client)
    with client.lock("a"):
        assert call(client), "the refused call has changed nothing"


@pytest.mark.parametrize("call", RECIPES.values(), ids=RECIPES)
def test_the_cluster_refuses_the_async_writes_of_queues_and_barriers(call):
    async def scenario(node, _, opened):
        client = opened[0]
        await client.queue("q").put(b"item")
        await client.queue("aside").put(b"item")
        async with client.session() as session:
            with suppress(OSError):
                async with client.queue("aside").claim(session, attempts=1):
                    raise OSError
        await client.barrier("up").hold()
        with pytest.raises(LockLost):  # noqa: PT012
            async with client.lock("a") as lock:
                await client.delete(lock.key, fence=False)
                await call(client)
        assert await call(client), "the refused call has changed nothing"

    run_scenario(scenario)


@pytest.mark.parametrize("kind", ["supervisor", "partitions"])
@pytest.mark.parametrize("is_failed", [False, True])
def test_work_keeps_the_blocks_around_the_call_that_serves_it(client, kind, is_failed):
    outcomes = []

    def work(_):
        outcomes.append(can_write(client))
        supervisor.stop()
        raise OSError

    def partitions():
        with suppress(OSError), client.session() as session:
            session.partitions("g", ["p"], work)

    run = left_behind_by(client.lock("a"))
    supervisor = run(client.supervisor)
    run(supervisor.partitions, "g", ["p"], work)
    (run if is_failed else contextvars.copy_context().run)(supervisor.run if kind == "supervisor" else partitions)
    assert outcomes == [not is_failed]


def test_the_blocking_upkeep_inherits_no_block(clients):
    client, other = clients
    checks = []
    with ExitStack() as stack:
        with failing(client.lock("a")):
            session = stack.enter_context(client.session(ttl=2))
            view = stack.enter_context(client.view("v/"))
            check = lambda: checks.append(can_write(client))  # noqa: E731
            stack.enter_context(session.register("api", "10.0.0.1:80", check=check, check_interval=0.01))
        checks.clear()
        other.put("v/key", b"new")
        wait_until(lambda: len(checks) > 2 and len(view))
    assert all(checks)


def test_an_async_health_check_inherits_no_block():
    async def scenario(node, _, opened):
        client = opened[0]

        async def check():
            await client.increment("checks")

        async with client.session() as session:
            registration = session.register("api", "10.0.0.1:80", check=check, check_interval=1)
            with suppress(OSError):
                async with client.lock("a"):
                    await registration.__aenter__()
                    raise OSError
            before = await client.increment("checks")
            await trio.sleep(3)
            assert await client.increment("checks") > before + 1
            await registration.__aexit__(None, None, None)

    run_scenario(scenario)


def test_the_wrappers_pass_on_nothing_else_and_keep_nothing_alive(client):
    variable = contextvars.ContextVar("of the program", default="unset")
    seen = []
    gc.disable()
    try:
        with variable.set("set"), client.lock("a"), ThreadPoolExecutor(1) as pool:
            thread = threading.Thread(target=lambda: seen.append(variable.get()))
            thread.start()
            thread.join()
            with pytest.raises(RuntimeError, match="once"):
                thread.start()
            seen.append(pool.submit(variable.get).result())
            assert pickle.loads(pickle.dumps(in_these_blocks(abs)))(-1) == 1
            reference = weakref.ref(thread)
            del thread
            wait_until(lambda: reference() is None)
    finally:
        gc.enable()
    assert seen == ["unset", "unset"]


def test_a_cancelled_block_refuses_the_job_of_the_default_pool(client):
    async def main():
        go = threading.Event()
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout, client.lock("a"):
                job = asyncio.get_running_loop().run_in_executor(None, lambda: go.wait(10) and can_write(client))
                timeout.reschedule(0)
                await asyncio.shield(job)
        go.set()
        return await job, await asyncio.to_thread(can_write, client)

    assert asyncio.run(main()) == (False, True)


def test_a_generator_that_is_left_early_has_not_failed(client):
    def rows():
        with client.lock("a"):
            yield contextvars.copy_context()

    generator = rows()
    started_inside = next(generator)
    generator.close()
    assert started_inside.run(can_write, client)


def test_acquiring_a_lost_lock_again_leaves_its_stragglers_refused(clients):
    client, other = clients
    lock = client.lock("a")
    first = lock.acquire()
    straggler = contextvars.copy_context()
    lose(first, other)
    lock.acquire()
    assert can_write(client)
    lock.release()
    with suppress(LockLost):
        pool = ThreadPoolExecutor(1)
        pool.submit(first.release).result()
    pool.shutdown()
    assert not straggler.run(can_write, client)


def test_the_loss_of_a_buried_lock_refuses_the_next_write(clients):
    client, other = clients
    with suppress(LockLost), ExitStack() as stack:
        locks = [stack.enter_context(client.lock(f"l{number}")) for number in range(12)]
        outcomes = [can_write(client)]
        lose(locks[1], other)
        outcomes.append(can_write(client))
    assert outcomes == [True, False]


def test_work_that_begins_again_leaves_no_callback_on_its_partition(client):
    supervisor = client.supervisor()
    seen = []

    def work(partition):
        seen.append(partition._held.inner._on_end)
        seen.append(partition._held._block.note_end_of_lock)
        supervisor.stop()

    supervisor.partitions("g", ["p"], work)
    supervisor.run()
    assert seen[1] not in seen[0]


@pytest.mark.parametrize("is_normal", [False, True])
def test_a_write_of_a_barrier_that_the_end_of_its_block_overtakes(is_normal):
    """The write has its fence already when the key is deleted, so the cluster refuses it."""

    async def scenario(node, _, opened):
        client = opened[0]
        with suppress(OSError):
            async with client.lock("a") as lock:
                steps = fenced_writer(client._driver)(requests.delete(b"k", False, None, False))
                next(steps)
                if not is_normal:
                    raise OSError
        again = steps.throw(FenceLost("", lock.key, lock.fence))
        with nullcontext() if is_normal else pytest.raises(LockLost, match="unfenced"):
            await client._driver.send(again.request, None)
        with pytest.raises(FenceLost):
            steps.throw(FenceLost("", b"other", 1))

    run_scenario(scenario)


def test_ctrl_c_as_a_lock_is_entered_leaves_no_block(client, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr("coord.client.recipes.lock.lock.Block", interrupt)
    with pytest.raises(KeyboardInterrupt):
        client.lock("a").acquire()
    assert can_write(client)
