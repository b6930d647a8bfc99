"""`acquire` and `release`: a lock without a block, which may be handed on, lost or forgotten."""

# the statements are those of a program

import asyncio
import logging
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext

import pytest

from coord import FenceLost, LockLost, LockTaken
from tests.client.recipes.blocking_rig import ManualClock, a_client, served, wait_until

KINDS = {
    "lock": lambda source, **options: source.lock("a", **options),
    "write": lambda source, **options: source.write_lock("a", **options),
    "semaphore": lambda source, **options: source.semaphore("a", 1, **options),
}
kinds = pytest.mark.parametrize("make", KINDS.values(), ids=KINDS)


@pytest.fixture
def listener():
    with served() as (_, listener):
        yield listener


@pytest.fixture
def client(listener):
    with a_client(listener) as client:
        yield client


@pytest.fixture
def pool():
    with ThreadPoolExecutor(1) as pool:
        yield pool


@kinds
@pytest.mark.parametrize("is_session", [False, True])
@pytest.mark.parametrize("wait", [None, 0])
def test_a_lost_lock_is_taken_anew(client, make, is_session, wait):
    with client.session() if is_session else nullcontext(client) as source:
        first = make(source).acquire()
        client.delete(first.key)
        assert first.lost.wait(5)
        second = make(source, wait=wait).acquire()
        with pytest.raises(LockLost, match="deleted"):
            first.release()
        client.put("k", b"", fence=second)
        second.release()
    assert client.counters.locks_lost == 1


@kinds
@pytest.mark.parametrize("wait", [None, 0])
def test_a_lock_is_taken_anew_before_its_watch_has_seen_the_loss(client, make, wait, monkeypatch):
    monkeypatch.setattr("coord.client.recipes.lock.held.WATCH_DELAY_S", 60)
    first = make(client).acquire()
    client.delete(first.key)
    with pytest.raises(FenceLost):
        client.put("k", b"", fence=first)
    make(client, wait=wait).acquire().release()
    assert first.lost.is_set()


@kinds
def test_a_lock_is_taken_anew_at_once_after_its_lease_was_revoked(client, make):
    first = make(client).acquire()
    client.lease_revoke(int(first.key.rpartition(b"/")[2], 16))
    assert first.lost.wait(5)
    make(client, wait=0).acquire().release()


@pytest.mark.parametrize("is_released", [False, True])
def test_the_lease_of_a_lost_lock_is_revoked_at_the_release_or_after_the_margin(listener, is_released):
    """S24: the cluster still has the lease, and the thread that holds the lock needs a moment to stop."""
    clock = ManualClock()
    with a_client(listener, clock=clock) as client:
        lock = client.lock("a", ttl=600 if is_released else 3).acquire()
        began = time.monotonic()
        clock.advance(client, 600)
        wait_until(lambda: client.counters.locks_lost)
        if is_released:
            assert listener.node.leases_left
            with pytest.raises(LockLost):
                lock.release()
        wait_until(lambda: not listener.node.leases_left)
        assert is_released or time.monotonic() - began >= 0.3


@kinds
def test_a_thread_that_has_handed_its_lock_on_waits_like_any_other(client, pool, make):
    first = make(client).acquire()
    with pytest.raises(LockTaken, match=r"this thread already acquired it with acquire"), make(client, wait=0.01):
        raise AssertionError
    with pytest.raises(ValueError, match=r"already holds .* through acquire.*pass wait="):
        make(client).acquire()
    pool.submit(lambda: (time.sleep(0.05), first.release()))
    with make(client, wait=5) as second:
        assert second.fence > first.fence


def test_reentrant_enters_no_acquired_lock_and_acquires_none_of_a_block(client):
    lock = client.lock("a", wait=0, reentrant=True)
    held = lock.acquire()
    for enter in (lock.__enter__, lock.acquire):
        with pytest.raises(LockTaken):
            enter()
    held.release()
    with lock as outer:
        with lock as inner:
            assert inner.fence == outer.fence
            inner._held.resign("an inner block frees nothing")
        with pytest.raises(ValueError, match="only allows a nested `with` block"):
            lock.acquire()
        client.put("k", b"", fence=outer)


@pytest.mark.parametrize("reentrant", [False, True])
def test_a_block_whose_release_was_interrupted_is_not_entered_again(client, monkeypatch, reentrant):
    def interrupted(entered):
        entered.leave_soon()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), monkeypatch.context() as patched, client.lock("a") as first:
        patched.setattr("coord.client.recipes.bridge.Entered.leave", interrupted)
    with client.lock("a", reentrant=reentrant) as second:
        assert second.fence > first.fence


def in_finally(shared):
    try:
        shared.acquire()
    finally:
        shared.release()


def in_except(shared):
    try:
        shared.acquire()
    except LockTaken:
        shared.release()


def after_the_error_was_handled(shared):
    try:
        shared.acquire()
    except LockTaken:
        pass
    finally:
        shared.release()


def without_an_acquire(shared):
    shared.release()


def in_an_exit_stack(shared):
    with ExitStack() as stack:
        stack.callback(shared.release)
        shared.acquire()


@pytest.mark.parametrize(
    "request_", [in_finally, in_except, after_the_error_was_handled, without_an_acquire, in_an_exit_stack]
)
def test_a_thread_frees_no_lock_of_another(client, pool, request_):
    shared = client.lock("a", wait=0)
    held = shared.acquire()
    with pytest.raises(RuntimeError, match=r"call release\(\) on the object that acquire"):
        pool.submit(request_, shared).result()
    client.put("k", b"", fence=held)


