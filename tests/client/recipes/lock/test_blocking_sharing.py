"""One lock, leadership or other object used by many threads, repeatedly, and in wrong ways."""

# ruff: noqa: PT012  # the loss ends the block

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

import pytest

from coord.client.recipes.session import BlockingSession
from coord.client.sync.client import BlockingClient
from coord.errors import ClientClosed, LockLost, LockTaken, OwnershipLost, SessionLost
from tests.client.recipes.blocking_rig import a_client, ended, in_thread, served, wait_until
from tests.client.recipes.machine_node import MachineNode
from tests.uninterrupted import uninterrupted

Make = Callable[[BlockingSession], AbstractContextManager[Any]]
OWNINGS: dict[str, Make] = {
    "lock": lambda session: session.lock("a"),
    "read_lock": lambda session: session.read_lock("a"),
    "write_lock": lambda session: session.write_lock("a"),
    "semaphore": lambda session: session.semaphore("a", 2),
    "lead": lambda session: session.lead("a", b"me"),
}
ownings = pytest.mark.parametrize("make", OWNINGS.values(), ids=OWNINGS)
EVERYTHING: dict[str, Make] = {
    **OWNINGS,
    "register": lambda session: session.register("a", "10.0.0.5:80"),
    "register with a check": lambda session: session.register("a", "10.0.0.5:80", check=lambda: True),
    "double_barrier": lambda session: session.double_barrier("a", 1),
}
everything = pytest.mark.parametrize("make", EVERYTHING.values(), ids=EVERYTHING)


@contextmanager
def a_session() -> Iterator[tuple[MachineNode, BlockingClient, BlockingSession]]:
    """A session that must stay open throughout, and must leave nothing in the store but its lease."""
    with served() as (node, listener), a_client(listener) as client, client.session() as session:
        yield node, client, session
        assert node.keys_below(b"a/") == []
        assert not session._holder.inner.keys.reservations
        assert session._holder.inner.dependents == {}
        session.check()


@everything
def test_an_object_is_entered_again_after_its_block(make: Make) -> None:
    with a_session() as (node, _, session):
        shared = make(session)
        for _ in range(3):
            with shared:
                wait_until(lambda: len(node.keys_below(b"a/")) > 0)
            assert node.keys_below(b"a/") == []


@ownings
def test_threads_that_share_an_object_have_it_one_after_the_other(make: Make) -> None:
    with a_session() as (_, client, session):
        shared = make(session)
        inside = []
        fences = []

        def one() -> None:
            for _ in range(2):
                with shared as held:
                    inside.append(held)
                    assert inside == [held]
                    fences.append(held.fence)
                    client.put("k", b"v", fence=held)
                    time.sleep(0.01)
                    held.check()
                    inside.remove(held)
                with pytest.raises(OwnershipLost, match="released"):
                    held.check()

        threads = [in_thread(one) for _ in range(5)]
        for thread, raised in threads:
            thread.join(30)
            assert raised == []
        assert fences == sorted(set(fences))
        assert len(fences) == 10


def test_the_timeout_also_limits_the_wait_for_another_thread() -> None:
    with a_session() as (_, _, session):
        for wait_s in (0.0, 0.2):
            shared = session.lock("a", wait=wait_s)
            with shared:
                began = time.monotonic()
                thread, raised = in_thread(shared.__enter__)
                ended(thread)
                assert time.monotonic() - began >= wait_s
                assert [type(error) for error in raised] == [LockTaken]
                assert "another task or thread of this process" in str(raised[0])


def test_the_end_of_the_session_ends_all_waits() -> None:
    with served() as (_, listener), a_client(listener) as client:
        with client.session() as session:
            shared = session.lock("a")
            shared.__enter__()
            threads = [in_thread(shared.__enter__) for _ in range(3)]
            wait_until(lambda: len(session._holder.inner.keys.reservations._queues[b"a/%x" % session.lease]) == 4)
        for thread, raised in threads:
            ended(thread)
            assert [type(error) for error in raised] == [SessionLost]
        with pytest.raises(SessionLost, match="closed"):
            shared.__enter__()


@everything
def test_reentering_is_refused_and_the_lock_stays_held(make: Make) -> None:
    with a_session() as (node, _, session):
        shared = make(session)
        for inner in (shared, make(session)):
            with shared:
                with pytest.raises(
                    ValueError,
                    match=r"already holds or is waiting for .*: exit the `with` block that requested it first",
                ):
                    inner.__enter__()
                wait_until(lambda: len(node.keys_below(b"a/")) > 0)


