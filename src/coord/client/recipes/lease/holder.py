"""The async core of a session: grants and revokes its lease, and deletes the keys that its tasks have used."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Self

from coord.client import requests
from coord.client.clock import Clock
from coord.client.core.retry import is_outage
from coord.client.driver import Driver
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.lease.keepalive import KeepAlive, is_renewal_due
from coord.client.recipes.lease.keys import (
    Claim,
    Claimant,
    Claims,
    Dependent,
    claim_timeout_cause,
    remove_key,
    remove_keys,
)
from coord.client.recipes.lease.reports import Holder
from coord.client.recipes.lease.stalls import Stalls
from coord.client.recipes.locks.lease.state import LeaseState
from coord.client.recipes.runner import run
from coord.client.requests import Request
from coord.client.steps import RETRY_S, Steps, StepsTimeout, call
from coord.errors import ClientClosed, CoordError, FenceLost, LockTimeout, OutcomeUnknown
from coord.loops.current import weak_task
from coord.loops.loop import Loop, Nursery
from coord.types import LEASE_ID_MAX, LeaseId

Holders = dict[tuple[object, bytes], dict[Any, Any]]
"""Maps a task and a lock name to the locks that the task holds under that name. `lock/reentry.py` uses it to detect a
task that asks for a lock that it already holds."""
_CLOSING_PASSES: Final = 3
"""How many iterations of asyncio's event loop it takes until a dropped async generator has started to exit its `with`
blocks."""


async def let_generators_close(loop: Loop) -> None:
    """Yield to the event loop a few times, so that asyncio can close async generators that were dropped.

    Call this before refusing a task because a lock is already held: the holder may be such a generator, which is about
    to release the lock.
    """
    for _ in range(_CLOSING_PASSES):
        await loop.checkpoint()


class LeaseHolder(LeaseState):
    """The core of a session: a lease that is granted, renewed and revoked, and the keys that tasks use under it."""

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
        self._waits_at_limit = True
        """Whether the lease grant is retried when a per-user limit rejects it. The session pool sets this to False,
        because it retries by itself and needs to see each rejection."""
        self._ended = self._loop.event()
        self._claims = Claims()
        self._holders: Holders = {}
        self._registrars: dict[Holder, None] = {}
        self._is_reported = False
        self._is_replacement = False
        """True if a registration has opened this session, in place of one that was lost."""
        self._is_replaced = False
        """True once a registration has moved on from this session to a replacement."""
        self._report_end: Callable[[], object] = lambda: None

    async def __aenter__(self) -> Self:
        self.driver.require_own_run()
        self._note_entry()
        self._require_open_client()
        # The client chooses the lease id. That way a retry asks for the same lease, and the lease can be revoked even
        # if the response to the grant never arrives.
        lease = LeaseId(self.driver.core.rotation.random.randint(1, LEASE_ID_MAX))
        lease_deadline = LeaseDeadline(self._clock, lease, stalls=Stalls(self._clock), margin_s=self._margin_s)
        sent_at = self._clock()
        grant = requests.lease_grant(self._requested_ttl_s + self._margin_s, lease)
        try:
            reply = await run(self.driver, call(grant, None if self._waits_at_limit else self.driver.timeout))
            ttl_s = reply.answer.ttl_s - self._margin_s
            if is_renewal_due(sent_at, ttl_s, now := self._clock()):
                with suppress(CoordError):
                    await run(self.driver, call(requests.lease_keep_alive(lease, ttl_s)))
                    sent_at = now
            self._require_open_client()
            lease_deadline.acknowledged(sent_at, reply.answer.ttl_s)
            self.lease_deadline = lease_deadline
            self._keepalive.add(self)
        except BaseException as error:
            # If the cluster definitely rejected the grant, there is no lease. After an unknown outcome, a cancellation
            # or the closing of the client, the lease may exist, so revoke it.
            if isinstance(error, OutcomeUnknown | ClientClosed) or not isinstance(error, CoordError):
                self._keepalive.discard(self)
                await self._revoke(lease)
            raise
        return self

    def _require_open_client(self) -> None:
        if self._keepalive.is_closed:
            raise ClientClosed("the client is closed")

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Revoke the lease: its locks are released, and its registrations are removed.

        This takes at most a second, or three round trips. In an outage, the client then revokes the lease when the
        cluster is back. If the client is closed before that, the lease expires by itself.

        It also works in a task that was cancelled.
        """
        if self._is_closed or not self._was_entered:
            return
        self.driver.require_own_run()
        self._is_closed = True
        # S28: the key under a lost lease keeps a running instance listed, until the instance has registered again. If
        # the lease were revoked as soon as the cluster is back, the instance would be missing from the list in between.
        is_left_to_expire = self._is_replacement and self._ended.is_set()
        may_list_instance = self._is_replaced
        self._give_up("it was closed")
        lease = self.lease_deadline.lease  # 0 if the grant has failed
        if await self._revoke(lease) or not lease or is_left_to_expire:
            return
        if may_list_instance and self._claims:
            self._claims.on_empty = partial(self._keepalive.revocations.add, lease)
        else:
            self._keepalive.revocations.add(lease)

    def _give_up(self, why: str) -> None:
        """Stop renewing the lease, mark the session as lost, and notify its locks and waits.

        This must happen before the lease is revoked, so that the holders know before another client can take their
        locks.
        """
        self._keepalive.discard(self)
        self._report_if_lost()
        self.lease_deadline.lose(why)
        self.end()

    def _report_if_lost(self) -> None:
        """Report to the cluster, at most once, that the session was lost and which keys it held.

        `end` calls this, and so does the release of a key. After a stall, a holder may release its lock before `end`
        runs, and its key would then be missing from the report.
        """
        if self._is_reported or not self.is_lost or self.lease_deadline.cause is None:
            return
        self._is_reported = True
        holders = [one for one in (*self._claims.claimants(), *self._registrars) if isinstance(one, Holder)]
        if keys := [key for holder in holders for key in holder.held_keys()]:
            self._keepalive.reports.add(self.lease_deadline, keys)

    async def _revoke_when_unused(self) -> None:
        """Revoke the lease of a lost session, once no task uses its keys any more.

        The cluster may otherwise keep the lease for another TTL, and its keys would block this client's new attempts.
        S24: the revocation waits until the blocks of the session's locks have exited, because they rely on the safety
        margin before the lease's real expiry to stop their work.
        """
        if self._claims:
            is_unused = self._loop.event()
            self._claims.on_empty = is_unused.set
            await is_unused.wait()
        while not self._keepalive.is_closed:
            try:
                await run(self.driver, call(requests.lease_revoke(self.lease)))
            except CoordError as error:
                if is_outage(error):
                    await self._loop.sleep(RETRY_S)
                    continue
            return

    async def _revoke(self, lease: LeaseId) -> bool:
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

    # -- methods that recipes use

    @property
    def was_closed(self) -> bool:
        """True if the program closed the session."""
        return self._is_closed

    def clone(self) -> LeaseHolder:
        """Return a session like this one, which replaces it for a registration once it is entered."""
        self._is_replaced = True
        replacement = LeaseHolder(
            self.driver, self.nursery, self._keepalive, self._clock, self._requested_ttl_s, self._margin_s
        )
        replacement._is_replacement = True
        return replacement

    def end(self) -> None:
        """Notify the session's locks and waits that its lease is lost or closed, which cancels them."""
        self._report_if_lost()
        self._ended.set()
        self._report_end()
        for dependent in tuple(self.dependents):
            dependent.end(self.why_lost)
        self._claims.wake_all()

    async def claim(self, claimant: Claimant, shared: object, deadline: float = math.inf, task: object = None) -> None:
        """Reserve the key of a lock or barrier (`claimant`) for one task of this session, until `leave` is called.

        This is local, and sends no request. The reservation belongs to the current task, or to `task` if given, which
        identifies a thread of a blocking client. If another task has the key, or its delete is still pending (S26),
        this waits. Raises `LockTimeout` at the deadline, and `ValueError` if this task has already reserved the key, or
        another task did with a different `shared` object.
        """
        self.driver.require_own_run()
        claim = Claim(claimant, shared, task or weak_task(self._loop.task()))
        try:
            has_key = self._claims.join(claim)
        except ValueError:
            await let_generators_close(self._loop)
            has_key = self._claims.join(claim)
        if has_key:
            return
        try:
            while not self._claims.has_turn(claim):
                woken = self._loop.event()
                claim.wake = woken.set
                with self._loop.scope(deadline=deadline):
                    await woken.wait()
                self.check()
                if not woken.is_set():
                    raise LockTimeout(
                        f"{claimant.name} was not acquired: {claim_timeout_cause(self._claims, claimant)}"
                    )
        except BaseException:
            self._claims.leave(claimant)
            raise

    async def leave(self, claimant: Claimant, when_sent: Callable[[], object] | None = None) -> bool:
        """Delete the key of a lock or barrier (`claimant`), and return whether the cluster confirmed that in time.

        If it did not, the delete is retried in the background (S26). If no delete is needed, as in a lost session, the
        result is True. Otherwise `when_sent` is called right after the request is sent.
        """
        return await self._leave_all([claimant], when_sent)

    async def _leave_all(
        self, claimants: Sequence[Claimant], when_sent: Callable[[], object] | None, timeout_s: float = 0.0
    ) -> bool:
        claimants = list(filter(self._claims.has_key, claimants))
        is_removed = not claimants or self.is_lost  # the keys of a lost session are deleted with its lease
        if is_removed:
            self._report_if_lost()
        for claimant in claimants:
            # Mark the key as being deleted. A task of this session that now asks for the same key waits for the delete,
            # instead of getting an error because the key is in use.
            self._claims.leave(claimant, pending_delete=True)
        try:
            if not is_removed:
                await run(self.driver, remove_keys(claimants), timeout_s or self.driver.cleanup_timeout_s, when_sent)
                is_removed = True
        except (CoordError, StepsTimeout):
            pass
        finally:
            for claimant in claimants:
                if is_removed:
                    self._claims.leave(claimant)
                else:
                    self.nursery.start_soon(self._retry_delete, claimant)
        return is_removed

    def unclaim(self, claimant: Claimant) -> None:
        """End a task's local reservation of a lock or barrier key, so that the session's next task can use the key.

        This sends no request, so the caller must delete the key if it exists.
        """
        self._claims.leave(claimant)

    def _release_in_background(self, claimant: Claimant, delete: Request[None]) -> None:
        """Release a lock without waiting: send the delete of its key, and let the session's next task use the key.

        The delete is fenced, so it cannot remove a newer key of the same name. A background task is started only if it
        fails and has to be retried.
        """

        def on_error(error: Exception) -> None:
            if not isinstance(error, FenceLost | ClientClosed):
                self.nursery.start_soon(self._retry, partial(remove_key, claimant.key, self.lease, delete.fence))

        with suppress(ClientClosed):
            self.driver.post(delete, on_error)
        self.unclaim(claimant)

    async def _retry_delete(self, claimant: Claimant) -> None:
        """Keep retrying the delete of a lock or barrier key, after the first attempt failed or timed out.

        No other task of the session can use that key until this has finished.
        """
        await self._retry(claimant.leave)
        self._claims.leave(claimant)

    async def _retry(self, removal: Callable[[], Steps[object]]) -> None:
        """Run the steps that delete a key again and again, until they succeed or the session is lost.

        S26: a key that was left behind would block the lock for as long as the session lives.
        """
        while not self.is_lost:
            # `FenceLost` counts as success, because the key is already gone or was replaced by a newer one. Any other
            # error is retried: if it escaped from this background task, it would take down the client.
            with suppress(Exception):
                with suppress(FenceLost):
                    await run(self.driver, removal())
                return
            await self._loop.sleep(RETRY_S)