def test_a_second_release_does_not_free_the_next_holder(client, pool):
    shared = client.lock("a")
    shared.acquire()
    shared.release()
    second = pool.submit(shared.acquire).result()
    with pytest.raises(RuntimeError, match="already released"):
        shared.release()
    assert not second.is_lost
    pool.submit(shared.release).result()
    assert second.is_lost


def test_each_task_of_a_thread_releases_its_own_permit(client):
    shared = client.semaphore("a", 2, wait=5)

    async def stranger():
        with pytest.raises(RuntimeError, match="has not acquired"):
            shared.release()

    async def acquire():
        return shared.acquire()

    async def main():
        own = shared.acquire()
        other = await asyncio.create_task(acquire())
        await asyncio.create_task(stranger())
        shared.release()
        await stranger()
        assert (own.is_lost, other.is_lost) == (True, False)

    asyncio.run(main())


def test_a_release_inside_a_block_frees_what_the_thread_has_acquired(client):
    shared = client.read_lock("a", wait=5)
    acquired = shared.acquire()
    with shared as entered:
        shared.release()
        assert (acquired.is_lost, entered.is_lost) == (True, False)


def test_another_thread_leaves_a_block_and_not_what_a_third_has_acquired(client, pool):
    shared = client.semaphore("a", 2)
    stack = ExitStack()
    entered = stack.enter_context(shared)
    with ThreadPoolExecutor(1) as third:
        acquired = third.submit(shared.acquire).result()
        pool.submit(stack.close).result()
    assert (entered.is_lost, acquired.is_lost) == (True, False)


def test_the_holder_releases_also_after_its_second_acquire_has_failed(client):
    shared = client.lock("a")
    held = shared.acquire()
    with pytest.raises(ValueError, match="release it first"):
        in_finally(shared)
    assert held.is_lost


def test_a_release_without_an_acquire_is_refused(client):
    shared = client.lock("a")
    with pytest.raises(RuntimeError, match="this thread has not acquired"):
        shared.release()
    with shared as held, pytest.raises(RuntimeError, match="at the end of its `with` block"):
        held.release()


def test_a_thread_whose_lock_was_lost_does_not_free_that_of_the_next(client, pool):
    shared = client.lock("a", wait=60)
    first = shared.acquire()
    client.delete(first.key)
    assert first.lost.wait(60)
    second = pool.submit(shared.acquire).result()
    with pytest.raises(LockLost):
        shared.release()
    client.put("k", b"", fence=second)


def test_two_tasks_of_a_thread_do_not_share_a_reentrant_block(client):
    lock = client.lock("a", reentrant=True)

    async def second():
        with pytest.raises(ValueError, match="already"), lock:
            pass

    async def first():
        with lock:
            await asyncio.create_task(second())

    asyncio.run(first())


def test_release_frees_no_block(client, pool):
    shared = client.lock("a")
    with shared as held:
        with pytest.raises(RuntimeError, match="this thread has not acquired"):
            shared.release()
        assert "this thread has not acquired" in str(pool.submit(shared.release).exception())
        assert not held.is_lost


def test_released_locks_do_not_pile_up(client):
    shared = client.lock("a", wait=0)
    shared.acquire()
    shared.release()
    shared.acquire().release()
    shared.acquire()
    assert len(shared._blocks) == 1
    shared.release()


@pytest.mark.parametrize("is_same_thread", [False, True])
def test_release_frees_the_lock_that_was_taken_anew(client, is_same_thread):
    shared = client.lock("a", wait=5)
    with ThreadPoolExecutor(1) as other:
        first = shared.acquire() if is_same_thread else other.submit(shared.acquire).result()
        client.delete(first.key)
        assert first.lost.wait(5)
        shared.acquire()
        assert len(shared._blocks) == 2 - is_same_thread
        shared.release()
    assert not list(client.range("a/", prefix=True))


def test_a_forgotten_lock_is_reported_and_stays_held_with_its_client(listener, caplog):
    caplog.set_level(logging.WARNING)
    client = a_client(listener)
    client.lock("released").acquire().release()
    kept = client.lock("kept")
    kept.acquire()
    assert caplog.messages == []
    kept.release()
    client.lock("a").acquire()
    (message,) = caplog.messages
    assert "the program dropped its last reference to lock 'a'" in message
    portal = client._driver.portal
    del client, kept
    time.sleep(0.1)
    assert len(listener.node.keys_below(b"a/")) == 1
    portal.close()


def test_a_forgotten_watch_is_reported_and_ends(listener, client, caplog):
    client.watch("closed").close()
    for _ in client.watch("cfg/", prefix=True, since=client.put("cfg/a", b"")):
        break
    (message,) = caplog.messages
    assert "the watch of 'cfg/' was garbage collected" in message
    wait_until(lambda: not listener.node.sessions[0].watches)


@pytest.mark.slow
def test_a_program_without_logging_gets_a_warning_but_not_at_its_end(listener):
    program = "import coord, sys; c = coord.connect_sync(sys.argv[1]); c.lock('a').acquire(); b = c.lock('b').acquire()"
    ended = subprocess.run(
        [sys.executable, "-c", program, listener.endpoint], capture_output=True, text=True, check=True
    )
    assert "RuntimeWarning: the program dropped its last reference to lock 'a'" in ended.stderr
    assert "'b'" not in ended.stderr
