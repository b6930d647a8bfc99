"""The sessions that a client keeps for locks that get no session from the program.

`SessionPool` opens, reuses and closes them. `PooledAcquisition` waits for one, and tries again with a new one if it is
lost or the cluster is away. The wait for the lock itself is in `acquisition.py`.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, cast

from attrs import define

from coord.client.clock import Clock
from coord.client.core.retry import is_outage, unreachable
from coord.client.driver import Driver
from coord.client.recipes.lease.holder import BlockingLeaseHolder, Holders, LeaseHolder
from coord.client.recipes.lease.keepalive import CLIENT_CLOSED, KeepAlive
from coord.client.recipes.lease.keys import HELD_HERE, TAKES_TURNS
from coord.client.recipes.lock.acquisition import Acquisition, SessionAcquisition
from coord.client.recipes.lock.contender import Asker, Terms
from coord.client.recipes.lock.held import HeldOnLoop, KeyWatchers
from coord.client.recipes.lock.sharers import IDLE_CHECK_S, Sharers
from coord.client.recipes.outages import PAUSE_S, report_wait
from coord.client.recipes.runner import no_endpoint_reached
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
from coord.loops.loop import Event, Nursery

if TYPE_CHECKING:
    from coord.client.sync.portal import Portal


class SessionKey(NamedTuple):
    """Identifies a session in the pool.

    It includes the user, because a reloaded profile can switch to a user who may not use the earlier user's leases.
    """

    user: str
    ttl_s: int
    number: int


@define(eq=False)
class Pooled:
    """A session of the pool, which may still be waiting for its lease.

    The grant runs in a background task, so that a caller who times out does not cancel it for the other callers.
    """

    session: LeaseHolder
    opened: Event
    """Set when the request for the session's lease has finished, whether it succeeded or failed."""
    error: Exception | None = None


class SessionPool:
    """The sessions behind `client.lock(...)` and similar methods, which take no session from the program.

    It opens sessions when locks need them, reuses them, and replaces those that are lost.
    """

    def __init__(self, driver: Driver, nursery: Nursery, keepalive: KeepAlive, clock: Clock) -> None:
        self.driver = driver
        self.keepalive = keepalive
        self.key_watchers = KeyWatchers(driver.loop, nursery)
        self.sharers: Sharers[PooledAcquisition] = Sharers()
        self.holders: Holders = {}
        self.new_session = partial(LeaseHolder, driver, nursery, keepalive, clock)
        self.nursery = nursery
        self._sessions: dict[SessionKey, Pooled] = {}
        self._kept: SessionKey | None = None
        """Identifies the only pooled session that stays open when idle. It is the most recently requested one with
        number 0, the number that exclusive locks use. Higher numbers serve concurrent readers and semaphore holders."""
        self._lost: dict[LeaseHolder, None] = {}
        """The sessions that are lost, and whose leases have not been revoked yet."""

    def session(self, ttl_s: int, number: int) -> Pooled:
        """Return the pooled session with this TTL and number, and start opening a new one if it is missing or lost."""
        if self.keepalive.is_closed:
            raise ClientClosed("the client is closed")
        key = SessionKey(self.driver.core.credentials.user, ttl_s, number)
        if not number:
            self._kept = key
        pooled = self._sessions.get(key)
        if pooled is None or (pooled.opened.is_set() and pooled.session.lease_deadline.is_lost):
            pooled = self._sessions[key] = Pooled(self.new_session(ttl_s), self.driver.loop.event())
            self.nursery.start_soon(self._keep, key, pooled)
        return pooled

    def open_numbers(self, ttl_s: int) -> set[int]:
        """Return the numbers of the current user's pooled sessions with this TTL that have a live lease."""
        wanted = self.driver.core.credentials.user, ttl_s
        return {
            key.number
            for key, pooled in self._sessions.items()
            if key[:2] == wanted and not pooled.session.lease_deadline.is_lost
        }

    async def _keep(self, key: SessionKey, pooled: Pooled) -> None:
        session = pooled.session
        session.waits_at_limit = False
        try:
            await session.__aenter__()
            pooled.opened.set()
            while not session.lease_deadline.is_lost:
                with self.driver.loop.within(IDLE_CHECK_S):
                    await session.wait_lost()
                if key != self._kept and not session.keys.reservations:
                    await session.close()
        except Exception as error:
            pooled.error = error
        finally:
            pooled.opened.set()
            if self._sessions.get(key) is pooled and session.lease_deadline.is_lost:
                del self._sessions[key]
        if pooled.error is None and not session.was_closed:
            self._lost[session] = None
            # Revoking a lost lease is best effort. An error that escaped from this task would take down the client.
            with suppress(Exception):
                await session.revoke_when_unused()
            del self._lost[session]

    async def close(self) -> None:
        """Close all of the client's sessions, including the program's own, even if the caller is cancelled."""
        self.keepalive.is_closed = True
        sessions = [*cast("list[LeaseHolder]", self.keepalive.sessions()), *self._lost]
        for session in sessions:
            session.give_up(CLIENT_CLOSED)
        if sessions or self._sessions:
            with self.driver.loop.within(self.driver.cleanup_timeout_s, shield=True):
                async with self.driver.loop.nursery() as nursery:
                    for session in sessions:
                        nursery.start_soon(session.revoke, session.lease)
                    # Also wait for grants in flight. Such a session sees that the client is closed, and revokes its own
                    # lease.
                    for pooled in self._sessions.values():
                        nursery.start_soon(pooled.opened.wait)


