"""Keeps an instance of a service registered through outages and lost sessions."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from types import MappingProxyType
from typing import Any

from coord.client.arguments import checked
from coord.client.core.retry import is_outage
from coord.client.default_fence import unfenced
from coord.client.misuse import refuse_truth
from coord.client.recipes.lease.holder import LeaseHolder
from coord.client.recipes.outages import PAUSE_S
from coord.client.recipes.registration.checks import CheckSchedule, Health, watch_health
from coord.client.recipes.registration.instances import Instance, instance_key
from coord.client.recipes.registration.registrar import InstanceKey, Registrar
from coord.client.recipes.runner import run
from coord.errors import ClientClosed, CoordError, NotFound
from coord.types import LeaseId


class Keeper:
    """Runs a registrar and the health checks in the background while its block runs. Both clients register by it.

    `thread` identifies the program's thread, if the blocking client enters the block on its behalf.
    """

    def __init__(
        self,
        session: LeaseHolder,
        registrar: Registrar,
        health: Health,
        schedule: CheckSchedule | None,
        thread: object = None,
    ) -> None:
        self.is_entered = False
        self.reserved: InstanceKey
        """The key that entering has reserved in the program's session."""
        self._registrar = registrar
        self._session = session
        self._current: LeaseHolder | None = None
        """The session whose lease the instance's key currently uses. After a loss, this is a replacement for
        `_session`."""
        self._thread = thread
        self._loop = session.driver.loop
        self._health = health
        self._schedule = schedule
        self._scope = self._loop.scope()
        self._desired_changed = self._loop.event()
        self._changed = self._loop.event()
        self._ended = self._loop.event()
        self._last_error = ""

    async def __aenter__(self) -> Keeper:
        session = self._session
        registrar = self._registrar
        session.lease_deadline.check()
        lease = session.lease_deadline.lease
        reserved = InstanceKey(instance_key(registrar.service, lease), lease, registrar.title)
        await session.keys.reserve(reserved, reserved, task=self._thread)
        self._reset(reserved)
        try:
            self._move_to(session)
            if self._schedule is None:
                # Without a health check, register right now, so that permanent errors are raised to the caller. An
                # outage, or a lease that the cluster has just ended, must not keep the service from starting (S28). The
                # background task retries those.
                try:
                    await run(session.driver, registrar.reconcile())
                except CoordError as error:
                    if not (is_outage(error) or isinstance(error, NotFound)):
                        raise
            with unfenced():  # a health check may write, and must go on after a lock around this call is lost
                session.nursery.start_soon(self._run)
        except BaseException:
            self._move_to(None)
            await session.keys.delete(reserved)
            raise
        self.is_entered = True
        return self

    def _move_to(self, session: LeaseHolder | None) -> None:
        if self._current is not None:
            self._current.keys.report_if_lost()
            del self._current.keys.registrars[self._registrar]
        self._current = session
        if session is not None:
            session.keys.registrars[self._registrar] = None
        self._registrar.move_to(0 if session is None else session.lease)

    def _reset(self, reserved: InstanceKey) -> None:
        self.reserved = reserved
        self._last_error = ""
        self._scope = self._loop.scope()
        self._ended = self._loop.event()
        if self._schedule is not None:
            self._health = self._health.clone()
            self._registrar.is_healthy = False

    async def __aexit__(self, *_: object) -> None:
        if not self.is_entered:
            return
        self._session.driver.require_own_run()
        self.is_entered = False
        self._scope.cancel()
        with self._loop.scope(shield=True):
            # This shielded wait is short: at most, the background task has to revoke the lease of a replacement
            # session.
            await self._ended.wait()
        await self._session.keys.delete(self.reserved)

    def stop(self) -> None:
        """Cancel the background task, without waiting for it to end."""
        self._scope.cancel()

    @property
    def why_not(self) -> str:
        """Why the instance is not registered; empty if it is."""
        if self._registrar.is_registered:
            return ""
        if not self._registrar.is_healthy:
            return self._health.why_not
        return self._last_error or "it is being registered"

    async def update(self, metadata: Mapping[str, Any] | None) -> None:
        """Replace the metadata, and wait until the instance's key is as it should be."""
        self._session.driver.require_own_run()
        self._registrar.set_metadata(metadata)
        self._request_reconcile()
        await self._wait_until(lambda: self._registrar.is_reconciled)

    async def wait_registered(self) -> None:
        """Wait until the instance is registered."""
        await self._wait_until(lambda: self._registrar.is_registered)

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        self._session.driver.require_own_run()
        await self._loop.checkpoint()
        while not condition():
            if self._ended.is_set():
                raise ClientClosed(f"the {self._registrar.title} has ended")
            await self._changed.wait()

    async def _run(self) -> None:
        try:
            with self._scope:
                async with self._loop.nursery() as nursery:
                    nursery.start_soon(self._keep)
                    if (schedule := self._schedule) is not None:
                        check = schedule.check
                        interval_s = schedule.interval_s
                        timeout_s = schedule.timeout_s
                        nursery.start_soon(
                            watch_health, check, self._health, interval_s, timeout_s, self._on_health_changed
                        )
        finally:
            self._move_to(None)
            self._ended.set()
            self._notify()

    def _on_health_changed(self) -> None:
        self._registrar.is_healthy = self._health.is_healthy
        self._request_reconcile()

    async def _keep(self) -> None:
        await self._keep_under(self._session)
        if self._session.was_closed:
            # The program closed the session, and that ends the registration too.
            self._scope.cancel()
        while True:
            # S28: the instance is still wanted after its session is lost, and needs a new lease.
            session = self._session.clone()
            try:
                async with session:
                    self._move_to(session)
                    await self._keep_under(session)
            except Exception as error:
                self._last_error = str(error) or repr(error)
            await self._loop.sleep(PAUSE_S)

    async def _keep_under(self, session: LeaseHolder) -> None:
        """Keep the instance registered under the lease of `session`, and return when that session is lost or closed."""
        async with self._loop.nursery() as nursery:
            nursery.start_soon(self._reconcile, session)
            await session.wait_lost()
            nursery.cancel_scope.cancel()
        self._move_to(None)
        self._last_error = session.lease_deadline.why_lost
        self._notify()

    async def _reconcile(self, session: LeaseHolder) -> None:
        while True:
            desired_changed = self._desired_changed
            try:
                await run(session.driver, self._registrar.reconcile())
                self._last_error = ""
                self._notify()
                with self._loop.within(session.lease_deadline.ttl_s):
                    await desired_changed.wait()
                if not desired_changed.is_set():
                    await run(session.driver, self._registrar.confirm())
            except Exception as error:
                # Writing or reading the instance's key has failed. Any error may be transient, so keep its text for
                # `why_not`, and retry after a pause.
                self._last_error = str(error) or repr(error)
                self._notify()
                await self._loop.sleep(PAUSE_S)

    def _request_reconcile(self) -> None:
        self._desired_changed.set()
        self._desired_changed = self._loop.event()
        self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = self._loop.event()


