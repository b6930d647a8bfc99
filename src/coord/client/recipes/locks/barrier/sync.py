"""Barriers, for the blocking client."""

from __future__ import annotations

from contextlib import AbstractContextManager
from types import TracebackType
from typing import Self

from coord.client.clock import ends_at
from coord.client.program.misuse import true_with_warning
from coord.client.recipes.locks.barrier import steps
from coord.client.recipes.locks.barrier.steps import Party
from coord.client.recipes.locks.lease.sync import BlockingLeaseHolder
from coord.client.recipes.runner.steps import StepsTimeout
from coord.client.recipes.runner.sync import Runner
from coord.client.sync.driver import BlockingDriver
from coord.client.txn import Key, integer, key_bytes, value_bytes


class BlockingBarrier:
    """A barrier that one program holds up while others wait; made by `BlockingClient.barrier`.

        barrier = client.barrier("maintenance")
        barrier.hold()         # one program
        barrier.wait()         # all others
        barrier.release()      # any program

    It is up while the key of its name exists.
    """

    def __init__(self, driver: BlockingDriver, name: Key) -> None:
        self._runner = Runner(driver)
        self._key = key_bytes(name)

    def __bool__(self) -> bool:
        return true_with_warning("call `wait`")

    def hold(self, value: bytes = b"", *, lease: int = 0) -> bool:
        """Put the barrier up. Returns False if it was up already.

        With the `lease` of a session, it comes down when the session ends. Otherwise it stays up until it is released.
        `value` is for people who read the key.
        """
        return self._runner.run(steps.hold(self._key, value_bytes(value), integer(lease, "lease")))

    def release(self) -> bool:
        """Take the barrier down, whoever put it up. Returns False if it was down already."""
        return self._runner.run(steps.release(self._key))

    def wait(self, timeout: float | None = None) -> None:
        """Return once the barrier is down; it waits through any outage.

        Raises `TimeoutError` after `timeout` seconds; None waits forever.
        """
        until = ends_at(timeout)
        try:
            self._runner.run(steps.await_release(self._key), until)
        except StepsTimeout:
            raise TimeoutError(f"the barrier was not released within {timeout:g} s") from None


class BlockingDoubleBarrier(AbstractContextManager["BlockingDoubleBarrier"]):
    """A barrier that several parties enter and leave together; made by `BlockingSession.double_barrier`.

    It may be entered again for another round, but only by one thread at a time: a session is one party.
    """

    def __init__(self, session: BlockingLeaseHolder, party: Party) -> None:
        self._session = session
        self._party = party

    def __bool__(self) -> bool:
        return true_with_warning("enter it to wait for the others")

    def __enter__(self) -> Self:
        session = self._session
        session.check()
        party = self._party.clone(session.lease_deadline)
        try:
            # Two threads of one session could never be in the barrier together, so the second one is refused.
            session.claims.claim(party, party)
            self._party = party
            Runner(session.driver, lambda: session.is_lost).run(party.enter())
        except BaseException as error:
            # S26: leave no key behind, even after Ctrl-C.
            session.claims.leave(party)
            if isinstance(error, StepsTimeout):
                session.check()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self._session.claims.leave(self._party)
        except BaseException:
            # S26: finish in the background what Ctrl-C interrupted.
            self._session.claims.finish_leaving(self._party, False)
            raise
        if kind is None and not self._party.lease_deadline.is_inherited:
            # A party that failed leaves at once, and does not wait for the others. A forked child is no party (S21): it
            # and its parent would wait for each other.
            Runner(self._session.driver).run(self._party.await_others())
