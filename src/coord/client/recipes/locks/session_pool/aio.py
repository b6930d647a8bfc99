"""The locks of the async client itself, and the sessions that it keeps for them."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence

from coord.client.driver import Driver
from coord.client.program.misuse import EnteredAsync
from coord.client.recipes.locks.lease.aio import LeaseHolder, let_generators_close
from coord.client.recipes.locks.lease.claims import HELD_HERE, TAKES_TURNS
from coord.client.recipes.locks.lock.aio import BaseLockContext, KeyWatchers, Lock
from coord.client.recipes.locks.lock.state import Block
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.locks.session_pool.state import (
    IDLE_CHECK_S,
    Attempts,
    Blocks,
    Pooled,
    SessionKey,
    open_numbers,
)
from coord.client.recipes.outages import PAUSE_S, is_outage
from coord.errors import ClientClosed, CoordError, ResourceExhausted
from coord.runtime.loop import Event, Nursery


class SessionPool:
    """Opens sessions when locks need them, and replaces those that are lost."""

    def __init__(self, driver: Driver, nursery: Nursery, new_session: Callable[[int], LeaseHolder]) -> None:
        self.driver = driver
        self.blocks = Blocks()
        self._nursery = nursery
        self._new_session = new_session
        self._sessions: dict[SessionKey, Pooled[LeaseHolder, Event]] = {}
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
            pooled = self._sessions[key] = Pooled(self._new_session(ttl_s), self.driver.loop.event())
            self._nursery.start_soon(self._keep, key, pooled)
        with self.driver.loop.scope(deadline=deadline):
            await pooled.opened.wait()
        if pooled.error is not None:
            raise pooled.error
        return pooled.session if pooled.opened.is_set() else None

    async def _keep(self, key: SessionKey, pooled: Pooled[LeaseHolder, Event]) -> None:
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


async def _close(pooled: Pooled[LeaseHolder, Event]) -> None:
    await pooled.opened.wait()
    if not pooled.session.is_lost:
        await pooled.session.close()


class PooledLockContext(BaseLockContext[Lock], EnteredAsync):
    """Holds a lock under a session of the pool. Only a block that has not begun moves to another session."""

    usage = "async with client.lock(…) as lock:"

    def __init__(
        self,
        pool: SessionPool,
        key_watchers: KeyWatchers,
        templates: Sequence[Contender],
        wait: float | None,
        ttl_s: int,
        releases_in_background: bool,
    ) -> None:
        super().__init__(pool.driver, key_watchers, Lock, templates, wait, releases_in_background)
        self._pool = pool
        self._ttl_s = ttl_s

    async def _acquire(self, block: Block[Lock], deadline: float) -> Lock:
        driver = self._driver
        try:
            self._pool.blocks.add(block, self._templates)
        except ValueError:
            await let_generators_close(driver.loop)
            self._pool.blocks.add(block, self._templates)
        attempts = Attempts(self._templates[0].name, self._wait)
        is_exclusive = self._templates[0].is_exclusive
        while True:
            number = 0 if is_exclusive else await self._session_number(block, deadline)
            if number is None:
                raise attempts.timeout(HELD_HERE)
            try:
                session = await self._pool.session(self._ttl_s, number, math.inf if self._tries_once else deadline)
                if session is not None:
                    return await self._acquire_in(session, TAKES_TURNS, deadline)
            except CoordError as error:
                attempts.failed(error, was_connected=bool(driver.core.cluster_id), is_late=driver.now() >= deadline)
                if isinstance(error, ResourceExhausted) and not is_exclusive:
                    await self._await_open_session(block, deadline)
                elif is_outage(error):
                    await driver.loop.sleep_until(min(driver.now() + PAUSE_S, deadline))
            else:
                raise attempts.timeout(attempts.why_no_session(driver.core))

    async def _session_number(self, block: Block[Lock], deadline: float) -> int | None:
        woken = self._driver.loop.event()
        with self._driver.loop.scope(deadline=deadline):
            while (number := self._pool.blocks.session_number(block, self._templates[0], woken.set)) is None:
                await woken.wait()
        return number

    async def _await_open_session(self, block: Block[Lock], deadline: float) -> None:
        driver = self._driver
        woken = driver.loop.event()
        opened = open_numbers(self._pool._sessions, driver.core.credentials.user, self._ttl_s)
        pause_s = self._pool.blocks.pause_after_refusal_s(block, self._templates[0], opened, woken.set)
        with driver.loop.scope(deadline=min(driver.now() + pause_s, deadline)):
            await woken.wait()

    def _finish(self, block: Block[Lock]) -> None:
        self._pool.blocks.remove(block, self._templates)
