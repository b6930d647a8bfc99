"""The locks of a client itself, and the sessions that it keeps for them. Both clients run this on their event loop."""

from __future__ import annotations

import math
from functools import partial
from typing import NamedTuple

from attrs import define

from coord.client.clock import Clock
from coord.client.core.retry import unreachable
from coord.client.driver import Driver
from coord.client.recipes.locks.lease.aio import LeaseHolder, let_generators_close
from coord.client.recipes.locks.lease.claims import HELD_HERE, TAKES_TURNS
from coord.client.recipes.locks.lease.keepalive import KeepAlive
from coord.client.recipes.locks.lock.acquisition import Acquisition, Kind
from coord.client.recipes.locks.lock.ownership import KeyWatchers, Owned
from coord.client.recipes.locks.lock.state import Terms
from coord.client.recipes.locks.session_pool.state import IDLE_CHECK_S, Blocks
from coord.client.recipes.outages import PAUSE_S, is_outage, report_wait
from coord.errors import ClientClosed, CoordError, LockLost, ResourceExhausted, SessionLost
from coord.runtime.loop import Event, Nursery


class SessionKey(NamedTuple):
    """What tells the sessions of a client apart. A new profile can bring a user who may not use the older leases."""

    user: str
    ttl_s: int
    number: int


@define(eq=False)
class Pooled:
    """A session that is opened in the background, so that a caller who gives up does not undo it for the others."""

    session: LeaseHolder
    opened: Event
    """Set when the grant has succeeded or failed."""
    error: Exception | None = None


class SessionPool:
    """Opens sessions when locks need them, and replaces those that are lost."""

    def __init__(self, driver: Driver, nursery: Nursery, keepalive: KeepAlive, clock: Clock) -> None:
        self.driver = driver
        self.keepalive = keepalive
        self.key_watchers = KeyWatchers(driver.loop, nursery)
        self.blocks = Blocks()
        self.new_session = partial(LeaseHolder, driver, nursery, keepalive, clock)
        self._nursery = nursery
        self._sessions: dict[SessionKey, Pooled] = {}
        self._kept: SessionKey | None = None
        """The one session that stays open while it is unused."""
        self._is_closed = False

    async def session(self, ttl_s: int, number: int, deadline: float) -> LeaseHolder | None:
        """Return an open session, or None at the deadline. Raises the error of its grant."""
        if self._is_closed:
            raise ClientClosed("the client is closed")
        key = SessionKey(self.driver.core.credentials.user, ttl_s, number)
        if not number:
            self._kept = key
        pooled = self._sessions.get(key)
        if pooled is not None and not pooled.session.is_lost:
            return pooled.session
        if pooled is None or pooled.opened.is_set():
            pooled = self._sessions[key] = Pooled(self.new_session(ttl_s), self.driver.loop.event())
            self._nursery.start_soon(self._keep, key, pooled)
        with self.driver.loop.scope(deadline=deadline):
            await pooled.opened.wait()
        if pooled.error is not None:
            raise pooled.error
        return pooled.session if pooled.opened.is_set() else None

    def open_numbers(self, ttl_s: int) -> set[int]:
        """Return the numbers of the sessions that need no grant."""
        wanted = self.driver.core.credentials.user, ttl_s
        return {
            key.number for key, pooled in self._sessions.items() if key[:2] == wanted and not pooled.session.is_lost
        }

    async def _keep(self, key: SessionKey, pooled: Pooled) -> None:
        session = pooled.session
        session._waits_at_limit = False
        try:
            await session.__aenter__()
            pooled.opened.set()
            # S24: a lost session is not revoked. Its blocks need the rest of the TTL to stop.
            while not session.is_lost:
                with self.driver.loop.within(IDLE_CHECK_S):
                    await session.wait_lost()
                if key != self._kept and not session._claims:
                    await session.close()
        except Exception as error:
            pooled.error = error
        finally:
            pooled.opened.set()
            if self._sessions.get(key) is pooled and session.is_lost:
                del self._sessions[key]

    async def close(self) -> None:
        """Revoke the leases, also if the caller is cancelled."""
        self._is_closed = True
        if self._sessions:
            with self.driver.loop.within(self.driver.cleanup_timeout_s, shield=True):
                async with self.driver.loop.nursery() as nursery:
                    for pooled in self._sessions.values():
                        nursery.start_soon(_close, pooled)


async def _close(pooled: Pooled) -> None:
    await pooled.opened.wait()
    if not pooled.session.is_lost:
        await pooled.session.close()


class PooledAcquisition(Acquisition[Owned]):
    """Holds a lock under a session of the pool. Only a block that has not begun moves to another session."""

    def __init__(self, pool: SessionPool, ttl_s: int, kind: Kind[Owned], terms: Terms, task: object) -> None:
        super().__init__(pool.driver, pool.key_watchers, kind, terms, task)
        self._pool = pool
        self._ttl_s = ttl_s
        self._last_error: CoordError | None = None

    async def _acquire(self) -> Owned:
        driver = self._driver
        deadline = self._deadline
        template = self.terms.templates[0]
        try:
            self._pool.blocks.add(self)
        except ValueError:
            await let_generators_close(driver.loop)
            self._pool.blocks.add(self)
        while True:
            number = 0 if template.is_exclusive else await self._session_number()
            if number is None:
                raise self._timeout_error(template, HELD_HERE)
            try:
                session = await self._pool.session(self._ttl_s, number, math.inf if self._tries_once else deadline)
                if session is not None:
                    return await self._acquire_in(session, TAKES_TURNS)
            except CoordError as error:
                self._raise_unless_tried_again(error)
                if isinstance(error, ResourceExhausted) and not template.is_exclusive:
                    await self._await_open_session()
                elif is_outage(error):
                    await driver.loop.sleep_until(min(driver.now() + PAUSE_S, deadline))
            else:
                cause = self._last_error or "the cluster has not granted a session yet"
                if driver.core.active is None:
                    cause = unreachable(self.terms.wait or 0, driver.core.rotation)
                raise self._timeout_error(template, cause)

    def _raise_unless_tried_again(self, error: CoordError) -> None:
        template = self.terms.templates[0]
        is_late = self._driver.now() >= self._deadline
        if not isinstance(error, SessionLost | LockLost):
            # A client that has never reached a cluster probably has a wrong address, and the error says so.
            if not (is_outage(error) and self._driver.core.cluster_id):
                raise error
            report_wait(template.name, error, self._last_error)
        elif self._last_error is None:
            # The session may have ended long before this call. Even `wait=0` gets one try with a new one.
            is_late = False
        self._last_error = error
        if is_late:
            raise self._timeout_error(template, error) from error

    async def _session_number(self) -> int | None:
        woken = self._driver.loop.event()
        with self._driver.loop.scope(deadline=self._deadline):
            while (number := self._pool.blocks.session_number(self, woken.set)) is None:
                await woken.wait()
        return number

    async def _await_open_session(self) -> None:
        loop = self._driver.loop
        woken = loop.event()
        pause_s = self._pool.blocks.pause_after_refusal_s(self, self._pool.open_numbers(self._ttl_s), woken.set)
        with loop.scope(deadline=min(loop.now() + pause_s, self._deadline)):
            await woken.wait()

    def _finish(self) -> None:
        self._pool.blocks.remove(self)
