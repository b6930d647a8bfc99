"""The session of the async client, with a method for each recipe that needs a lease."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from datetime import timedelta
from functools import partial
from typing import Any

from coord.client.arguments import checked
from coord.client.clock import Clock
from coord.client.driver import Driver
from coord.client.recipes.barrier import party_of
from coord.client.recipes.lease.holder import LeaseHolder
from coord.client.recipes.lease.keepalive import KeepAlive
from coord.client.recipes.lock.acquisition import SessionAcquisition
from coord.client.recipes.lock.contender import (
    Contender,
    election_of,
)
from coord.client.recipes.lock.held import Terms
from coord.client.recipes.locks.barrier.aio import DoubleBarrier
from coord.client.recipes.locks.election.aio import Leadership
from coord.client.recipes.locks.lock.aio import Lock, LockContext
from coord.client.recipes.locks.lock.ownership import KeyWatchers, OwnershipT
from coord.client.recipes.locks.session_locks import SessionLocks
from coord.client.recipes.partitions import worker_of
from coord.client.recipes.views.registration.aio import Registration
from coord.client.recipes.views.registration.checks import CheckFunction, Health, schedule_of
from coord.client.recipes.views.registration.defaults import CHECK_INTERVAL_S, FAIL_AFTER, PASS_AFTER
from coord.client.recipes.views.registration.steps import Registrar
from coord.client.recipes.workers.once.aio import Run, withdraw_if_cancelled
from coord.client.recipes.workers.once.steps import AlreadyDone, Job, caller_of, class_name, job_of
from coord.client.recipes.workers.partitions.aio import Partition, work_on_share
from coord.client.recipes.workers.work.aio import WorkContext
from coord.client.recipes.workers.work.kinds import require_async
from coord.client.txn import Key
from coord.loops.loop import Nursery


class Session(SessionLocks[LockContext[Lock]], LeaseHolder):
    """A lease that is kept alive, with the locks that depend on it; made by `Client.session`.

        async with client.session(ttl=10) as session:
            async with session.lock("jobs/nightly", wait=30):
                await client.put("jobs/last", b"...")

    Any number of tasks may share a session. The client renews the lease three times per TTL, also through failover and
    reconnects. The end of the block revokes the lease, which deletes all keys attached to it.

    If no renewal is acknowledged in time, or the cluster has ended the lease, the session is lost for good. Blocks that
    hold its locks are cancelled before the cluster can give the locks to others. The session's own block is not
    cancelled.
    """

    def __init__(
        self,
        driver: Driver,
        nursery: Nursery,
        keepalive: KeepAlive,
        key_watchers: KeyWatchers,
        clock: Clock,
        ttl_s: int,
        margin_s: int = 0,
    ) -> None:
        super().__init__(driver, nursery, keepalive, clock, ttl_s, margin_s)
        self._key_watchers = key_watchers

    @property
    def was_ended(self) -> bool:
        """True if the program closed the session."""
        return self.was_closed

    def again(self) -> Session:
        """Return a new session with the same TTL and margin. It gets a lease of its own when it is entered."""
        return Session(
            self.driver,
            self.nursery,
            self._keepalive,
            self._key_watchers,
            self._clock,
            self._requested_ttl_s,
            self._margin_s,
        )

    def _context(
        self,
        context: type[LockContext[Any]],
        kind: type[OwnershipT],
        template: Contender,
        wait: float | None,
        in_background: bool = False,
        reentrant: bool = False,
    ) -> LockContext[OwnershipT]:
        begin = partial(SessionAcquisition, self, self._key_watchers, kind)
        return context(self.driver, begin, Terms([template], wait, in_background, reentrant))

    def _lock(self, template: Contender, wait: float | None, in_background: bool, reentrant: bool) -> LockContext[Lock]:
        return self._context(LockContext, Lock, template, wait, in_background, reentrant)

    # -- elections

    def lead(
        self, name: Key, value: bytes = b"", *, wait: float | None = None
    ) -> AbstractAsyncContextManager[Leadership]:
        """Be elected, and lead while the block runs: `async with session.lead("db/primary", b"n1") as leadership: ...`.

        Candidates are elected in the order of their arrival. Others see `value` through `Client.observe`. `wait` is as
        for `lock`.

        If the leadership is lost, the block is cancelled, and raises `LeadershipLost`.
        """
        return self._context(LockContext, Leadership, election_of(self.lease_deadline, name, value), wait)

    @checked
    def double_barrier(self, name: Key, parties: int, *, wait: float | None = None) -> DoubleBarrier:
        """Enter and leave a block together with others: `async with session.double_barrier("step-1", 3): ...`.

        Entering waits until `parties` sessions have arrived. The end of the block waits until all of them have reached
        it. Further sessions form the next round. All must pass the same number.

        `wait` limits entering to that many seconds, above 0. The party then asks the cluster once more. Unless its
        round has begun, it leaves and raises `TimeoutError`, or the error of an outage. The others keep waiting.

        A party whose block raises leaves at once, without waiting. One that crashes leaves when its lease expires. In
        both cases the others get `BarrierBroken` at the end of their blocks. A party whose own session ends gets
        `SessionLost`, while it enters or at the end of its block; the loss does not interrupt the block.
        """
        return DoubleBarrier(self, party_of(self.lease_deadline, name, parties, wait))

    # -- jobs

    @checked
    async def once(
        self,
        name: Key,
        work: Callable[[Run], Awaitable[object]],
        *,
        every: float | str | timedelta | None = None,
        cron: str | None = None,
        timezone: str | None = None,
        id: Key | None = None,  # noqa: A002
        at_most_once: bool = False,
        wait: float | None = None,
    ) -> bool:
        """Run `work(run)` in one caller of many, once for each period or id. Return whether this caller has run it.

        - `every`: the period, in seconds or as text such as `"1h"`. This host's clock says which period it is.
        - `cron`: a schedule such as `"0 3 * * 1-5"`. A period lasts from one firing to the next.
        - `timezone`: the zone of the schedule, such as `"Europe/Berlin"`. The job stores it. The default is the job's
          stored zone, or this host's zone for a new job.
        - `id`: a text in place of a period, such as the version of a migration.
        - `at_most_once`: never repeat a run that began. Raises `RunFailed` if that run has not succeeded, or if the
          period began before a restore of the cluster and has no record.
        - `wait`: as for `lock`, but by default ten periods, or a day for an id.

        The other callers wait for the success. If the work raises, its caller gets the error, and the next one runs it.
        Runs of one name never overlap, because each holds a lock. Losing that lock raises `LockLost`.

        A crash between the work and its record repeats the work. A period or id that the job may have forgotten raises
        `RunFailed`.
        """
        require_async(work)
        return await self._once(job_of(name, every, id, at_most_once, time.time, cron, timezone), work, wait)

    async def _once(self, job: Job, work: Callable[[Run], Awaitable[object]], wait: float | None) -> bool:
        caller = caller_of(self.lease_deadline, job, class_name)
        wait = job.default_wait_s if wait is None else wait
        try:
            async with self._context(WorkContext, Run, caller, wait) as run:
                await withdraw_if_cancelled(run)
                await self.driver.loop.finish(work(run))
        except AlreadyDone:
            return False
        return True

    @checked
    async def partitions(
        self, group: Key, names: Iterable[Key], work: Callable[[Partition], Awaitable[object]]
    ) -> None:
        """Share `names` evenly among the workers of `group`, and run `work(partition)` for each name owned here.

        Each name gets a task, which is cancelled and has ended before the name moves to another worker. When a worker
        joins or leaves, only its share moves. While the workers have different lists, a name goes to a worker that
        lists it.

        If the work returns, this worker keeps the name. If the work raises, this worker leaves the group, and the call
        raises that error. The call returns when the session is closed. It raises `LockLost` or `SessionLost` if the
        session is lost.
        """
        require_async(work)
        await work_on_share(self, self._key_watchers, worker_of(self.lease_deadline, group, names), work)

    # -- service discovery

    @checked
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
          connection. `"http://host:port/path"` must answer a GET with a status from 200 to 399, after up to five
          redirects with the same scheme, host and port. A function must return None or something true: False, 0 and an
          empty list fail, as an exception does.
        - `check_interval`: seconds from one check to the next.
        - `check_timeout`: seconds after which a check fails; by default `check_interval`.
        - `fail_after`: this many failures in a row deregister the instance. The first check alone sets the initial
          state.
        - `pass_after`: this many passes in a row register it again.

        A check function may be async. A plain one runs on the event loop, and must not block.

        The end of the block removes the instance at once. After a crash, it is removed when the lease expires. A
        session can register one instance of a service; use another session for the next one.

        An outage of the cluster does not end the block or keep it from starting: the client registers the instance as
        soon as it can. If the session is lost, the client registers the instance again under a new lease. Entering
        raises `SessionLost` if the session was lost before.
        """
        registrar = Registrar(service, address, metadata, is_healthy=check is None)
        schedule = None if check is None else schedule_of(check, check_interval, check_timeout)
        return Registration(self, registrar, Health(fail_after, pass_after), schedule)
