"""S26: wherever Ctrl-C interrupts the client, no key or lease is left behind, and the client still works."""

# ruff: noqa: SIM117  # nested blocks, as programs write them

from __future__ import annotations

import gc
import sys
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import coord
from coord.client.recipes.session import BlockingSession
from coord.client.sync.client import BlockingClient
from coord.errors import LockTimeout, LockUnreachable
from tests.client.recipes.blocking_rig import a_client, pool_in, served, wait_until
from tests.client.recipes.machine_node import MachineNode

# Python drops an interrupt that is raised while it closes a generator, and warns about it.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")

CLIENT = str(Path(coord.__file__).parent / "client")
GONE_S = 2.0


class Interrupter:
    """Raises `KeyboardInterrupt` in this thread at switch point number `at` of the client's code.

    Python handles signals when a function starts and when a function written in C returns. Ctrl-C can therefore come
    after a lock was acquired, but not between its release and the end of a `with` block.
    """

    def __init__(self, at: int, files: tuple[str, ...] = (CLIENT,)) -> None:
        self.left = at
        self.files = files
        self.where = ""

    def __enter__(self) -> Interrupter:
        sys.setprofile(self)
        return self

    def __exit__(self, *_: object) -> None:
        sys.setprofile(None)

    def __call__(self, frame: FrameType, event: str, argument: Any) -> None:
        if event in ("call", "c_return") and not self.where and frame.f_code.co_filename.startswith(self.files):
            self.left -= 1
            if not self.left:
                code = frame.f_code
                self.where = f"{event} {code.co_qualname} in {Path(code.co_filename).name}:{frame.f_lineno}"
                raise KeyboardInterrupt


