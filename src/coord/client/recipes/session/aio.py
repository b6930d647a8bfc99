"""A session: a lease that its client keeps alive, and what depends on it."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from types import TracebackType
from typing import Any, Final, Self

from coord.client import requests
from coord.client.clock import Clock
from coord.client.driver import Driver
from coord.client.recipes.barrier.aio import DoubleBarrier
from coord.client.recipes.barrier.steps import party_of
from coord.client.recipes.election.aio import Leadership
from coord.client.recipes.lease.claims import Claim, Claimant, Claims, Dependent, why_late
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.lease.keepalive import KeepAlive
from coord.client.recipes.lock.aio import GOODBYE_S, RETRY_S, KeyWatchers, Lock, Owning
from coord.client.recipes.lock.steps import election_of, lock_of, read_lock_of, semaphore_of, write_lock_of
from coord.client.recipes.registration.aio import Registration
from coord.client.recipes.registration.checks import CheckFunction, Health, checking_of
from coord.client.recipes.registration.steps import CHECK_INTERVAL_S, FAIL_AFTER, PASS_AFTER, Registrar
from coord.client.recipes.runner.aio import run
from coord.client.recipes.runner.steps import StepsTimeout, call
from coord.client.txn import Key, integer
from coord.errors import CoordError, LockTimeout, OutcomeUnknown
from coord.runtime.loop import Nursery
from coord.types import LEASE_ID_MAX, LeaseId

_CLOSING_PASSES: Final = 3
"""So many passes of asyncio's event loop after a generator is dropped, its blocks have begun to end."""