class RegistrationState(ABC):
    """What the registrations of both clients offer alike: the properties that report their status."""

    def __init__(self, registrar: Registrar) -> None:
        self._registrar = registrar

    def __bool__(self) -> bool:
        return self._is_open or refuse_truth("enter it and test `.is_registered`")

    @property
    @abstractmethod
    def _is_open(self) -> bool:
        """True while the block runs."""

    def __repr__(self) -> str:
        state = "registered" if self.is_registered else f"not registered: {self.why_not}"
        return f"<{self._registrar.title} at {self._registrar.address}, {state}>"

    @property
    def instance(self) -> Instance:
        """The instance, as others see it while it is registered."""
        registrar = self._registrar
        metadata = MappingProxyType(dict(registrar.metadata or {}))
        return Instance(registrar.address, metadata, registrar.key, LeaseId(registrar.lease))

    @property
    def is_registered(self) -> bool:
        """True if the instance is in the registry, as far as is known."""
        return self._registrar.is_registered

    @property
    def is_healthy(self) -> bool:
        """True if the instance's health checks pass, or if it has none."""
        return self._registrar.is_healthy

    @property
    @abstractmethod
    def why_not(self) -> str:
        """Why the instance is not registered; empty if it is."""


class Registration(RegistrationState, AbstractAsyncContextManager["Registration"]):
    """An instance that is registered while the block runs; made by `Session.register`.

        async with session.register("api", "10.0.0.5:80", check="tcp://10.0.0.5:80") as registration:
            await serve()

    No failure of the cluster or of the session ends the block (S28). After the session is lost, the client registers
    the instance again under a new lease, as soon as it can reach the cluster.

    It may be entered again after its block.
    """

    def __init__(
        self, session: LeaseHolder, registrar: Registrar, health: Health, schedule: CheckSchedule | None
    ) -> None:
        super().__init__(registrar)
        self._keeper = Keeper(session, registrar, health, schedule)

    async def __aenter__(self) -> Registration:
        await self._keeper.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._keeper.__aexit__()

    @property
    def _is_open(self) -> bool:
        return self._keeper.is_entered

    def stop(self) -> None:
        """Cancel the background task that keeps the instance registered, without waiting for it to end."""
        self._keeper.stop()

    @property
    def why_not(self) -> str:
        """Why the instance is not registered: the last check's failure, or the last error.

        Empty if it is registered.
        """
        return self._keeper.why_not

    @checked
    async def update(self, metadata: Mapping[str, Any] | None) -> None:
        """Replace the metadata. Returns once the registry has it, or the instance is deregistered as unhealthy.

        Raises `ClientClosed` if the registration ends first. If the call is cancelled, the change is still made as soon
        as the cluster can be reached.
        """
        await self._keeper.update(metadata)

    async def wait_registered(self) -> None:
        """Return once the instance is registered: its checks pass, and the cluster has accepted it."""
        await self._keeper.wait_registered()
