"""Barriers, for the blocking client."""

from __future__ import annotations

from contextlib import AbstractContextManager
from functools import partial

from coord.client import requests
from coord.client.clock import ends_at
from coord.client.misuse import refuse_truth
from coord.client.recipes.barrier import Party
from coord.client.recipes.bridge import Bridged, Entered, run_steps, wait_then_ask
from coord.client.recipes.locks.barrier import steps
from coord.client.recipes.locks.barrier.aio import DoubleBarrier
from coord.client.recipes.locks.lease.sync import BlockingLeaseHolder
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.client.sync.portal import Portal
from coord.client.txn import Key, integer, key_bytes, value_bytes
from coord.errors import ClientClosed


class BlockingBarrier:
    """A barrier that one program holds up while others wait; made by `BlockingClient.barrier`.

        barrier = client.barrier("maintenance")
        barrier.hold()         # one program
        barrier.wait()         # all others
        barrier.release()      # any program

    It is up while the key of its name exists.
    """

    def __init__(self, driver: BlockingDriver, name: Key) -> None:
        self._driver = driver
        self._key = key_bytes(name)

    def __bool__(self) -> bool:
        return refuse_truth("call `wait`")

    def hold(self, value: bytes = b"", *, lease: int = 0) -> bool:
        """Put the barrier up. Returns False if it was up already.

        With the `lease` of a session, it comes down when the session ends. Otherwise it stays up until it is released.
        `value` is for people who read the key.
        """
        return run_steps(self._driver, steps.hold(self._key, value_bytes(value), integer(lease, "lease")))

    def release(self) -> bool:
        """Take the barrier down, whoever put it up. Returns False if it was down already."""
        return run_steps(self._driver, steps.release(self._key))

    def wait(self, timeout: float | None = None) -> None:
        """Return once the barrier is down; it waits through any outage.

        After `timeout` seconds it asks the cluster once more, and raises `TimeoutError` if the barrier is still up, or
        the error of an outage. None waits forever.
        """
        if not wait_then_ask(self._driver, partial(steps.await_release, self._key), ends_at(timeout)):
            raise TimeoutError(f"the barrier was not released within {timeout:g} s")


class BlockingDoubleBarrier(Bridged[DoubleBarrier], AbstractContextManager["BlockingDoubleBarrier"]):
    """A barrier that several parties enter and leave together; made by `BlockingSession.double_barrier`.

    It may be entered again for another round, but only by one thread at a time: a session is one party.
    """

    def __init__(self, session: BlockingLeaseHolder, party: Party) -> None:
        self._session = session
        self._party = party

    def __bool__(self) -> bool:
        return refuse_truth("enter it with `with` to wait for the other parties")

    def _bridge(self) -> Entered[DoubleBarrier]:
        session = self._session
        return Entered(
            session.driver,
            partial(self._new_barrier, threads.current_task()),
            lambda barrier: requests.delete_key(barrier._party.key, None),
        )

    def _after_success(self) -> None:
        if self._session.driver.is_closed:
            raise ClientClosed(
                "the client is closed, so it cannot wait for the other parties to leave the barrier: they may still be "
                "working"
            )

    def _new_barrier(self, task: object, portal: Portal) -> DoubleBarrier:
        return DoubleBarrier(self._session._holder_on(portal), self._party, task)
