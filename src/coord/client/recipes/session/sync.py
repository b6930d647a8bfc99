"""A session of the blocking client: a lease that is kept alive, and what depends on it."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from types import TracebackType
from typing import Any, Final, Self

from coord.client import requests
from coord.client.core.retry import Failed
from coord.client.recipes.barrier.steps import party_of
from coord.client.recipes.barrier.sync import BlockingDoubleBarrier
from coord.client.recipes.election.sync import BlockingLeadership
from coord.client.recipes.lease.claims import Dependent
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.lease.sync import BlockingClaims
from coord.client.recipes.lock.steps import election_of, lock_of, read_lock_of, semaphore_of, write_lock_of
from coord.client.recipes.lock.sync import BlockingLock, Loss, Owning
from coord.client.recipes.registration.checks import Health, checking_of
from coord.client.recipes.registration.steps import CHECK_INTERVAL_S, FAIL_AFTER, PASS_AFTER, Registrar
from coord.client.recipes.registration.sync import BlockingRegistration
from coord.client.recipes.runner.sync import GOODBYE_S
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.client.txn import Key, integer
from coord.errors import OutcomeUnknown
from coord.types import LEASE_ID_MAX, LeaseId

_CLOSED: Final = "it was closed"


class BlockingSession:
    """A lease that is kept alive, with the locks that depend on it; made by `BlockingClient.session`.

        with client.session(ttl=10) as session:
            with session.lock("jobs/nightly", wait=30) as lock:
                client.put("jobs/last", b"...", fence=lock)

    Any number of threads may share a session. The client renews the lease three times per TTL, also through fail-over
    and reconnects. The end of the block revokes the lease, which deletes all keys attached to it.

    If no renewal is acknowledged in time, or the cluster has ended the lease, the session is lost for good. Then `lost`
    is set, and calls that depend on the session raise, before the cluster can give its locks to others. After `fork`,
    the session is lost in the child (S21).
    """

    def __init__(self, calls: BlockingDriver, ttl_s: int) -> None:
        self.calls = calls
        self.dependents: set[Dependent] = set()
        """The locks and leaderships that end with the session."""
        self._wanted_ttl_s = integer(ttl_s)
        self.lease_deadline: LeaseDeadline = LeaseDeadline(calls.clock, LeaseId(0))
        self.lease_deadline.lose("it was not entered: write `with client.session() as session:`")
        self._was_entered = False
        self._is_closed = False
        self._loss = Loss()
        self.claims: BlockingClaims = BlockingClaims(self)

    def __enter__(self) -> Self:
        if self._was_entered:
            raise ValueError("a session can only be entered once: make another one with client.session()")
        self._was_entered = True
        # The client chooses the id. So a retry asks for the same lease, and a grant without an answer can be revoked.
        lease = LeaseId(self.calls.rotation.random.randint(1, LEASE_ID_MAX))
        lease_deadline = LeaseDeadline(self.calls.clock, lease)
        sent_at = self.calls.clock()
        try:
            answer = self.calls.send_wrapped(requests.lease_grant(self._wanted_ttl_s, lease), None)
            lease_deadline.acknowledged(sent_at, answer.ttl_s)
            self.lease_deadline = lease_deadline
            self.calls.keep(self)
        except BaseException as error:
            self.calls.discard(self)
            # After a clear refusal there is no lease. After a lost answer, Ctrl-C or a time limit there may be one.
            is_refused = isinstance(error, Failed) and not isinstance(error.error, OutcomeUnknown)
            if not is_refused:
                self._revoke(lease)
            if isinstance(error, Failed):
                raise error.error from error.error.__cause__
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.close()
        except BaseException:
            # S26: finish in the background what Ctrl-C interrupted.
            with suppress(RuntimeError):
                threads.start(self._finish)
            raise

    def close(self) -> None:
        """Revoke the lease: its locks are released, and its registrations are removed.

        This takes a second at most. If the cluster does not answer in that time, the lease expires by itself.
        """
        if self._was_entered and not self._is_closed:
            self._finish()
            self._is_closed = True

    def _finish(self) -> None:
        if self.is_lost and not self.was_ended:
            # There is nothing to revoke. After a fork, the lease belongs to the parent.
            return
        self.lease_deadline.lose(_CLOSED)
        self._tell()
        self.calls.discard(self)
        self._revoke(self.lease_deadline.lease)

    def _revoke(self, lease: LeaseId) -> None:
        with suppress(Failed):
            self.calls.send_wrapped(requests.lease_revoke(lease), GOODBYE_S)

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
    def lost(self) -> threading.Event:
        """An event that is set once the session is lost or closed. Threads can wait for it."""
        if self.is_lost:  # the clock may know it first
            self._loss.tell()
        return self._loss.told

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

    # -- locks

    def lock(self, name: Key, *, wait: float | None = None, value: bytes = b"") -> AbstractContextManager[BlockingLock]:
        """Hold the lock `name` while the block runs: `with session.lock("jobs/nightly", wait=30) as lock: ...`.

        - `wait`: how many seconds to wait for earlier contenders before `LockTimeout` is raised. None waits for ever, 0
          tries once.
        - `value`: text for people and programs that look at the contenders, which are the keys below `name/`.

        If the lock is lost, `lock.lost` is set. Calls that depend on the lock raise `LockLost`, and so does the end of
        the block.

        Several threads may enter the returned object, again and again, and wait for each other. If they enter separate
        objects for one name of one session, the second thread gets `ValueError`. Entering raises `SessionLost` if the
        session is lost.
        """
        return Owning(self, BlockingLock, lock_of(self.lease_deadline, name, value), wait)

    def read_lock(
        self, name: Key, *, wait: float | None = None, value: bytes = b""
    ) -> AbstractContextManager[BlockingLock]:
        """Share the read-write lock `name` with other readers while the block runs; otherwise as `lock`.

        Contenders are served in the order of their arrival: a reader waits only for the writers before it. A reader's
        fence is higher than that of every earlier writer. Readers at the same time are not ordered by their fences.
        """
        return Owning(self, BlockingLock, read_lock_of(self.lease_deadline, name, value), wait)

    def write_lock(
        self, name: Key, *, wait: float | None = None, value: bytes = b""
    ) -> AbstractContextManager[BlockingLock]:
        """Hold the read-write lock `name` alone while the block runs; otherwise as `lock`."""
        return Owning(self, BlockingLock, write_lock_of(self.lease_deadline, name, value), wait)

    def semaphore(
        self, name: Key, permits: int, *, wait: float | None = None, value: bytes = b""
    ) -> AbstractContextManager[BlockingLock]:
        """Hold one of the `permits` of the semaphore `name` while the block runs; otherwise as `lock`.

        All users of the name must give the same number, because each client counts for itself. Holders at the same time
        are not ordered by their fences.
        """
        return Owning(self, BlockingLock, semaphore_of(self.lease_deadline, name, permits, value), wait)

    def double_barrier(self, name: Key, parties: int) -> BlockingDoubleBarrier:
        """Enter and leave a block together with others: `with session.double_barrier("step-1", 3): ...`.

        Entering waits until `parties` sessions have come. The end of the block waits until all of them have reached it.
        Further sessions make the next round. All must give the same number.

        A party whose block raises leaves at once, without waiting. One that crashes leaves when its lease expires.
        Entering raises `SessionLost` if the session is lost; a loss inside the block does not end it.
        """
        return BlockingDoubleBarrier(self, party_of(self.lease_deadline, name, parties))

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
        return Owning(self, BlockingLeadership, election_of(self.lease_deadline, name, value), wait)

    # -- the registry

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
    ) -> BlockingRegistration:
        """Register an instance of `service` while the block runs, for `BlockingClient.discover` to find.

        - `address`: where users reach the instance.
        - `metadata`: what else users should know, as JSON.
        - `check`: a health check; the instance is registered only while it passes. `"tcp://host:port"` must accept a
          connection. `"http://host:port/path"` must answer a GET with a status from 200 to 399. A function must not
          raise or return False.
        - `check_interval`: seconds from one check to the next.
        - `check_timeout`: seconds after which a check fails; by default `check_interval`.
        - `fail_after`: this many failures in a row withdraw the instance. The first check decides alone.
        - `pass_after`: this many passes in a row restore it.

        A check function runs in a thread of its own, and is not interrupted.

        The end of the block removes the instance at once. After a crash, it is removed when the lease expires. A
        session can register one instance of a service; use another session for the next one.

        An outage of the cluster does not end the block or keep it from starting: the client registers the instance as
        soon as it can. If the session is lost, the client registers the instance again under a new lease. Entering
        raises `SessionLost` if the session was lost before.
        """
        registrar = Registrar(service, address, metadata, is_healthy=check is None)
        checking = None if check is None else checking_of(check, check_interval, check_timeout)
        return BlockingRegistration(self, registrar, Health(fail_after, pass_after), checking)

    # -- for what is made of sessions

    @property
    def was_ended(self) -> bool:
        """True if the program closed the session."""
        return self.lease_deadline.why_lost == _CLOSED

    def again(self) -> BlockingSession:
        """Return a new session like this one, to be entered; it gets a lease of its own."""
        return BlockingSession(self.calls, self._wanted_ttl_s)

    def end(self) -> None:
        """Take note that the lease is lost. The client's thread calls this, and must not wait for the program's."""
        try:
            threads.start(self._tell)
        except RuntimeError:
            self._tell()

    def _tell(self) -> None:
        """Tell what depends on the session that its lease is lost."""
        self._loss.tell()
        for dependent in tuple(self.dependents):
            dependent.end(self.why_lost)
        self.claims.wake_all()