@pytest.mark.parametrize("kind", sorted(EVERYTHING.keys() - {"lock", "write_lock"}))
def test_another_object_of_the_session_is_refused_to_another_thread(kind: str) -> None:
    make = EVERYTHING[kind]
    with a_session() as (_, _, session), make(session):
        thread, raised = in_thread(make(session).__enter__)
        ended(thread)
        assert [type(error) for error in raised] == [ValueError]
        assert "use a separate session for each task" in str(raised[0])


@everything
def test_leaving_without_entering_or_twice_does_nothing(make: Make) -> None:
    with a_session() as (node, _, session):
        shared = make(session)
        shared.__exit__(None, None, None)
        with shared:
            pass
        shared.__exit__(None, None, None)
        with shared:
            wait_until(lambda: len(node.keys_below(b"a/")) > 0)


@everything
def test_a_thread_may_leave_a_block_that_another_entered(make: Make) -> None:
    """An asynchronous program that uses a pool of threads does this."""
    with a_session() as (node, _, session):
        shared = make(session)
        for _ in range(3):
            thread, _ = in_thread(shared.__enter__)
            ended(thread)
            wait_until(lambda: len(node.keys_below(b"a/")) > 0)
            shared.__exit__(None, None, None)
            assert node.keys_below(b"a/") == []


@ownings
def test_a_thread_leaves_the_only_block_while_the_entering_thread_works_on(make: Make) -> None:
    """A thread of a pool stays in the function that has entered the block, and runs other jobs from there."""
    with a_session() as (node, _, session):
        shared: Any = make(session)
        is_held = threading.Event()
        may_end = threading.Event()

        def serve() -> None:
            for job in (shared.__enter__, is_held.set, may_end.wait):
                job()

        thread, raised = in_thread(serve)
        assert is_held.wait(5)
        try:
            shared.__exit__(None, None, None)
        finally:
            may_end.set()
        assert node.keys_below(b"a/") == []
        ended(thread)
        assert raised == []


def test_a_resigned_leader_does_not_leave_the_block_of_its_successor() -> None:
    with a_session() as (_, _, session):
        shared: Any = session.lead("a", b"me")
        leaders: list[Any] = []
        may_end = threading.Event()

        def next_one() -> None:
            with shared as leadership:
                leaders.append(leadership)
                may_end.wait(5)
                leadership.check()

        with shared as first:
            first.resign()
            # The same thread enters again before its first block has ended.
            with shared as second:
                assert second.fence > first.fence
            thread, raised = in_thread(next_one)
            wait_until(lambda: len(leaders) == 1)
        leaders[0].check()
        may_end.set()
        ended(thread)
        assert raised == []


def test_locks_are_left_in_any_order() -> None:
    with a_session() as (node, _, session):
        before = session.lock("a/0")
        before.__enter__()
        for number in range(1, 5):
            after = session.lock(f"a/{number}")
            after.__enter__()
            before.__exit__(None, None, None)
            assert len(node.keys_below(b"a/")) == 1
            before = after
        before.__exit__(None, None, None)


def test_a_loss_is_reported_only_to_the_holder() -> None:
    with a_session() as (_, client, session):
        shared: Any = session.lock("a")
        with pytest.raises(LockLost, match="deleted"), shared as first, uninterrupted():
            client.delete(first.key)
            assert first.lost.wait(5)
        with shared as second:
            assert first.is_lost
            assert not second.lost.is_set()


def test_the_shared_lock_object_is_no_fence() -> None:
    with a_session() as (_, client, session):
        shared: Any = session.lock("a")
        with shared, pytest.raises(AttributeError, match="fence=held"):
            client.put("k", b"v", fence=shared)


def test_a_view_is_entered_once_and_an_observation_by_one_at_a_time() -> None:
    with a_session() as (_, client, _):
        api = client.discover("api")
        owners = client.observe("a")
        for _ in range(2):
            with owners:
                with pytest.raises(ValueError, match="create another one"):
                    owners.__enter__()
                assert owners.next(5) is None
        with api:
            pass
        with pytest.raises(ValueError, match="create a new one"):
            api.__enter__()


def test_a_client_that_is_closed_ends_all_threads_that_wait() -> None:
    """A thread that kept waiting would prevent the program from ending."""
    with served() as (_, listener), a_client(listener) as client:
        view = client.discover("api")
        owners = client.observe("db")
        watch = client.watch("k")
        with view, owners, watch:
            assert owners.next(5) is None
            waiting = [in_thread(wait) for wait in (view.changed, owners.next, watch.next, client.queue("jobs").get)]
            time.sleep(0.1)
            client.close()
            for thread, raised in waiting:
                ended(thread)
                assert [type(error) for error in raised] == [ClientClosed]
