"""Blocking clients over real sockets, on a node with a real state machine."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random

import coord
from bench.launcher import until
from coord.client.clock import Clock
from coord.client.recipes.lock.session_pool import pool_of
from coord.client.sync.client import BlockingClient
from tests.client.recipes.machine_node import MachineNode
from tests.client.threaded_fakes import Listener, listening


class ManualClock:
    """The clock of sessions, moved by the test."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now

    def advance(self, client: BlockingClient, seconds: float) -> None:
        """Move the clock and wake the client's keepalive, which sleeps by the real clock."""
        self.now += seconds
        portal = client._driver._portal
        if portal is not None:
            portal.post(lambda: pool_of(portal).keepalive._wakeup.set())


def a_client(*listeners: Listener, seed: int = 1, timeout: float = 5.0, clock: Clock | None = None) -> BlockingClient:
    endpoints = [listener.endpoint for listener in listeners]
    return coord.connect_sync(endpoints, timeout=timeout, random=Random(seed), clock=clock or ManualClock())


def pool_in(client: BlockingClient):
    return client._driver._portal.sessions


@contextmanager
def served() -> Iterator[tuple[MachineNode, Listener]]:
    node = MachineNode()
    with listening(node) as (listener,):
        yield node, listener


wait_until = partial(until, timeout_s=5, each_s=0.002)


def in_thread(work: Callable[[], object]) -> tuple[threading.Thread, list[BaseException]]:
    """Run `work` in a new thread. An exception that it raises is appended to the list."""
    raised: list[BaseException] = []

    def guarded() -> None:
        try:
            work()
        except BaseException as error:
            raised.append(error)

    thread = threading.Thread(target=guarded)
    thread.start()
    return thread, raised


def ended(thread: threading.Thread) -> None:
    thread.join(5)
    assert not thread.is_alive()
