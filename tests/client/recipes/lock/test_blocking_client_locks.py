"""The locks of the blocking client itself."""

import contextvars
import multiprocessing
import pickle
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

from coord.errors import ClientClosed, FenceLost, LockLost, LockTimeout, LockUnreachable
from tests.client.recipes.blocking_rig import a_client, pool_in, served, wait_until


@pytest.fixture
def listener():
    with served() as (_, listener):
        yield listener


@pytest.fixture
def client(listener):
    with a_client(listener) as client:
        yield client


def test_threads_take_turns(listener, client):
    tokens = []

    def add(lock):
        with lock as held:
            tokens.append(held.fences["a"])
            client.put("n", client.get("n").value + b"+", fence=held)

    client.put("n", b"")
    with client.session() as session, ThreadPoolExecutor(8) as pool:
        locks = [[client.lock("a", "b"), client.lock("b", "a"), session.lock("a")] for _ in range(6)]
        list(pool.map(add, [lock for some in locks for lock in some]))
    assert client.get("n").value == b"+" * 18
    assert tokens == sorted(set(tokens))
    assert not pool_in(client).sharers
    assert len(listener.node.leases_left) == 1
    client.close()
    assert not listener.node.leases_left
    with pytest.raises(ClientClosed):
        client.lock("a").acquire()


@pytest.mark.parametrize("make", [lambda client: client.read_lock("a"), lambda client: client.semaphore("a", 3)])
def test_sharers_hold_together_and_their_sessions_end(listener, client, make, monkeypatch):
    monkeypatch.setattr("coord.client.recipes.lock.session_pool.IDLE_CHECK_S", 0.1)
    shared = make(client)
    together = threading.Barrier(3)

    def hold(_):
        with shared as held:
            together.wait(5)
            client.put("k", b"", fence=held)

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(hold, range(6)))
    wait_until(lambda: len(pool_in(client)._sessions) == 1)
    wait_until(lambda: len(listener.node.leases_left) == 1)


def test_a_forgotten_client_ends_its_session_once_it_holds_nothing(listener):
    lock = a_client(listener).lock("a").acquire()
    assert not lock.lost.wait(0.2)
    lock.release()
    wait_until(lambda: not listener.node.leases_left)


@pytest.mark.parametrize("wait", [0, 0.05])
def test_a_timeout_leaves_no_name_held(listener, client, wait):
    with a_client(listener, seed=2) as other, ThreadPoolExecutor(1) as pool:
        for holder in (client, other):
            with holder.lock("b") as held:
                assert isinstance(pool.submit(client.lock("a", "b", "c", wait=wait).acquire).exception(), LockTimeout)
                assert listener.node.keys_below(b"") == [held.key]


def test_a_lock_is_held_across_calls(listener, client):
    lock = client.lock("a", "b")
    first = lock.acquire()
    client.put("k", b"", fence=lock)
    with pytest.raises(ValueError, match="already holds"):
        client.lock("b").acquire()
    with ThreadPoolExecutor(1) as pool:
        assert "is only available on the object that you get by entering" in str(
            pool.submit(client.put, "k", b"", fence=lock).exception()
        )
    lock.release()
    with pytest.raises(RuntimeError, match="this thread has not acquired"):
        lock.release()
    second = lock.acquire()
    first.release()
    client.put("k", b"", fence=second)
    second.release()
    assert listener.node.keys_below(b"") == [b"k"]
    with lock as held, pytest.raises(RuntimeError, match="at the end of its `with` block"):
        held.release()


def test_a_lost_lock_stays_lost_beside_the_next_session(listener, client):
    first = client.lock("a").acquire()
    with listener.lock:
        listener.node.expire(*listener.node.leases_left)
    with client.lock("b", wait=0), client.lock("a", wait=0) as second:
        with pytest.raises(LockLost):
            client.put("k", b"", fence=first)
        with pytest.raises(LockLost):
            first.release()
        client.put("k", b"", fence=second)


def test_one_thread_of_a_pool_serves_two_requests(client):
    def dependency():
        with client.lock("a", wait=0) as lock:
            yield lock

    first = dependency()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(contextvars.copy_context().run, next, first).result()
        assert isinstance(pool.submit(contextvars.copy_context().run, next, dependency()).exception(), LockTimeout)
        first.close()
        pool.submit(client.lock("a", wait=0).acquire).result()
        assert isinstance(pool.submit(client.lock("a", wait=0).acquire).exception(), ValueError)


