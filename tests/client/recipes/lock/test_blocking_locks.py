"""Sessions and locks of the blocking client, over real sockets, on a node with a real state machine."""

# ruff: noqa: PT012, SIM117  # nested blocks, as programs write them; the loss ends them

from __future__ import annotations

import os
import signal
import threading
import time

import pytest

import coord
from coord.client.clock import boot_time
from coord.client.recipes.session import BlockingSession
from coord.client.sync.client import BlockingClient
from coord.errors import FenceLost, LockLost, LockTimeout, SessionLost
from tests.client.recipes.blocking_rig import ManualClock, a_client, ended, in_thread, pool_in, served, wait_until
from tests.uninterrupted import uninterrupted


def test_a_session_is_a_lease_that_lives_as_long_as_its_block() -> None:
    clock = ManualClock()
    with served() as (node, listener), a_client(listener, clock=clock) as client:
        with client.session(ttl=9) as session:
            assert node.leases_left == [session.lease]
            assert session.ttl_s == 9
            assert session.remaining_s == pytest.approx(9 - 0.9)
            client.put("k", b"v", lease=session.lease)
            for number in range(1, 30):
                clock.advance(client, 3)
                wait_until(lambda number=number: len(node.renewals) == number)
                wait_until(lambda: session.remaining_s == pytest.approx(9 - 0.9))
            assert not session.lost.is_set()
        assert node.leases_left == []
        assert node.keys_below(b"k") == []
        assert session.is_lost
        assert session.lost.is_set()
        with pytest.raises(SessionLost, match="closed"):
            session.check()
        with pytest.raises(ValueError, match="entered once"):
            session.__enter__()


def test_a_release_in_the_background_needs_no_answer_and_each_block_has_a_new_fence() -> None:
    with served() as (node, listener), a_client(listener) as client, client.session(ttl=9) as session:
        lock = session.lock("a", release_in_background=True)
        fences = []
        for _ in range(3):
            with lock as held:
                fences.append(held.fence)
        assert fences == sorted(set(fences))
        wait_until(lambda: not node.keys_below(b"a/"))
        with lock as held:
            node.is_silent = True
        assert held.is_lost
        assert not session._holder.inner.keys.reservations, (
            "a release that waited in vain would have left a pending delete"
        )
        node.is_silent = False


def test_sessions_of_one_client_share_renewals() -> None:
    clock = ManualClock()
    with served() as (node, listener), a_client(listener, clock=clock) as client:
        with client.session(ttl=9) as first, client.session(ttl=9) as second, client.session(ttl=60) as slow:
            clock.advance(client, 3)
            wait_until(lambda: bool(node.renewals))
            clock.advance(client, 3)
            wait_until(lambda: len(node.renewals) == 2)
            assert [sorted(some) for some in node.renewals] == [sorted([first.lease, second.lease])] * 2
            assert slow.lease in node.leases_left


def test_a_long_call_of_the_client_delays_no_renewal() -> None:
    clock = ManualClock()
    with served() as (node, listener), a_client(listener, clock=clock) as client:
        with client.session(ttl=9) as session, client.watch("never") as watch:
            waiting, _ = in_thread(watch.next)
            clock.advance(client, 3)
            wait_until(lambda: len(node.renewals) == 1)
            wait_until(lambda: session.remaining_s == pytest.approx(9 - 0.9))
            watch.close()
            ended(waiting)


def test_a_session_that_is_not_renewed_in_time_is_lost() -> None:
    clock = ManualClock()
    with served() as (node, listener), a_client(listener, clock=clock) as client:
        with client.session(ttl=9) as session:
            # The end of the block raises as well, for work that never checked the lock.
            with pytest.raises(LockLost, match="no renewal"), session.lock("a") as lock, uninterrupted():
                node.is_silent = True
                clock.now += 9 - 0.9 - 0.001
                lock.check()
                clock.now += 0.001
                # The next call raises at once, before any thread has noticed the loss.
                with pytest.raises(LockLost, match="no renewal"):
                    lock.check()
                with pytest.raises(LockLost):
                    client.put("k", b"v", fence=lock)
                assert lock.lost.is_set()
            assert session.lost.is_set()
            node.is_silent = False
            with pytest.raises(SessionLost), session.lock("b"):
                raise AssertionError
            assert node.keys_below(b"k") == node.keys_below(b"b/") == []


def test_a_queued_write_is_not_sent_once_the_lock_is_lost() -> None:
    """S24: the lock is checked again directly before the write is sent."""
    clock = ManualClock()
    with served() as (node, listener), a_client(listener, clock=clock) as client, client.session(ttl=9) as session:
        with pytest.raises(LockLost), session.lock("a") as lock, uninterrupted():
            frames = len(node.frames)
            is_free = threading.Event()
            client._driver.post(lambda: is_free.wait(5))  # the client's thread is busy
            writing, raised = in_thread(lambda: client.put("k", b"v", fence=lock))
            time.sleep(0.05)  # the write has passed its first check, and waits for its turn
            clock.now += 9
            is_free.set()
            ended(writing)
            assert [type(error) for error in raised] == [LockLost]
            assert [kind for kind, _ in node.frames[frames:] if kind == "writes"] == []


