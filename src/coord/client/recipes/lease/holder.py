"""The lease of a session: `LeaseHolder` grants and revokes it, and `BlockingLeaseHolder` shows it to threads."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, Self

from coord.client import requests
from coord.client.clock import Clock
from coord.client.core.retry import is_outage
from coord.client.driver import Driver
from coord.client.misuse import Unpicklable
from coord.client.recipes.bridge import Entered
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.lease.keepalive import KeepAlive, is_renewal_due
from coord.client.recipes.lease.keys import SessionKeys
from coord.client.recipes.lease.stalls import Stalls
from coord.client.recipes.runner import run
from coord.client.steps import RETRY_S, call
from coord.client.sync import threads
from coord.client.txn import integer
from coord.errors import ClientClosed, CoordError, OutcomeUnknown
from coord.limits import LEASE_TTL_S_MAX
from coord.loops.loop import Nursery
from coord.types import LEASE_ID_MAX, LeaseId

if TYPE_CHECKING:
    from coord.client.sync.driver import BlockingDriver
    from coord.client.sync.portal import Portal


Holders = dict[tuple[object, bytes], dict[Any, Any]]
"""Maps a task and a lock name to the locks that the task holds under that name. `lock/reentry.py` uses it to detect a
task that asks for a lock that it already holds."""


class Dependent(Protocol):
    """An object that must be notified when its session is lost or closed, such as a held lock."""

    def end(self, why: str) -> None:
        """React to the loss of the session."""


def check_margin(ttl_s: int, margin_s: int) -> None:
    """Raise `ValueError` if a session with this TTL cannot have this margin."""
    if margin_s < 0:
        raise ValueError(f"the margin must be 0 or more seconds, not {margin_s}")
    if margin_s and ttl_s < 1:
        raise ValueError(f"a session with a margin needs a TTL of at least 1 second, not {ttl_s}")
    if margin_s and ttl_s + margin_s > LEASE_TTL_S_MAX:
        raise ValueError(f"the TTL plus the margin must be at most {LEASE_TTL_S_MAX} seconds, not {ttl_s + margin_s}")


class LeaseState(Unpicklable):
    """What the lease holders of both clients share: the terms of the lease, and its deadline.

    A session counts as lost until it is entered. `keyword` is "with" or "async with", for the error that says so.
    """

    def __init__(self, clock: Clock, ttl_s: int, keyword: str, margin_s: int) -> None:
        self._clock = clock
        self.requested_ttl_s = integer(ttl_s)
        check_margin(ttl_s, margin_s)
        self.margin_s = margin_s
        self.lease_deadline: LeaseDeadline = LeaseDeadline(clock, LeaseId(0))
        self._how_to_enter = f"write `{keyword} client.session() as session:`"
        self.lease_deadline.lose(f"it was not entered: {self._how_to_enter}")
        self._was_entered = False

    def _note_entry(self) -> None:
        """Record that the session is being entered. Raises `ValueError` if it was entered before."""
        if self._was_entered:
            raise ValueError("a session can only be entered once: create a new one with client.session()")
        self._was_entered = True

    @property
    def lease(self) -> LeaseId:
        """The id of the lease. Raises `TypeError` before the session is entered."""
        # A put takes lease 0 to mean "no lease", so its key would stay forever.
        if not (lease := self.lease_deadline.lease):
            raise TypeError(f"a session has no lease before it is entered: {self._how_to_enter}")
        return lease


class LeaseHolder(LeaseState):
    """The core of a session: a lease that is granted, renewed and revoked."""

    def __init__(
        self, driver: Driver, nursery: Nursery, keepalive: KeepAlive, clock: Clock, ttl_s: int, margin_s: int = 0
    ) -> None:
        super().__init__(clock, ttl_s, "async with", margin_s)
        self.driver = driver
        self._loop = driver.loop
        self.nursery = nursery
        self.dependents: dict[Dependent, None] = {}
        """The locks, leaderships and waits to notify when the session is lost or closed, as an ordered set."""
        self._keepalive = keepalive
        self._is_closed = False
        self.waits_at_limit = True
        """Whether the lease grant is retried when a per-user limit rejects it. The session pool sets this to False,
        because it retries by itself and needs to see each rejection."""
        self._ended = self._loop.event()
        self.keys = SessionKeys(driver, nursery, keepalive.reports, self.lease_deadline)
        self.holders: Holders = {}
        self._is_replacement = False
        """True if a registration has opened this session, in place of one that was lost."""
        self._is_replaced = False
        """True once a registration has moved on from this session to a replacement."""
        self._report_end: Callable[[], object] = lambda: None

    async def __aenter__(self) -> Self:
        self.driver.require_own_run()
        self._note_entry()
        self.require_open_client()
        # The client chooses the lease id. That way a retry asks for the same lease, and the lease can be revoked even
        # if the response to the grant never arrives.
        lease = LeaseId(self.driver.core.rotation.random.randint(1, LEASE_ID_MAX))
        lease_deadline = LeaseDeadline(self._clock, lease, stalls=Stalls(self._clock), margin_s=self.margin_s)
        sent_at = self._clock()
        grant = requests.lease_grant(self.requested_ttl_s + self.margin_s, lease)
        try:
            reply = await run(self.driver, call(grant, None if self.waits_at_limit else self.driver.timeout))
            ttl_s = reply.answer.ttl_s - self.margin_s
            if is_renewal_due(sent_at, ttl_s, now := self._clock()):
                with suppress(CoordError):
                    await run(self.driver, call(requests.lease_keep_alive(lease, ttl_s)))
                    sent_at = now
            self.require_open_client()
            lease_deadline.acknowledged(sent_at, reply.answer.ttl_s)
            self.lease_deadline = self.keys.lease_deadline = lease_deadline
            self._keepalive.add(self)
        except BaseException as error:
            # If the cluster definitely rejected the grant, there is no lease. After an unknown outcome, a cancellation
            # or the closing of the client, the lease may exist, so revoke it.
            if isinstance(error, OutcomeUnknown | ClientClosed) or not isinstance(error, CoordError):
                self._keepalive.discard(self)
                await self.revoke(lease)
            raise
        return self

    def require_open_client(self) -> None:
        """Raise `ClientClosed` once the client has begun to close its sessions."""
        if self._keepalive.is_closed:
            raise ClientClosed("the client is closed")

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Stop renewing the lease, and revoke it, even if the caller is cancelled."""
        if self._is_closed or not self._was_entered:
            return
        self.driver.require_own_run()
        self._is_closed = True
        # S28: the key under a lost lease keeps a running instance listed, until the instance has registered again. If
        # the lease were revoked as soon as the cluster is back, the instance would be missing from the list in between.
        is_left_to_expire = self._is_replacement and self._ended.is_set()
        may_list_instance = self._is_replaced
        self.give_up("it was closed")
        lease = self.lease_deadline.lease  # 0 if the grant has failed
        if await self.revoke(lease) or not lease or is_left_to_expire:
            return
        if may_list_instance and self.keys.reservations:
            self.keys.reservations.on_empty = partial(self._keepalive.revocations.add, lease)
        else:
            self._keepalive.revocations.add(lease)

    def give_up(self, why: str) -> None:
        """Stop renewing the lease, mark the session as lost, and notify its locks and waits.

        This must happen before the lease is revoked, so that the holders know before another client can take their
        locks.
        """
        self._keepalive.discard(self)
        self.keys.report_if_lost()
        self.lease_deadline.lose(why)
        self.end()

    async def revoke_when_unused(self) -> None:
        """Revoke the lease of a lost session, once no task uses its keys any more.

        The cluster may otherwise keep the lease for another TTL, and its keys would block this client's new attempts.
        S24: the revocation waits until the blocks of the session's locks have exited, because they rely on the safety
        margin before the lease's real expiry to stop their work.
        """
        if self.keys.reservations:
            is_unused = self._loop.event()
            self.keys.reservations.on_empty = is_unused.set
            await is_unused.wait()
        while not self._keepalive.is_closed:
            try:
                await run(self.driver, call(requests.lease_revoke(self.lease)))
            except CoordError as error:
                if is_outage(error):
                    await self._loop.sleep(RETRY_S)
                    continue
            return

    async def revoke(self, lease: LeaseId) -> bool:
        """Try briefly to revoke a lease. Return False if an outage is in the way, so that a later attempt may work."""
        with self._loop.within(self.driver.cleanup_timeout_s, shield=True):
            try:
                await run(self.driver, call(requests.lease_revoke(lease)))
            except CoordError as error:
                return not is_outage(error)
            return True
        return False

    async def wait_lost(self) -> None:
        """Return once the session is lost or closed."""
        self.driver.require_own_run()
        await self._ended.wait()

    @property
    def was_closed(self) -> bool:
        """True if the program closed the session."""
        return self._is_closed

    def clone(self) -> LeaseHolder:
        """Return a session like this one, which replaces it for a registration once it is entered."""
        self._is_replaced = True
        replacement = LeaseHolder(
            self.driver, self.nursery, self._keepalive, self._clock, self.requested_ttl_s, self.margin_s
        )
        replacement._is_replacement = True
        return replacement

    def end(self) -> None:
        """Notify the session's locks and waits that its lease is lost or closed, which cancels them."""
        self.keys.report_if_lost()
        self._ended.set()
        self._report_end()
        for dependent in tuple(self.dependents):
            dependent.end(self.lease_deadline.why_lost)
        self.keys.reservations.wake_all()


