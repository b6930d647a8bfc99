"""The locks of a client itself, and the sessions that it keeps for them. Both clients run this on their event loop."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import NamedTuple, cast

from attrs import define

from coord.client.clock import Clock
from coord.client.core.retry import is_outage, unreachable
from coord.client.driver import Driver
from coord.client.recipes.locks.lease.aio import Holders, LeaseHolder
from coord.client.recipes.locks.lease.claims import HELD_HERE, TAKES_TURNS
from coord.client.recipes.locks.lease.keepalive import CLIENT_CLOSED, KeepAlive
from coord.client.recipes.locks.lock.acquisition import Acquisition, Kind
from coord.client.recipes.locks.lock.ownership import KeyWatchers, Owned
from coord.client.recipes.locks.lock.state import Asker, Terms
from coord.client.recipes.locks.session_pool.state import IDLE_CHECK_S, Blocks
from coord.client.recipes.outages import PAUSE_S, report_wait
from coord.errors import (
    ClientClosed,
    ConnectionFailed,
    CoordError,
    LockLost,
    LockTaken,
    LockUnreachable,
    ResourceExhausted,
    SessionLost,
)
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
        self.holders: Holders = {}
        self.new_session = partial(LeaseHolder, driver, nursery, keepalive, clock)
        self.nursery = nursery
        self._sessions: dict[SessionKey, Pooled] = {}
        self._kept: SessionKey | None = None
        """The one session that stays open while it is unused."""
        self._lost: dict[LeaseHolder, None] = {}
        """The sessions that are lost, and still to be revoked."""

    def session(self, ttl_s: int, number: int) -> Pooled:
        """Return a session that is open, or is being opened."""
        if self.keepalive.is_closed:
            raise ClientClosed("the client is closed")
        key = SessionKey(self.driver.core.credentials.user, ttl_s, number)
        if not number:
            self._kept = key
        pooled = self._sessions.get(key)
        if pooled is None or (pooled.opened.is_set() and pooled.session.is_lost):
            pooled = self._sessions[key] = Pooled(self.new_session(ttl_s), self.driver.loop.event())
            self.nursery.start_soon(self._keep, key, pooled)
        return pooled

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
        if pooled.error is None and not session.was_closed:
            self._lost[session] = None
            # No error of this may end the client.
            with suppress(Exception):
                await session._revoke_when_unused()
            del self._lost[session]

    async def close(self) -> None:
        """End all sessions of the client, also those of the program, and also if the caller is cancelled."""
        self.keepalive.is_closed = True
        sessions = [*cast("list[LeaseHolder]", self.keepalive.sessions()), *self._lost]
        for session in sessions:
            session._give_up(CLIENT_CLOSED)
        if sessions or self._sessions:
            with self.driver.loop.within(self.driver.cleanup_timeout_s, shield=True):
                async with self.driver.loop.nursery() as nursery:
                    for session in sessions:
                        nursery.start_soon(session._revoke, session.lease)
                    # A session that gets its lease now revokes it by itself.
                    for pooled in self._sessions.values():
                        nursery.start_soon(pooled.opened.wait)


class PooledAcquisition(Acquisition[Owned]):
    """Holds a lock under a session of the pool. Only a block that has not begun moves to another session."""

    def __init__(self, pool: SessionPool, ttl_s: int, kind: Kind[Owned], terms: Terms, asker: Asker) -> None:
        super().__init__(pool.driver, pool.key_watchers, pool.holders, kind, terms, asker)
        self._pool = pool
        self._ttl_s = ttl_s

    async def _acquire(self) -> Owned:
        driver = self._driver
        template = self.terms.templates[0]
        while True:
            number = 0 if template.is_exclusive else await self._session_number()
            try:
                if (session := await self._session(number)) is not None:
                    return await self._acquire_in(session, TAKES_TURNS)
            except CoordError as error:
                self._raise_unless_tried_again(error)
                if isinstance(error, ResourceExhausted) and not template.is_exclusive:
                    await self._await_open_session()
                elif is_outage(error):
                    await driver.loop.sleep_until(min(driver.now() + PAUSE_S, self._deadline))
            else:
                cause = self._last_error or "the cluster has not granted a session yet"
                if driver.core.active is None:
                    cause = unreachable(self.terms.wait or 0, driver.core.rotation)
                raise self._timeout(LockUnreachable, cause)

    async def _session(self, number: int) -> LeaseHolder | None:
        """Return an open session, or None at the deadline. Raises the error of its grant."""
        pooled = self._pool.session(self._ttl_s, number)
        if not pooled.opened.is_set():
            with self._wait_for_cluster(pooled.session):
                await pooled.opened.wait()
        if not pooled.opened.is_set():
            self._raise_if_refused()
            return None
        if isinstance(pooled.error, ConnectionFailed) and pooled.error.may_pass:
            # An earlier caller may have begun the grant, whose error names the time since then.
            raise self._no_endpoint_reached()
        if pooled.error is not None:
            raise pooled.error
        return pooled.session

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
            raise self._timeout(LockUnreachable, error) from error

    async def _session_number(self) -> int:
        woken = self._driver.loop.event()
        with self._driver.loop.scope(deadline=self._deadline):
            while (number := self._pool.blocks.session_number(self, woken.set)) is None:
                self._has_waited_here = True
                await woken.wait()
            return number
        if waiters := [one for one in self._pool.blocks.with_sessions(self) if one.held is None]:
            is_stuck = any(one.is_in_outage for one in waiters)
            raise await self._timeout_behind_waiter(self._pool.nursery, HELD_HERE, is_stuck=is_stuck)
        raise self._timeout(LockTaken, HELD_HERE)

    async def _await_open_session(self) -> None:
        loop = self._driver.loop
        woken = loop.event()
        pause_s = self._pool.blocks.pause_after_refusal_s(self, self._pool.open_numbers(self._ttl_s), woken.set)
        with loop.scope(deadline=min(loop.now() + pause_s, self._deadline)):
            await woken.wait()

    def _finish(self) -> None:
        super()._finish()
        self._pool.blocks.remove(self)