@pytest.mark.slow
def test_a_lost_session_is_reported_in_time_though_a_renewal_is_not_answered() -> None:
    with served() as (node, listener):
        with a_client(listener, clock=boot_time) as client, client.session(ttl=60), client.session(ttl=1) as short:
            seen = short.lost
            node.is_silent = True
            assert seen.wait(3)
            node.is_silent = False


def test_a_loss_wakes_waiting_threads() -> None:
    clock = ManualClock()
    with served() as (node, listener), a_client(listener, clock=clock) as client:
        with pytest.raises(LockLost, match="its lease has expired or was revoked"), client.session(ttl=9) as session:
            with session.lock("a") as lock, uninterrupted():
                seen = lock.lost
                with listener.lock:
                    node.expire(session.lease)
                clock.advance(client, 3)
                assert seen.wait(5)
                assert session.lost.is_set()


def test_the_holder_learns_that_its_key_was_deleted() -> None:
    with served() as (node, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        with pytest.raises(LockLost, match="its key was deleted"), client.session() as session:
            with session.lock("a") as lock, uninterrupted():
                # The watch on the key starts a moment later, and still sees this earlier deletion.
                other.delete(lock.key)
                assert lock.lost.wait(5)
                assert not session.is_lost
                with pytest.raises(LockLost):
                    client.put("k", b"v", fence=lock)
        assert node.keys_below(b"") == []


def test_the_holder_learns_that_its_key_was_put_without_its_lease() -> None:
    with served() as (node, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        with (
            pytest.raises(LockLost, match="its key was overwritten by a put without its lease"),
            client.session() as session,
        ):
            with session.lock("a") as lock, uninterrupted():
                exported = lock.export()
                other.put(lock.key, b"by hand")
                assert lock.lost.wait(5)
                with pytest.raises(FenceLost):
                    other.put("data", b"stale", fence=exported)
        assert node.keys_below(b"") == []


def test_a_lock_has_one_owner_at_a_time_and_fences_increase() -> None:
    fences: list[int] = []
    holders: list[int] = []
    with served() as (node, listener):

        def work(seed: int) -> None:
            with a_client(listener, seed=seed) as client, client.session() as session:
                for _ in range(3):
                    with session.lock("jobs/nightly") as lock:
                        holders.append(seed)
                        assert len(holders) == 1
                        fences.append(lock.fence)
                        client.put("k", b"%d" % lock.fence, fence=lock)
                        holders.remove(seed)

        workers = [in_thread(lambda seed=seed: work(seed)) for seed in range(4)]
        for thread, _ in workers:
            thread.join(30)
        assert [raised for _, raised in workers] == [[]] * 4
        assert fences == sorted(set(fences))
        assert len(fences) == 12
        assert node.keys_below(b"jobs/") == node.leases_left == []


def test_the_key_is_the_name_and_the_lease_and_nothing_else() -> None:
    """The client adds no prefix, and the key ends in the lease's ID, which makes it unique."""
    with served() as (node, listener), a_client(listener) as client, client.session() as session:
        with session.lock("jobs/nightly", value=b"host 7") as lock:
            assert lock.key == b"jobs/nightly/%x" % session.lease
            assert node.keys_below(b"") == [lock.key]
            kv = client.get(lock.key)
            assert kv is not None
            assert (kv.value, kv.lease, kv.create_revision) == (b"host 7", session.lease, lock.fence)


def test_a_try_fails_at_once_and_a_wait_fails_in_time() -> None:
    with served() as (node, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        with client.session() as session, session.lock("a", value=b"host 7"), other.session() as late:
            with pytest.raises(
                LockTimeout,
                match=r"not acquired within 0 s: it is held under the key a/[0-9a-f]+ with the value b'host 7'",
            ):
                with late.lock("a", wait=0):
                    raise AssertionError
            started = time.monotonic()
            with pytest.raises(TimeoutError, match=r"within 0\.1 s"), late.lock("a", wait=0.1):
                raise AssertionError
            assert 0.1 <= time.monotonic() - started < 1
            assert len(node.keys_below(b"a/")) == 1


def test_one_session_does_not_hold_a_name_twice() -> None:
    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        with session.lock("a"):
            with pytest.raises(ValueError, match="holds or is waiting for"), session.lock("a", wait=0):
                raise AssertionError
        with session.lock("a", wait=0):
            pass


def test_readers_share_and_writers_do_not() -> None:
    with served() as (_, listener), a_client(listener) as client:
        with client.session() as first, client.session() as second:
            with first.read_lock("rw"), second.read_lock("rw", wait=0):
                pass
            with first.write_lock("rw"), pytest.raises(LockTimeout), second.read_lock("rw", wait=0):
                raise AssertionError
            with first.semaphore("s", 2), second.semaphore("s", 2, wait=0):
                with client.session() as third, pytest.raises(LockTimeout), third.semaphore("s", 2, wait=0):
                    raise AssertionError


def test_a_waiter_whose_lease_has_gone_never_gets_the_lock() -> None:
    clock = ManualClock()
    with served() as (node, listener), a_client(listener) as client, a_client(listener, seed=2, clock=clock) as other:
        with client.session() as session, other.session(ttl=9) as late:
            with session.lock("a"):

                def wait() -> None:
                    with late.lock("a"):
                        raise AssertionError

                thread, raised = in_thread(wait)
                wait_until(lambda: len(node.keys_below(b"a/")) == 2)
                with listener.lock:
                    node.expire(late.lease)
            ended(thread)
            assert [type(error) for error in raised] in ([LockLost], [SessionLost])
            assert node.keys_below(b"a/") == []


def test_an_old_fence_is_refused_after_the_lock_changed_hands() -> None:
    with served() as (node, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        with client.session() as session:
            with session.lock("a") as lock:
                guard = [lock.key, lock.fence]
            with other.session() as next_session, next_session.lock("a"):
                lock._held.why_lost = lock._held.inner.why_lost = ""  # as if this process had been paused since
                with pytest.raises(FenceLost):
                    client.put("k", b"v", fence=lock)
        assert guard[0] not in node.keys_below(b"")
        assert client.get("k") is None


def test_after_fork_inherited_sessions_and_locks_are_lost_and_the_parents_live() -> None:
    """S21: two processes must not both own a lock."""
    with served() as (node, listener), a_client(listener) as client:
        with client.session() as session, session.lock("a") as lock:
            read, write = os.pipe()
            child = os.fork()
            if not child:
                seen = child_scenario(session, lock, client)
                os.write(write, seen.encode())
                os._exit(0)
            os.waitpid(child, 0)
            assert os.read(read, 4096).decode() == "LockLost SessionLost True True a b/1 closed"
            os.close(read)
            os.close(write)
            lock.check()
            assert node.leases_left == [session.lease]
            assert node.keys_below(b"a/") == [lock.key]


def test_a_fork_leaves_the_child_no_lock_of_a_thread_that_it_does_not_have() -> None:
    """S21: an internal lock of the client that another thread held during the fork is free in the child."""
    with served() as (node, listener), a_client(listener) as client:
        jobs = client.queue("jobs")
        jobs.put(b"1")
        with client.session() as session, session.lock("a") as lock:
            with jobs._get_lock.current:
                child = os.fork()
                if not child:
                    signal.alarm(5)
                    lock._held.resign("the child leaves")
                    os._exit(jobs.get() != b"1")
            assert os.waitpid(child, 0)[1] == 0
            assert len(node.keys_below(b"a/")) == 1


def child_scenario(session: BlockingSession, lock: coord.BlockingLock, client: BlockingClient) -> str:
    seen = []
    for owned in (lock, session):
        try:
            owned.check()
        except (LockLost, SessionLost) as error:
            seen.append(type(error).__name__)
    seen += [str(lock.lost.wait(1)), str(session.lost.wait(1))]
    kv = client.get(lock.key)
    seen.append("a" if kv is not None else "gone")
    # A new session of the child is kept alive by a thread of the child.
    with client.session() as own, own.lock("b") as other:
        wait_until(lambda: pool_in(client).keepalive._is_running)
        seen.append("b/1")
        other.check()
    session.close()
    client.close()
    return " ".join([*seen, "closed"])


def test_a_closed_client_ends_its_sessions() -> None:
    with served() as (_, listener):
        client = a_client(listener)
        session = client.session().__enter__()
        client.close()
        assert session.lost.wait(1)
        with pytest.raises(SessionLost, match="client was closed"):
            session.check()
        session.close()


@pytest.mark.slow
def test_an_unanswered_renewal_does_not_delay_closing_the_client() -> None:
    clock = ManualClock()
    with served() as (node, listener):
        client = a_client(listener, clock=clock)
        client.session(ttl=60).__enter__()
        wait_until(lambda: pool_in(client).keepalive._is_running)
        node.is_silent = True
        clock.advance(client, 21)
        wait_until(lambda: len(node.renewals) == 1)
        began = time.monotonic()
        client.close()
        assert time.monotonic() - began < 5


def test_a_client_that_is_not_exactly_once_has_no_sessions() -> None:
    with pytest.raises(ValueError, match="exactly_once"):
        coord.connect_sync(exactly_once=False).session()
