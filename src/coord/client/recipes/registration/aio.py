"""Registering an instance of a service, for the async client."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from types import TracebackType
from typing import Any, Protocol

from coord.client.driver import Driver
from coord.client.recipes.lease.aio import LeaseHolder
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.registration.checks import Checking, Health, watch_health
from coord.client.recipes.registration.steps import RETRY_S, Place, Registrar, RegistrationState, place_of
from coord.client.recipes.runner.aio import run
from coord.errors import ClientClosed, ConnectionFailed, DeadlineExceeded, NotFound, Unavailable
from coord.runtime.loop import Nursery


class SessionPort(Protocol):
    """What a registration needs of its session, which may be a blocking one."""

    driver: Driver
    nursery: Nursery

    @property
    def lease_deadline(self) -> LeaseDeadline:
        """The lease of the session."""

    @property
    def was_ended(self) -> bool:
        """True if the program closed the session."""

    async def claim(self, place: Place, shared: object, /) -> None:
        """Take the key of the registration."""

    async def leave(self, place: Place, /) -> object:
        """Remove the key, and give it back."""

    async def wait_lost(self) -> None:
        """Return once the session is lost or closed."""

    def clone(self) -> LeaseHolder:
        """Return a new session, to be entered; it gets a lease of its own."""


class Registration(RegistrationState, AbstractAsyncContextManager["Registration"]):
    """An instance that is registered while the block runs; made by `Session.register`.

        async with session.register("api", "10.0.0.5:80", check="tcp://10.0.0.5:80") as registration:
            await serve()

    No trouble of the cluster or of the session ends the block (S28). After the session is lost, the client registers
    the instance again under a new lease, as soon as it can reach the cluster.

    It may be entered again after its block.
    """

    def __init__(self, session: SessionPort, registrar: Registrar, health: Health, checking: Checking | None) -> None:
        super().__init__(registrar, session.lease_deadline.lease)
        self._session = session
        self._loop = session.driver.loop
        self._health = health
        self._checking = checking
        self._scope = self._loop.scope()
        self._news = self._loop.event()
        self._changed = self._loop.event()
        self._ended = self._loop.event()
        self._trouble = ""

    async def __aenter__(self) -> Registration:
        session, registrar = self._session, self._registrar
        session.lease_deadline.check()
        place = place_of(registrar.service, session.lease_deadline.lease)
        await session.claim(place, place)
        self._begin_anew(place)
        try:
            registrar.move_to(session.lease_deadline.lease)
            if self._checking is None:
                # Lasting errors are raised at once. An outage must not keep a service from starting, nor must a lease
                # that the cluster has just ended (S28).
                with suppress(Unavailable, DeadlineExceeded, ConnectionFailed, NotFound):
                    await run(session.driver, registrar.settle())
            session.nursery.start_soon(self._run)
        except BaseException:
            await session.leave(place)
            raise
        self._is_entered = True
        return self

    def _begin_anew(self, place: Place) -> None:
        self._place, self._trouble = place, ""
        self._scope, self._ended = self._loop.scope(), self._loop.event()
        if self._checking is not None:
            self._health = self._health.again()
            self._registrar.is_healthy = False

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self._is_entered:
            return
        self._session.driver.require_own_run()
        self._is_entered = False
        self._scope.cancel()
        with self._loop.scope(shield=True):
            # This takes no longer than revoking its own lease.
            await self._ended.wait()
        await self._session.leave(self._place)

    def stop(self) -> None:
        """End it soon, without waiting for that."""
        self._scope.cancel()

    @property
    def why_not(self) -> str:
        """Why it is not registered: the result of the last check, or the last error. Empty if it is registered."""
        if self.is_registered:
            return ""
        if not self.is_healthy:
            return self._health.why_not
        return self._trouble or "it is being registered"

    async def update(self, metadata: Mapping[str, Any] | None) -> None:
        """Replace the metadata. Returns once the registry has it, or the instance is withdrawn.

        If the call is cancelled, the change is still made as soon as the cluster can be reached.
        """
        self._session.driver.require_own_run()
        self._registrar.describe(metadata)
        self._wake()
        await self._wait_until(lambda: self._registrar.is_settled)

    async def wait_registered(self) -> None:
        """Return once the instance is registered: its checks pass, and the cluster has accepted it."""
        await self._wait_until(lambda: self.is_registered)

    async def _wait_until(self, is_so: Callable[[], bool]) -> None:
        self._session.driver.require_own_run()
        await self._loop.checkpoint()
        while not is_so():
            if self._ended.is_set():
                raise ClientClosed(f"the {self._place.name} has ended")
            await self._changed.wait()

    async def _run(self) -> None:
        try:
            with self._scope:
                async with self._loop.nursery() as nursery:
                    nursery.start_soon(self._keep)
                    if (checking := self._checking) is not None:
                        check, interval_s, timeout_s = checking.check, checking.interval_s, checking.timeout_s
                        nursery.start_soon(watch_health, check, self._health, interval_s, timeout_s, self._judge)
        finally:
            self._registrar.move_to(0)
            self._ended.set()
            self._tell()

    def _judge(self) -> None:
        self._registrar.is_healthy = self._health.is_healthy
        self._wake()

    async def _keep(self) -> None:
        await self._keep_under(self._session)
        if self._session.was_ended:
            # The program closed the session, and that ends the registration too.
            self._scope.cancel()
        while True:
            # S28: the instance is still wanted after its session is lost, and needs a new lease.
            session = self._session.clone()
            try:
                async with session:
                    self._registrar.move_to(session.lease_deadline.lease)
                    await self._keep_under(session)
            except Exception as error:
                self._trouble = str(error) or repr(error)
            await self._loop.sleep(RETRY_S)

    async def _keep_under(self, session: SessionPort) -> None:
        """Keep the instance registered under a session's lease, until that is lost."""
        async with self._loop.nursery() as nursery:
            nursery.start_soon(self._settle, session)
            await session.wait_lost()
            nursery.cancel_scope.cancel()
        self._registrar.move_to(0)
        self._trouble = session.lease_deadline.why_lost
        self._tell()

    async def _settle(self, session: SessionPort) -> None:
        while True:
            news = self._news
            try:
                await run(session.driver, self._registrar.settle())
                self._trouble = ""
                self._tell()
                with self._loop.within(session.lease_deadline.ttl_s):
                    await news.wait()
                if not news.is_set():
                    await run(session.driver, self._registrar.confirm())
            except Exception as error:
                # Any error may pass, so try again later.
                self._trouble = str(error) or repr(error)
                self._tell()
                await self._loop.sleep(RETRY_S)

    def _wake(self) -> None:
        self._news.set()
        self._news = self._loop.event()
        self._tell()

    def _tell(self) -> None:
        self._changed.set()
        self._changed = self._loop.event()