def interrupted_everywhere(scenario: Callable[[BlockingClient], None], *, others: int = 0) -> None:
    """Run a scenario repeatedly, interrupted a little later each time. Other clients have `others` keys below `a/`."""
    wrong = []
    with served() as (node, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        with other.session() as holding, other.session() as idle:
            with holding.lock("a") if others else nullcontext():
                scenario(client)
                for at in range(1, 100_000):
                    interrupter = Interrupter(at)
                    with suppress(KeyboardInterrupt, LockTimeout, LockUnreachable), interrupter:
                        scenario(client)
                    if not interrupter.where:
                        break
                    give_up = time.monotonic() + GONE_S
                    while (left := left_behind(node, others, 2)) and time.monotonic() < give_up:
                        time.sleep(0.002)
                    if left:
                        wrong.append((interrupter.where, left))
                    for lease in set(node.leases_left) - {holding.lease, idle.lease}:
                        with listener.lock:
                            node.expire(lease)
                # After all these interrupts, the client's internal locks are free, and its connection works.
                scenario(client)
    assert at > 100
    assert wrong == []


def left_behind(node: MachineNode, keys_max: int, leases_max: int) -> tuple[int, int] | None:
    """Return the numbers of keys and leases if there are more than allowed."""
    keys = len(node.keys_below(b"a/"))
    leases = len(node.leases_left)
    return (keys, leases) if keys > keys_max or leases > leases_max else None


def a_lock(client: BlockingClient) -> None:
    with client.session() as session:
        with session.lock("a") as lock:
            client.put("k", b"v", fence=lock)


def a_wait(client: BlockingClient) -> None:
    with client.session() as session:
        with suppress(LockTimeout, LockUnreachable), session.lock("a", wait=0.01):
            raise AssertionError


def a_registration(client: BlockingClient) -> None:
    with client.session() as session, session.register("a", "10.0.0.5:80"):
        pass


def test_interrupting_a_pick_leaves_the_service_to_other_threads() -> None:
    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        with session.register("a", "10.0.0.5:80"), client.discover("a") as service:
            for at in range(1, 1000):
                with suppress(KeyboardInterrupt), Interrupter(at, (CLIENT, threading.__file__)) as interrupter:
                    service.pick()
                other = threading.Thread(target=service.pick, daemon=True)
                other.start()
                other.join(5 * GONE_S)
                assert not other.is_alive(), interrupter.where
                if not interrupter.where:
                    break
    assert at > 5


@pytest.mark.slow
def test_interrupting_a_lock_leaves_nothing() -> None:
    interrupted_everywhere(a_lock)


@pytest.mark.slow
def test_interrupting_a_wait_for_a_lock_leaves_nothing() -> None:
    interrupted_everywhere(a_wait, others=1)


@pytest.mark.slow
def test_interrupting_a_registration_leaves_nothing() -> None:
    interrupted_everywhere(a_registration)


Use = Callable[[BlockingSession], AbstractContextManager[object]]
USES: dict[str, Use] = {
    "lock": lambda session: session.lock("a"),
    "register": lambda session: session.register("a", "10.0.0.5:80"),
}


@pytest.mark.slow
@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_interrupting_recipes_leaves_nothing_in_a_session_that_stays_open(use: Use) -> None:
    """The session stays open, so the end of the block itself must remove the keys."""
    with served() as (node, listener), a_client(listener) as client:
        for at in range(1, 100_000):
            with client.session() as session:
                interrupter = Interrupter(at)
                with suppress(KeyboardInterrupt), interrupter, use(session):
                    pass
                if not interrupter.where:
                    break
                give_up = time.monotonic() + GONE_S
                # Other users of the session can also take the name again.
                while node.keys_below(b"a/") or session._holder.inner.keys.reservations:
                    assert time.monotonic() < give_up, interrupter.where
                    time.sleep(0.002)
        assert at > 50


CLIENT_USES = {
    "two names": lambda client: client.lock("a/x", "a/y", wait=5),
    "semaphore": lambda client: client.semaphore("a", 1, wait=5),
}


@pytest.mark.slow
@pytest.mark.parametrize("use", CLIENT_USES.values(), ids=CLIENT_USES)
def test_interrupting_a_lock_of_the_client_leaves_it_free(use) -> None:
    with served() as (node, listener), a_client(listener) as client:
        for at in range(1, 100_000):
            with use(client):
                pass
            lock = use(client)
            with suppress(KeyboardInterrupt), Interrupter(at) as interrupter, lock:
                pass
            if not interrupter.where:
                break
            wait_until(lambda: not node.keys_below(b"a/"))
            wait_until(lambda: not pool_in(client).sharers)
        assert at > 50


@pytest.mark.parametrize("has_failed", [False, True])
def test_a_lock_is_free_before_the_program_sees_an_interrupt_of_its_exit(has_failed: bool) -> None:
    with served() as (node, listener), a_client(listener) as client:
        interrupter = Interrupter(1)
        try:
            with client.lock("a/x", "a/y") as held:
                sys.setprofile(interrupter)
                if has_failed:
                    raise KeyError
        except KeyboardInterrupt:
            assert held.is_lost
            assert node.keys_below(b"a/") == []
        assert interrupter.where.startswith("call AcquirableLock.__exit__")


def test_an_item_is_handed_back_before_the_program_sees_an_interrupt_of_its_exit() -> None:
    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        queue = client.queue("a")
        queue.put(b"work")
        interrupter = Interrupter(1)
        try:
            with queue.claim(session, attempts=1) as item:
                sys.setprofile(interrupter)
        except KeyboardInterrupt:
            assert item.is_lost
        assert interrupter.where.startswith("call BlockingWorkContext.__exit__")
        with queue.claim(session, attempts=1, wait=0) as again:
            assert again.value == b"work"


def test_a_collected_generator_keeps_its_lock_until_its_block_ends() -> None:
    with served() as (node, listener), a_client(listener) as client:
        lock = client.lock("a")
        was_lost = []

        def work(cycle):
            with lock as held:
                try:
                    yield
                finally:
                    was_lost.append(held.is_lost)

        cycle = []
        cycle.append(work(cycle))
        next(cycle[0])
        del cycle
        gc.collect()
        wait_until(lambda: not node.keys_below(b"a/"))
        assert was_lost == [False]


def test_a_program_that_drops_an_exit_method_keeps_its_lock() -> None:
    with served() as (_, listener), a_client(listener) as client:
        lock = client.lock("a")
        method = lock.__exit__
        held = lock.__enter__()
        del method
        client.put("k", b"", fence=held)
