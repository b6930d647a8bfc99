"""Registers an instance of a service, for the blocking client."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager
from functools import wraps
from typing import Any, Self

from attrs import evolve

from coord.client.clock import ends_at
from coord.client.driver import Driver
from coord.client.program import forks
from coord.client.program.arguments import checked
from coord.client.recipes.locks.lease.aio import LeaseHolder
from coord.client.recipes.locks.lease.deadline import LeaseDeadline
from coord.client.recipes.locks.lease.sync import BlockingLeaseHolder, keepalive_of
from coord.client.recipes.views.registration.aio import Registration
from coord.client.recipes.views.registration.checks import CheckSchedule, Health
from coord.client.recipes.views.registration.steps import Registrar, RegistrationState, instance_claim
from coord.client.sync import threads
from coord.client.sync.portal import Failed
from coord.errors import ClientClosed
from coord.runtime.loop import Nursery


class BlockingRegistration(RegistrationState, AbstractContextManager["BlockingRegistration"]):
    """An instance that is registered while the block runs; made by `BlockingSession.register`.

        with session.register("api", "10.0.0.5:80", check="tcp://10.0.0.5:80") as registration:
            serve()

    No failure of the cluster or of the session ends the block (S28). After the session is lost, the client registers
    the instance again under a new lease, as soon as it can reach the cluster.

    It may be entered again after its block.
    """

    def __init__(
        self, session: BlockingLeaseHolder, registrar: Registrar, health: Health, schedule: CheckSchedule | None
    ) -> None:
        super().__init__(registrar, session.lease)
        self._session = session
        self._session_on_loop = _SessionOnLoop(session)
        if schedule is not None and callable(schedule.check):
            schedule = evolve(schedule, check=self._session_on_loop.in_thread(schedule.check))
        self._inner = Registration(self._session_on_loop, registrar, health, schedule)
        """The registration itself, which the client's thread keeps."""
        self._is_inherited = False
        forks.register(self)

    def reset_after_fork(self) -> None:
        """S21: the registration belongs to the parent."""
        self._is_entered, self._is_inherited = False, True
        self._registrar.move_to(0)

    def __enter__(self) -> Self:
        session = self._session
        threads.require_threads()
        session.check()
        claim = instance_claim(self._registrar.service, session.lease)
        try:
            session.claims.claim(claim, claim)
            self._claim = claim
            session.driver.run(_enter, self._inner)
            self._is_entered = True
        except BaseException as error:
            # If the key was refused, this object may still be registered by another block.
            if self._claim is claim:
                session.driver.post(self._inner.stop)
            session.claims.leave(claim)
            if isinstance(error, Failed):
                raise error.error from error.error.__cause__
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if not self._is_entered:
            return
        driver = self._session.driver
        try:
            if not sys.is_finalizing() and not driver.is_closed:
                # The last write of the client's thread must come before the removal of the key.
                driver.run(_leave, self._inner)
            self._session.claims.leave(self._claim)
            self._is_entered = False
        except BaseException:
            # S26: finish in the background what Ctrl-C interrupted.
            driver.post(self._inner.stop)
            self._session.claims.finish_leaving(self._claim, False)
            raise

    @property
    def why_not(self) -> str:
        """Why it is not registered: the result of the last check, or the last error. Empty if it is registered."""
        return "it belongs to the process that this one was forked from" if self._is_inherited else self._inner.why_not

    @checked
    def update(self, metadata: Mapping[str, Any] | None, *, timeout: float | None = None) -> None:
        """Replace the metadata. Returns once the registry has it, or the instance is deregistered.

        Raises `TimeoutError` after `timeout` seconds; None waits forever. The change is still made as soon as the
        cluster can be reached.
        """
        self._wait(lambda: self._inner.update(metadata), timeout)

    def wait_registered(self, timeout: float | None = None) -> None:
        """Return once the instance is registered: its checks pass, and the cluster has accepted it.

        Raises `TimeoutError` after `timeout` seconds; None waits forever.
        """
        self._wait(self._inner.wait_registered, timeout)

    def _wait(self, work: Callable[[], Awaitable[None]], timeout: float | None) -> None:
        ends_at(timeout)  # raises if this is no number
        if self._is_inherited or not self._is_entered:
            reason = f": {self.why_not}" if self._is_inherited else ""
            raise ClientClosed(f"the {self._claim.name} has ended{reason}")
        threads.require_threads()
        try:
            is_done = self._session.driver.run(_within, work, timeout)
        except Failed as failed:
            raise failed.error from failed.error.__cause__
        if not is_done:
            raise TimeoutError(f"{self._claim.name} took longer than {timeout:g} s: {self.why_not}")


async def _enter(_: Driver, registration: Registration) -> None:
    await registration.__aenter__()


async def _leave(driver: Driver, registration: Registration) -> None:
    with driver.loop.within(driver.cleanup_timeout_s):
        await registration.__aexit__()


async def _within(driver: Driver, work: Callable[[], Awaitable[None]], timeout: float | None) -> bool:
    if timeout is None:
        await work()
        return True
    with driver.loop.within(timeout):
        await work()
        return True
    return False


class _SessionOnLoop:
    """A session of the blocking client, as the client's thread sees it: the `SessionPort` of a registration."""

    def __init__(self, session: BlockingLeaseHolder) -> None:
        portal = session.driver.portal
        self.driver = portal.driver
        self.nursery: Nursery = portal.nursery
        self._session = session
        self._lost = self.driver.loop.event()

    @property
    def lease_deadline(self) -> LeaseDeadline:
        return self._session.lease_deadline

    @property
    def was_closed(self) -> bool:
        return self._session.was_closed

    async def claim(self, _: object, __: object) -> None:
        """Do nothing: the program's thread has claimed the key."""

    async def leave(self, _: object) -> None:
        """Do nothing: the program's thread removes the key."""

    async def wait_lost(self) -> None:
        self._session.dependents.add(self)
        try:
            if not self._session.is_lost:
                await self._lost.wait()
        finally:
            self._session.dependents.discard(self)

    def end(self, _: str) -> None:
        self._session.driver.post(self._lost.set)

    def clone(self) -> LeaseHolder:
        driver = self._session.driver
        return LeaseHolder(self.driver, self.nursery, keepalive_of(driver), driver.clock, self._session.ttl_s)

    def in_thread(self, check: Callable[[], object]) -> Callable[[], Awaitable[object]]:
        """Return a check that calls a function in a thread of its own. The function is not interrupted."""

        @wraps(check)
        async def run_in_thread() -> object:
            found: list[object] = []
            has_ended = self.driver.loop.event()

            def work() -> None:
                try:
                    found.append(check())
                except BaseException as error:
                    found.append(error)
                self._session.driver.post(has_ended.set)

            threads.start(work, name=f"coord check {check}")
            await has_ended.wait()
            if isinstance(found[0], BaseException):
                raise found[0]
            return found[0]

        return run_in_thread