class BlockingLeaseHolder(LeaseState):
    """The lease of a blocking session, as the program's threads see it. Its `LeaseHolder` is on the client's thread."""

    def __init__(self, driver: BlockingDriver, ttl_s: int, margin_s: int = 0) -> None:
        super().__init__(driver.clock, ttl_s, "with", margin_s)
        self.driver = driver
        self.lost = threads.event()
        self.inner: LeaseHolder | None = None

    def bridge(self, new_holder: Callable[[Portal, int, int], LeaseHolder]) -> Entered[LeaseHolder]:
        """Return the handle that enters the session. The client's thread calls `new_holder` with TTL and margin."""
        self._note_entry()

        def make(portal: Portal) -> LeaseHolder:
            holder = new_holder(portal, self.requested_ttl_s, self.margin_s)
            holder._report_end = self._end
            return holder

        return Entered(self.driver, make, lambda holder: requests.lease_revoke(holder.lease_deadline.lease))

    def _end(self) -> None:
        # The client's thread refers to this method, and so to the driver. That keeps the client open for as long as the
        # session is, even if the program has dropped both.
        self.lost.set()

    def adopt(self, inner: LeaseHolder) -> None:
        """Follow the lease of `inner`, which the client's thread has just entered."""
        self.inner = inner
        self.lease_deadline = inner.lease_deadline

    def holder_on(self, portal: Portal) -> LeaseHolder:
        """Return the underlying `LeaseHolder`, for a recipe that runs on the event loop of `portal`.

        Raises `SessionLost`, or `RuntimeError` if the session lives on another event loop, which can happen in a
        destructor.
        """
        self.lease_deadline.check()
        if self.inner is None or self.inner.driver is not portal.driver:
            raise RuntimeError(
                "this session cannot be used from a destructor (__del__) at this point: open and use a session in the "
                "program's regular code instead"
            )
        return self.inner

    @property
    def was_closed(self) -> bool:
        """True if the program closed the session."""
        return self.inner is not None and self.inner.was_closed
