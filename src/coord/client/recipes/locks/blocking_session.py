"""The session of the blocking client, with a method for each recipe that needs a lease.

The larger recipes are imported on first use, so that commands such as `coord lock` start faster.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from coord.client.arguments import checked
from coord.client.lazy import LazyModule
from coord.client.recipes.lock.contender import (
    Contender,
    election_of,
)
from coord.client.recipes.lock.lock import AcquirableLock, BlockingLock
from coord.client.recipes.lock.held import Terms
from coord.client.recipes.locks.election.sync import BlockingLeadership
from coord.client.recipes.locks.lease.sync import BlockingLeaseHolder
from coord.client.recipes.locks.session_locks import SessionLocks
from coord.client.recipes.views.registration.defaults import CHECK_INTERVAL_S, FAIL_AFTER, PASS_AFTER
from coord.client.recipes.workers.once.sync import BlockingRun
from coord.client.txn import Key

if TYPE_CHECKING:
    from coord.client.recipes import barrier as barrier_party
    from coord.client.recipes import partitions as partitions_steps
    from coord.client.recipes.locks.barrier import sync as barrier_sync
    from coord.client.recipes.views.registration import checks as registration_checks
    from coord.client.recipes.views.registration import steps as registration_steps
    from coord.client.recipes.views.registration import sync as registration_sync
    from coord.client.recipes.workers.once import steps as once_steps
    from coord.client.recipes.workers.partitions import sync as partitions_sync
    from coord.client.recipes.workers.work import kinds as work_kinds
    from coord.client.recipes.workers.work import sync as work_sync
else:
    barrier_party = LazyModule("coord.client.recipes.barrier")
    barrier_sync = LazyModule("coord.client.recipes.locks.barrier.sync")
    once_steps = LazyModule("coord.client.recipes.workers.once.steps")
    partitions_steps = LazyModule("coord.client.recipes.partitions")
    partitions_sync = LazyModule("coord.client.recipes.workers.partitions.sync")
    registration_checks = LazyModule("coord.client.recipes.views.registration.checks")
    registration_steps = LazyModule("coord.client.recipes.views.registration.steps")
    registration_sync = LazyModule("coord.client.recipes.views.registration.sync")
    work_kinds = LazyModule("coord.client.recipes.workers.work.kinds")
    work_sync = LazyModule("coord.client.recipes.workers.work.sync")


class BlockingSession(SessionLocks[AcquirableLock[BlockingLock]], BlockingLeaseHolder):
    """A lease that is kept alive, with the locks that depend on it; made by `BlockingClient.session`.

        with client.session(ttl=10) as session:
            with session.lock("jobs/nightly", wait=30):
                client.put("jobs/last", b"...")

    Any number of threads may share a session. The client renews the lease three times per TTL, also through failover
    and reconnects. The end of the block revokes the lease, which deletes all keys attached to it.

    If no renewal is acknowledged in time, or the cluster has ended the lease, the session is lost for good. Then `lost`
    is set, and calls that depend on the session raise, before the cluster can give its locks to others. After `fork`,
    the session is lost in the child (S21).
    """

    @property
    def was_ended(self) -> bool:
        """True if the program closed the session."""
        return self.was_closed

    def again(self) -> BlockingSession:
        """Return a new session with the same TTL and margin. It gets a lease of its own when it is entered."""
        return BlockingSession(self.driver, self._requested_ttl_s, self._margin_s)

    def _lock(
        self, template: Contender, wait: float | None, in_background: bool, reentrant: bool
    ) -> AcquirableLock[BlockingLock]:
        return AcquirableLock(self.driver, self._begin, BlockingLock, Terms([template], wait, in_background, reentrant))

    @checked
    def double_barrier(
        self, name: Key, parties: int, *, wait: float | None = None
    ) -> barrier_sync.BlockingDoubleBarrier:
        """Enter and leave a block together with others: `with session.double_barrier("step-1", 3): ...`.

        Entering waits until `parties` sessions have arrived. The end of the block waits until all of them have reached
        it. Further sessions form the next round. All must pass the same number.

        `wait` limits entering to that many seconds, above 0. The party then asks the cluster once more. Unless its
        round has begun, it leaves and raises `TimeoutError`, or the error of an outage. The others keep waiting.

        A party whose block raises leaves at once, without waiting. One that crashes leaves when its lease expires. In
        both cases the others get `BarrierBroken` at the end of their blocks. A party whose own session ends gets
        `SessionLost`, while it enters or at the end of its block; the loss does not interrupt the block.
        """
        return barrier_sync.BlockingDoubleBarrier(
            self, barrier_party.party_of(self.lease_deadline, name, parties, wait)
        )

    # -- elections

    def lead(
        self, name: Key, value: bytes = b"", *, wait: float | None = None
    ) -> AbstractContextManager[BlockingLeadership]:
        """Be elected, and lead while the block runs: `with session.lead("db/primary", b"n1") as leadership: ...`.

        Candidates are elected in the order of their arrival. Others see `value` through `BlockingClient.observe`.
        `wait` is as for `lock`.

        If the leadership is lost, `leadership.lost` is set. Calls that depend on it raise `LeadershipLost`, and so does
        the end of the block.
        """
        terms = Terms([election_of(self.lease_deadline, name, value)], wait)
        return AcquirableLock(self.driver, self._begin, BlockingLeadership, terms)

    # -- jobs

    @checked
    def once(
        self,
        name: Key,
        work: Callable[[BlockingRun], object],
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
        work_kinds.require_plain(work)
        job = once_steps.job_of(name, every, id, at_most_once, time.time, cron, timezone)
        caller = once_steps.caller_of(self.lease_deadline, job, once_steps.class_name)
        wait = job.default_wait_s if wait is None else wait
        try:
            with work_sync.BlockingWorkContext(self, BlockingRun, caller, wait) as run:
                work_kinds.require_done(work(run))
        except once_steps.AlreadyDone:
            return False
        return True

    @checked
    def partitions(
        self, group: Key, names: Iterable[Key], work: Callable[[partitions_sync.BlockingPartition], object]
    ) -> None:
        """Share `names` evenly among the workers of `group`, and run `work(partition)` for each name owned here.

        Each name gets a thread. The work must return when `partition.lost` is set, and only then does the name move to
        another worker. When a worker joins or leaves, only its share moves. While the workers have different lists, a
        name goes to a worker that lists it.

        If the work returns, this worker keeps the name. If the work raises, this worker leaves the group, and the call
        raises that error. The call returns when the session is closed. It raises `LockLost` or `SessionLost` if the
        session is lost.
        """
        work_kinds.require_plain(work)
        partitions_sync.work_on_share(self, partitions_steps.worker_of(self.lease_deadline, group, names), work)

    # -- service discovery

    @checked
    def register(
        self,
        service: Key,
        address: str,
        *,
        metadata: Mapping[str, Any] | None = None,
        check: str | Callable[[], object] | None = None,
        check_interval: float = CHECK_INTERVAL_S,
        check_timeout: float | None = None,
        fail_after: int = FAIL_AFTER,
        pass_after: int = PASS_AFTER,
    ) -> registration_sync.BlockingRegistration:
        """Register an instance of `service` while the block runs, for `BlockingClient.discover` to find.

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

        A check function runs in a thread of its own, and is not interrupted.

        The end of the block removes the instance at once. After a crash, it is removed when the lease expires. A
        session can register one instance of a service; use another session for the next one.

        An outage of the cluster does not end the block or keep it from starting: the client registers the instance as
        soon as it can. If the session is lost, the client registers the instance again under a new lease. Entering
        raises `SessionLost` if the session was lost before.
        """
        registrar = registration_steps.Registrar(service, address, metadata, is_healthy=check is None)
        schedule = None if check is None else registration_checks.schedule_of(check, check_interval, check_timeout)
        return registration_sync.BlockingRegistration(
            self, registrar, registration_checks.Health(fail_after, pass_after), schedule
        )