class PooledAcquisition(Acquisition):
    """Acquires a lock under a session of the client's pool.

    If the session is lost during the wait, the wait continues under a new session. A lock that is already held never
    moves to another session: it is lost.
    """

    def __init__(self, pool: SessionPool, ttl_s: int, terms: Terms, asker: Asker) -> None:
        super().__init__(pool.driver, pool.key_watchers, pool.holders, HeldOnLoop, terms, asker)
        self._pool = pool
        self._ttl_s = ttl_s

    async def _acquire(self) -> HeldOnLoop:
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
        """Return the pooled session `number` once it has its lease, or None if the caller's `wait` runs out first.

        If the lease grant failed, raise its error.
        """
        pooled = self._pool.session(self._ttl_s, number)
        while not pooled.opened.is_set():
            began_at = self._driver.now()
            before_s = self._driver.handshake_s
            with self._wait_for_cluster(pooled.session):
                await pooled.opened.wait()
            if not self._extends_wait:
                break
            if pooled.opened.is_set():
                if pooled.error is None:
                    self._limit.note_progress(self._driver.now())
            elif (handshake_s := self._driver.handshake_s - before_s) > 0:
                # The client has connected meanwhile, and so has its first measure of a round trip.
                self._limit.note_progress(began_at + handshake_s)
            else:
                break
        if not pooled.opened.is_set():
            self._raise_if_refused()
            return None
        if isinstance(pooled.error, ConnectionFailed) and pooled.error.may_pass:
            # The lease grant of the pooled session could not connect. An earlier caller may have started that grant,
            # and its error message would state how long that caller waited. Raise a new error with this caller's
            # waiting time.
            raise no_endpoint_reached(self._driver, self._began_at)
        if pooled.error is not None:
            raise pooled.error
        return pooled.session

    def _raise_unless_tried_again(self, error: CoordError) -> None:
        template = self.terms.templates[0]
        is_late = self._driver.now() >= self._deadline
        if not isinstance(error, SessionLost | LockLost):
            # Retry an outage only if the client has reached the cluster before. Otherwise its address is probably
            # wrong, and the program should see the error.
            if not (is_outage(error) and self._driver.core.cluster_id):
                raise error
            report_wait(template.name, error, self._last_error)
        elif self._last_error is None:
            # The pooled session may have been lost long before this lock was requested. So if `SessionLost` or
            # `LockLost` is the first error of this wait, retry with a new session even if the time to wait is up, as
            # with `wait=0`.
            is_late = False
        self._last_error = error
        if is_late:
            raise self._timeout(LockUnreachable, error) from error

    async def _session_number(self) -> int:
        woken = self._driver.loop.event()
        with self._driver.loop.scope(deadline=self._deadline):
            while (number := self._pool.sharers.session_number(self, woken.set)) is None:
                self._has_waited_here = True
                await woken.wait()
            return number
        if waiters := [one for one in self._pool.sharers.with_sessions(self) if one.held is None]:
            is_stuck = any(one.is_in_outage for one in waiters)
            raise await self._timeout_behind_waiter(self._pool.nursery, HELD_HERE, is_stuck=is_stuck)
        raise self._timeout(LockTaken, HELD_HERE)

    async def _await_open_session(self) -> None:
        loop = self._driver.loop
        woken = loop.event()
        pause_s = self._pool.sharers.pause_after_refusal_s(self, self._pool.open_numbers(self._ttl_s), woken.set)
        with loop.scope(deadline=min(loop.now() + pause_s, self._deadline)):
            await woken.wait()

    def _finish(self) -> None:
        super()._finish()
        if not self._contender.is_exclusive:
            self._pool.sharers.remove(self)


def pool_of(portal: Portal) -> SessionPool:
    """Return the session pool of a blocking client, creating it on first use.

    Only the client's thread may call this.
    """
    if portal.sessions is None:
        keepalive = KeepAlive(portal.driver, portal.nursery, portal.clock, shares_loop=False)
        portal.sessions = SessionPool(portal.driver, portal.nursery, keepalive, portal.clock)
    pool: SessionPool = portal.sessions
    return pool


def begin_pooled(ttl_s: int, terms: Terms, asker: Asker, portal: Portal) -> Acquisition:
    """Create the `Acquisition` that takes a blocking client's lock under a session from the client's pool."""
    return PooledAcquisition(pool_of(portal), ttl_s, terms, asker)


def begin_in_session(session: BlockingLeaseHolder, terms: Terms, asker: Asker, portal: Portal) -> Acquisition:
    """Create the `Acquisition` that takes a blocking client's lock under a session of the program."""
    if session.inner is not None and session.inner.driver is portal.driver:
        return SessionAcquisition(session.inner, pool_of(portal).key_watchers, HeldOnLoop, terms, asker)
    # The caller is a destructor that runs on a temporary event loop, because the client's thread cannot serve it. The
    # session is not usable from there, so take the lock under a pooled session, which excludes others just as well.
    session.lease_deadline.check()
    return begin_pooled(session.lease_deadline.ttl_s, terms, asker, portal)
