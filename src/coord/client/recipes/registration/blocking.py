"""The registration of the blocking client, whose keeper runs on the client's thread."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Future
from contextlib import AbstractContextManager
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

from attrs import evolve

from coord.client import requests
from coord.client.arguments import checked
from coord.client.clock import ends_at
from coord.client.driver import Driver
from coord.client.recipes.bridge import Bridged, Entered, result_of, start_thread
from coord.client.recipes.lease.holder import BlockingLeaseHolder
from coord.client.recipes.registration.checks import HUNG, HUNG_RUNS_MAX, CheckSchedule, Health
from coord.client.recipes.registration.registrar import Registrar
from coord.client.recipes.registration.registration import Keeper, RegistrationState
from coord.client.sync import threads
from coord.errors import ClientClosed
from coord.system import forks

if TYPE_CHECKING:
    from coord.client.sync.portal import Portal


class BlockingRegistration(RegistrationState, Bridged[Any], AbstractContextManager["BlockingRegistration"]):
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
        super().__init__(registrar)
        self._session = session
        self._health = health
        self._schedule = schedule
        self._checking: set[Future[object]] = set()
        self._inner: Keeper | None = None
        """The keeper that does the work on the client's thread; None until this object is entered."""
        forks.register(registrar)

    def _bridge(self) -> Entered[Keeper]:
        make = partial(self._new_keeper, threads.current_task())
        return Entered(self._session.driver, make, lambda inner: requests.delete_key(inner.reserved.key, None))

    def _new_keeper(self, task: object, portal: Portal) -> Keeper:
        schedule = self._schedule
        if schedule is not None and callable(check := schedule.check):
            schedule = evolve(schedule, check=wraps(check)(lambda: self._check_in_thread(check)))
        return Keeper(self._session.holder_on(portal), self._registrar, self._health, schedule, task)

    async def _check_in_thread(self, check: Callable[[], object]) -> object:
        """Run a check function in a new thread, and return its result.

        A timeout cancels only this wait, not the thread. So the thread counts towards `HUNG_RUNS_MAX` until it really
        ends.
        """
        if len(self._checking) >= HUNG_RUNS_MAX:
            raise TimeoutError(HUNG)
        self._checking.add(outcome := start_thread(check, "coord check"))
        outcome.add_done_callback(self._checking.discard)
        return await result_of(outcome)

    def _adopt(self, value: Keeper) -> None:
        self._inner = value

    @property
    def _is_inherited(self) -> bool:
        return self._session.lease_deadline.is_inherited

    @property
    def is_registered(self) -> bool:
        """True if the instance is in the registry, as far as is known."""
        return not self._is_inherited and super().is_registered

    @property
    def _is_open(self) -> bool:
        return not self._is_inherited and self._inner is not None and self._inner.is_entered

    @property
    def why_not(self) -> str:
        """Why the instance is not registered: the last check's failure, or the last error.

        Empty if it is registered.
        """
        if self._is_inherited:
            return "it was created before a fork and belongs to the parent process"
        return "it was not entered" if self._inner is None else self._inner.why_not

    @checked
    def update(self, metadata: Mapping[str, Any] | None, *, timeout: float | None = None) -> None:
        """Replace the metadata. Returns once the registry has it, or the instance is deregistered.

        Raises `TimeoutError` after `timeout` seconds; None waits forever. The change is still made as soon as the
        cluster can be reached.
        """
        self._wait(lambda inner: inner.update(metadata), timeout)

    def wait_registered(self, timeout: float | None = None) -> None:
        """Return once the instance is registered: its checks pass, and the cluster has accepted it.

        Raises `TimeoutError` if it is not registered after `timeout` seconds, also in an outage; None waits forever.
        """
        self._wait(Keeper.wait_registered, timeout, lambda: self.is_registered)

    def _wait(
        self, work: Callable[[Keeper], Awaitable[None]], timeout: float | None, is_done: Callable[[], bool] = bool
    ) -> None:
        until = ends_at(timeout)
        inner = self._inner
        if inner is None or not self._is_open:
            reason = f": {self.why_not}" if self._is_inherited else ""
            raise ClientClosed(f"the {self._registrar.title} has ended{reason}")

        async def work_in_time(driver: Driver) -> None:
            with driver.loop.scope(deadline=until):
                await work(inner)
                return
            if not is_done():
                raise TimeoutError(f"{self._registrar.title} took longer than {timeout:g} s: {self.why_not}")

        threads.require_threads()
        self._session.driver.run(work_in_time)