def test_generators_that_share_an_object_each_leave_their_own_block(client):
    shared = client.read_lock("a")

    def dependency():
        with shared as lock:
            yield lock

    both = dependency(), dependency()
    with ThreadPoolExecutor(1) as pool:
        locks = [pool.submit(contextvars.copy_context().run, next, one).result() for one in both]
    both[0].close()
    assert [lock.is_lost for lock in locks] == [True, False]
    both[1].close()


def test_a_child_has_its_own_session_and_can_use_an_exported_fence(client):
    def in_child():
        with pytest.raises(LockLost, match="export"):
            client.put("k", b"", fence=lock)
        with pytest.raises(LockTimeout):
            client.lock("a", wait=0).acquire()
        with client, client.lock("c") as own:
            client.put("k", b"child", fence=[own, text])

    with client.lock("a", "b") as lock:
        text = lock.export()
        child = multiprocessing.get_context("fork").Process(target=in_child)
        child.start()
        child.join(30)
        assert child.exitcode == 0
        assert client.put_response("k", b"", prev_kv=True, fence=lock).prev_kv.value == b"child"
        with pytest.raises(TypeError, match="export"):
            pickle.dumps(lock)
    with pytest.raises(FenceLost):
        client.put("k", b"", fence=text)


def test_a_lock_is_no_condition_even_after_it_was_entered(client):
    lock = client.lock("a", wait=0)
    with lock as held:
        assert held
    with pytest.raises(TypeError, match="pass wait=0 and catch LockTaken, or test `is not None`"):
        lock or nullcontext()


def test_at_the_limit_of_leases_a_reader_gets_the_session_of_another(listener, client):
    listener.node.leases_max = 1
    with ThreadPoolExecutor(1) as pool:
        with client.read_lock("a") as first:
            second = pool.submit(client.read_lock("a", wait=5).acquire)
            wait_until(lambda: listener.node.grants > 1)
        assert second.result().key == first.key
        second.result().release()
    assert not pool_in(client).sharers


@pytest.mark.slow
def test_a_timeout_names_a_silent_cluster(listener, client):
    client.lock("a").acquire().release()
    with listener.lock, pytest.raises(LockUnreachable, match=r"has not answered|no endpoint can be reached"):
        client.lock("a", wait=0.05).acquire()


def test_wait_covers_the_grant_of_the_session(listener, client):
    client.put("k", b"")
    with listener.lock, pytest.raises(LockUnreachable, match="has not granted a session"):
        client.lock("a", wait=0.05).acquire()


@pytest.mark.parametrize("kind", ["lock", "read_lock"])
def test_a_refused_grant_is_repeated_only_after_a_pause(listener, client, kind):
    listener.node.leases_max = 0
    with pytest.raises(LockUnreachable):
        getattr(client, kind)("a", wait=0.2).acquire()
    assert listener.node.grants <= 2


def test_a_wait_for_a_permit_in_this_client_ends(client):
    with client.semaphore("a", 1), ThreadPoolExecutor(1) as pool, pytest.raises(LockTimeout, match="another task"):
        pool.submit(client.semaphore("a", 1, wait=0.05).acquire).result()


def test_the_first_session_stays_while_it_is_unused(client, monkeypatch):
    monkeypatch.setattr("coord.client.recipes.lock.session_pool.IDLE_CHECK_S", 0.02)
    with client.lock("a") as lock:
        pass
    time.sleep(0.2)
    assert not lock._held.inner.session.lease_deadline.is_lost


@pytest.mark.parametrize("name", ["a", "b", "c"])
def test_the_key_of_each_name_is_watched(client, name):
    lock = client.lock("a", "b", "c").acquire()
    client.delete(f"{name}/", prefix=True)
    assert lock.lost.wait(5)
    with pytest.raises(LockLost, match="its key was deleted"):
        lock.release()


def test_a_later_name_stays_free_for_other_threads_during_the_wait_for_the_first(listener, client):
    with a_client(listener, seed=2) as other, ThreadPoolExecutor(1) as pool:
        with other.lock("a"):
            both = pool.submit(client.lock("a", "b", wait=20).acquire)
            wait_until(lambda: len(listener.node.keys_below(b"a/")) == 2)
            with client.lock("b", wait=0) as later:
                assert listener.node.keys_below(b"b/") == [later.key]
        both.result().release()


def test_a_child_gets_the_permit_that_its_parent_held_during_the_fork(client):
    child = multiprocessing.get_context("fork").Process(
        target=lambda: client.semaphore("a", 1, wait=5).acquire().release()
    )
    with client.semaphore("a", 1):
        child.start()
    child.join(30)
    assert child.exitcode == 0