class Session:
    """A lease that is kept alive, with the locks that depend on it; made by `Client.session`.

        async with client.session(ttl=10) as session:
            async with session.lock("jobs/nightly", wait=30) as lock:
                await client.put("jobs/last", b"...", fence=lock)

    Any number of tasks may share a session. The client renews the lease three times per TTL, also through fail-over and
    reconnects. The end of the block revokes the lease, which deletes all keys attached to it.

    If no renewal is acknowledged in time, or the cluster has ended the lease, the session is lost for good. Blocks that
    hold its locks are cancelled before the cluster can give the locks to others. The block of the session itself goes
    on.
    """

    def __init__(
        self,
        driver: Driver,
        nursery: Nursery,
        keepalive: KeepAlive,
        key_watchers: KeyWatchers,
        clock: Clock,
        ttl_s: int,
    ) -> None:
        self.driver = driver
        self._loop = driver.loop
        self.nursery = nursery
        self.key_watchers = key_watchers
        self.dependents: dict[Dependent, None] = {}
        """What ends with the session: locks, leaderships and waits."""
        self._keepalive = keepalive
        self._clock = clock
        self._wanted_ttl_s = integer(ttl_s)
        self.lease_deadline: LeaseDeadline = LeaseDeadline(clock, LeaseId(0))
        self.lease_deadline.lose("it was not entered: write `async with client.session() as session:`")
        self._was_entered = False
        self._is_closed = False
        self._end = self._loop.event()
        self._claims = Claims()

    async def __aenter__(self) -> Self:
        self.driver.require_own_run()
        if self._was_entered:
            raise ValueError("a session can only be entered once: make another one with client.session()")
        self._was_entered = True
        # The client chooses the id. So a retry asks for the same lease, and a grant without an answer can be revoked.
        lease = LeaseId(self.driver.core.rotation.random.randint(1, LEASE_ID_MAX))
        lease_deadline = LeaseDeadline(self._clock, lease)
        sent_at = self._clock()
        grant = requests.lease_grant(self._wanted_ttl_s, lease)
        try:
            reply = await run(self.driver, call(grant))
            lease_deadline.acknowledged(sent_at, reply.answer.ttl_s)
            self.lease_deadline = lease_deadline
            self._keepalive.add(self)
        except BaseException as error:
            # After a clear refusal there is no lease. After any other error there may be one.
            if isinstance(error, OutcomeUnknown) or not isinstance(error, CoordError):
                self._keepalive.discard(self)
                await self._revoke(lease)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Revoke the lease: its locks are released, and its registrations are removed.

        This takes a second at most. If the cluster does not answer in that time, the lease expires by itself.

        It also works in a task that was cancelled.
        """
        if self._is_closed or not self._was_entered:
            return
        self.driver.require_own_run()
        self._is_closed = True
        self._keepalive.discard(self)
        self.lease_deadline.lose("it was closed")
        self.end()
        await self._revoke(self.lease_deadline.lease)

    async def _revoke(self, lease: LeaseId) -> None:
        with self._loop.within(GOODBYE_S, shield=True), suppress(CoordError):
            await run(self.driver, call(requests.lease_revoke(lease)))

    @property
    def lease(self) -> LeaseId:
        """The lease. A key that is put with `lease=session.lease` is deleted with the session."""
        return self.lease_deadline.lease

    @property
    def ttl_s(self) -> int:
        """The TTL in seconds that the cluster granted, which may be more than requested."""
        return self.lease_deadline.ttl_s

    @property
    def is_lost(self) -> bool:
        """True once the lease has ended, or may have ended."""
        return self.lease_deadline.is_lost

    @property
    def why_lost(self) -> str:
        """Why the session is lost; empty if it is not."""
        return self.lease_deadline.why_lost if self.lease_deadline.is_lost else ""

    @property
    def remaining_s(self) -> float:
        """Seconds until the session is lost if no further renewal is acknowledged; 0 once it is lost."""
        return self.lease_deadline.remaining_s

    def check(self) -> None:
        """Raise `SessionLost` if the session is lost; never waits."""
        self.lease_deadline.check()

    async def wait_lost(self) -> None:
        """Return once the session is lost or closed."""
        self.driver.require_own_run()
        await self._end.wait()

    # -- locks

    def lock(self, name: Key, *, wait: float | None = None, value: bytes = b"") -> AbstractAsyncContextManager[Lock]:
        """Hold the lock `name` while the block runs: `async with session.lock("jobs/nightly", wait=30) as lock: ...`.

        - `wait`: how many seconds to wait for earlier contenders before `LockTimeout` is raised. None waits for ever, 0
          tries once.
        - `value`: text for people and programs that look at the contenders, which are the keys below `name/`.

        If the lock is lost, the block is cancelled, and raises `LockLost`.

        Several tasks may enter the returned object, again and again, and wait for each other. If they enter separate
        objects for one name of one session, the second task gets `ValueError`. Entering raises `SessionLost` if the
        session is lost.
        """
        return Owning(self, Lock, lock_of(self.lease_deadline, name, value), wait)

    def read_lock(
        self, name: Key, *, wait: float | None = None, value: bytes = b""
    ) -> AbstractAsyncContextManager[Lock]:
        """Share the read-write lock `name` with other readers while the block runs; otherwise as `lock`.

        Contenders are served in the order of their arrival: a reader waits only for the writers before it. A reader's
        fence is higher than that of every earlier writer. Readers at the same time are not ordered by their fences.
        """
        return Owning(self, Lock, read_lock_of(self.lease_deadline, name, value), wait)

    def write_lock(
        self, name: Key, *, wait: float | None = None, value: bytes = b""
    ) -> AbstractAsyncContextManager[Lock]:
        """Hold the read-write lock `name` alone while the block runs; otherwise as `lock`."""
        return Owning(self, Lock, write_lock_of(self.lease_deadline, name, value), wait)

    def semaphore(
        self, name: Key, permits: int, *, wait: float | None = None, value: bytes = b""
    ) -> AbstractAsyncContextManager[Lock]:
        """Hold one of the `permits` of the semaphore `name` while the block runs; otherwise as `lock`.

        All users of the name must give the same number, because each client counts for itself. Holders at the same time
        are not ordered by their fences.
        """
        return Owning(self, Lock, semaphore_of(self.lease_deadline, name, permits, value), wait)

    # -- elections

    def lead(
        self, name: Key, value: bytes = b"", *, wait: float | None = None
    ) -> AbstractAsyncContextManager[Leadership]:
        """Be elected, and lead while the block runs: `async with session.lead("db/primary", b"n1") as leadership: ...`.

        Candidates are elected in the order of their arrival. Others see `value` through `Client.observe`. `wait` is as
        for `lock`.

        If the leadership is lost, the block is cancelled, and raises `LeadershipLost`.
        """
        return Owning(self, Leadership, election_of(self.lease_deadline, name, value), wait)

    def double_barrier(self, name: Key, parties: int) -> DoubleBarrier:
        """Enter and leave a block together with others: `async with session.double_barrier("step-1", 3): ...`.

        Entering waits until `parties` sessions have come. The end of the block waits until all of them have reached it.
        Further sessions make the next round. All must give the same number.

        A party whose block raises leaves at once, without waiting. One that crashes leaves when its lease expires.
        Entering raises `SessionLost` if the session is lost; a loss inside the block does not end it.
        """
        return DoubleBarrier(self, party_of(self.lease_deadline, name, parties))

    # -- the registry

    def register(
        self,
        service: Key,
        address: str,
        *,
        metadata: Mapping[str, Any] | None = None,
        check: str | CheckFunction | None = None,
        check_interval: float = CHECK_INTERVAL_S,
        check_timeout: float | None = None,
        fail_after: int = FAIL_AFTER,
        pass_after: int = PASS_AFTER,
    ) -> Registration:
        """Register an instance of `service` while the block runs, for `Client.discover` to find.

        - `address`: where users reach the instance.
        - `metadata`: what else users should know, as JSON.
        - `check`: a health check; the instance is registered only while it passes. `"tcp://host:port"` must accept a
          connection. `"http://host:port/path"` must answer a GET with a status from 200 to 399. A function must not
          raise or return False.
        - `check_interval`: seconds from one check to the next.
        - `check_timeout`: seconds after which a check fails; by default `check_interval`.
        - `fail_after`: this many failures in a row withdraw the instance. The first check decides alone.
        - `pass_after`: this many passes in a row restore it.

        A check function may be async. A plain one runs on the event loop, and must not block.

        The end of the block removes the instance at once. After a crash, it is removed when the lease expires. A
        session can register one instance of a service; use another session for the next one.

        An outage of the cluster does not end the block or keep it from starting: the client registers the instance as
        soon as it can. If the session is lost, the client registers the instance again under a new lease. Entering
        raises `SessionLost` if the session was lost before.
        """
        registrar = Registrar(service, address, metadata, is_healthy=check is None)
        checking = None if check is None else checking_of(check, check_interval, check_timeout)
        return Registration(self, registrar, Health(fail_after, pass_after), checking)

    # -- for what is made of sessions

    @property
    def was_ended(self) -> bool:
        """True if the program closed the session."""
        return self._is_closed

    def again(self) -> Session:
        """Return a new session like this one, to be entered; it gets a lease of its own."""
        return Session(self.driver, self.nursery, self._keepalive, self.key_watchers, self._clock, self._wanted_ttl_s)

    def end(self) -> None:
        """Cancel what depends on the session, because its lease is lost."""
        self._end.set()
        for dependent in tuple(self.dependents):
            dependent.end(self.why_lost)
        self._claims.wake_all()

    async def claim(self, claimant: Claimant, shared: object, deadline: float = math.inf) -> None:
        """Take a key for one task, until `leave`.

        While another task has the key, or it is still to be removed (S26), this waits. Raises `LockTimeout` at the
        deadline, and `ValueError` if the key was claimed through another object than `shared`.
        """
        self.driver.require_own_run()
        claim = Claim(claimant, shared, self._loop.task())
        try:
            has_key = self._claims.join(claim)
        except ValueError:
            # The key may be that of a dropped generator, which asyncio is about to close.
            for _ in range(_CLOSING_PASSES):
                await self._loop.checkpoint()
            has_key = self._claims.join(claim)
        if has_key:
            return
        try:
            while not self._claims.has_turn(claim):
                news = self._loop.event()
                claim.wake = news.set
                with self._loop.scope(deadline=deadline):
                    await news.wait()
                self.check()
                if not news.is_set():
                    raise LockTimeout(why_late(self._claims, claimant))
        except BaseException:
            self._claims.leave(claimant)
            raise

    async def leave(self, contender: Claimant, when_sent: Callable[[], object] | None = None) -> bool:
        """Remove a contender's key, and return whether the cluster has done it within a second (S26).

        `when_sent` is called once the request was sent, if one is needed.
        """
        if not self._claims.has_key(contender):
            return True
        is_removed = self.is_lost  # the key is deleted with the lease
        self._claims.leave(contender, owes=True)  # from now on, any claim may wait for the key
        try:
            is_removed = is_removed or await self._remove(contender, when_sent)
        finally:
            self._claims.leave(contender, owes=not is_removed)
            if not is_removed:
                self.nursery.start_soon(self._settle, contender)
        return is_removed

    async def _remove(self, contender: Claimant, when_sent: Callable[[], object] | None) -> bool:
        with suppress(CoordError, StepsTimeout):
            await run(self.driver, contender.leave(), GOODBYE_S, when_sent)
            return True
        return False

    async def _settle(self, contender: Claimant) -> None:
        """Remove a key that could not be removed in time. Until then, the session cannot queue there again."""
        while not self.is_lost:
            # Whatever fails, the key must go, and the error must not end the client.
            with suppress(Exception):
                await run(self.driver, contender.leave())
                break
            await self._loop.sleep(RETRY_S)
        self._claims.leave(contender)
