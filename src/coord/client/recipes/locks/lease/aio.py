"""Holds the lease of a session on an event loop."""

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
from coord.client.recipes.locks.lease.claims import (
    Claim,
    Claimant,
    Claims,
    Dependent,
    claim_timeout_cause,
    remove_key,
    remove_keys,
)
from coord.client.recipes.locks.lease.deadline import LeaseDeadline
from coord.client.recipes.locks.lease.keepalive import KeepAlive, is_renewal_due
from coord.client.recipes.locks.lease.reports import Holder
from coord.client.recipes.locks.lease.stalls import Stalls
from coord.client.recipes.locks.lease.state import LeaseState
from coord.client.recipes.runner.aio import run
from coord.client.requests import Request
from coord.client.steps import RETRY_S, Steps, StepsTimeout, call
from coord.errors import ClientClosed, CoordError, FenceLost, LockTimeout, OutcomeUnknown
from coord.runtime.current import weak_task
from coord.runtime.loop import Loop, Nursery
from coord.types import LEASE_ID_MAX, LeaseId

Holders = dict[tuple[object, bytes], dict[Any, Any]]
"""For each task and name, the locks by which the task holds the name: see `lock/reentry.py`."""
_CLOSING_PASSES: Final = 3
"""The passes of asyncio's event loop until the blocks of a dropped generator have begun to end."""


async def let_generators_close(loop: Loop) -> None:
    """Wait before a task is refused. The holder may be a dropped generator, which asyncio is about to close."""
    for _ in range(_CLOSING_PASSES):
        await loop.checkpoint()


class LeaseHolder(LeaseState):
    """What recipes need of a session: a lease that is granted, renewed and revoked, and the keys claimed under it."""

    def __init__(self, driver: Driver, nursery: Nursery, keepalive: KeepAlive, clock: Clock, ttl_s: int) -> None:
        super().__init__(clock, ttl_s, "async with")
        self.driver = driver
        self._loop = driver.loop
        self.nursery = nursery
        self.dependents: dict[Dependent, None] = {}
        """What ends with the session: locks, leaderships and waits."""
        self._keepalive = keepalive
        self._is_closed = False
        self._waits_at_limit = True
        """False if its owner tries again by itself, and needs to know of each refusal."""
        self._ended = self._loop.event()
        self._claims = Claims()
        self._holders: Holders = {}
        self._registrars: dict[Holder, None] = {}
        self._is_reported = False
        self._report_end: Callable[[], object] = lambda: None

    async def __aenter__(self) -> Self:
        self.driver.require_own_run()
        self._note_entry()
        self._require_open_client()
        # The client chooses the id. So a retry asks for the same lease, and a grant without an answer can be revoked.
        lease = LeaseId(self.driver.core.rotation.random.randint(1, LEASE_ID_MAX))
        lease_deadline = LeaseDeadline(self._clock, lease, stalls=Stalls(self._clock))
        sent_at = self._clock()
        grant = requests.lease_grant(self._requested_ttl_s, lease)
        try:
            reply = await run(self.driver, call(grant, None if self._waits_at_limit else self.driver.timeout))
            if is_renewal_due(sent_at, reply.answer.ttl_s, now := self._clock()):
                with suppress(CoordError):
                    await run(self.driver, call(requests.lease_keep_alive(lease, reply.answer.ttl_s)))
                    sent_at = now
            self._require_open_client()
            lease_deadline.acknowledged(sent_at, reply.answer.ttl_s)
            self.lease_deadline = lease_deadline
            self._keepalive.add(self)
        except BaseException as error:
            # After a clear refusal there is no lease. After any other error there may be one.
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

        This takes at most a second, or three round trips. Without an answer by then, the lease expires by itself.

        It also works in a task that was cancelled.
        """
        if self._is_closed or not self._was_entered:
            return
        self.driver.require_own_run()
        self._is_closed = True
        self._give_up("it was closed")
        await self._revoke(self.lease_deadline.lease)

    def _give_up(self, why: str) -> None:
        """Tell all that depends on the session. This has to come before the revocation."""
        self._keepalive.discard(self)
        self._report_if_lost()
        self.lease_deadline.lose(why)
        self.end()

    def _report_if_lost(self) -> None:
        """Tell the cluster of a loss, once. After a stall, a holder may leave before `end`, so it calls this first."""
        if self._is_reported or not self.is_lost or self.lease_deadline.cause is None:
            return
        self._is_reported = True
        holders = [one for one in (*self._claims.claimants(), *self._registrars) if isinstance(one, Holder)]
        if keys := [key for holder in holders for key in holder.held_keys()]:
            self._keepalive.reports.add(self.lease_deadline, keys)

    async def _revoke_when_unused(self) -> None:
        """Revoke a lost lease, which the cluster may keep for a further TTL, with keys that stand in the client's way.

        S24: this waits for the blocks of its locks, which need the margin before the lease's end to stop.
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

    async def _revoke(self, lease: LeaseId) -> None:
        with self._loop.within(self.driver.cleanup_timeout_s, shield=True), suppress(CoordError):
            await run(self.driver, call(requests.lease_revoke(lease)))

    async def wait_lost(self) -> None:
        """Return once the session is lost or closed."""
        self.driver.require_own_run()
        await self._ended.wait()

    # -- for recipes

    @property
    def was_closed(self) -> bool:
        """True if the program closed the session."""
        return self._is_closed

    def clone(self) -> LeaseHolder:
        """Return a new holder with the same TTL. It gets a lease of its own when it is entered."""
        return LeaseHolder(self.driver, self.nursery, self._keepalive, self._clock, self._requested_ttl_s)

    def end(self) -> None:
        """Cancel what depends on the session, because its lease is lost."""
        self._report_if_lost()
        self._ended.set()
        self._report_end()
        for dependent in tuple(self.dependents):
            dependent.end(self.why_lost)
        self._claims.wake_all()

    async def claim(self, claimant: Claimant, shared: object, deadline: float = math.inf, task: object = None) -> None:
        """Claim a key until `leave`, for this task or for `task`, which is a thread of a blocking client.

        While another task has the key, or it is still to be removed (S26), this waits. Raises `LockTimeout` at the
        deadline, and `ValueError` if the key was claimed through another object than `shared`.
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
        """Remove a claimant's key, and return whether the cluster has done it in time (S26).

        `when_sent` is called once the request was sent, if one is needed.
        """
        return await self._leave_all([claimant], when_sent)

    async def _leave_all(
        self, claimants: Sequence[Claimant], when_sent: Callable[[], object] | None, timeout_s: float = 0.0
    ) -> bool:
        claimants = list(filter(self._claims.has_key, claimants))
        is_removed = not claimants or self.is_lost  # a key is deleted with its lease
        if is_removed:
            self._report_if_lost()
        for claimant in claimants:
            self._claims.leave(claimant, pending_delete=True)  # from now on, any claim may wait for the key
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
        """Let the next task have a key at once. The caller sees to its delete."""
        self._claims.leave(claimant)

    def _release_in_background(self, claimant: Claimant, delete: Request[None]) -> None:
        """Send the fenced delete of a key, and do not wait for it. It needs a task only if it fails."""

        def on_error(error: Exception) -> None:
            if not isinstance(error, FenceLost | ClientClosed):
                self.nursery.start_soon(self._retry, partial(remove_key, claimant.key, self.lease, delete.fence))

        with suppress(ClientClosed):
            self.driver.post(delete, on_error)
        self.unclaim(claimant)

    async def _retry_delete(self, claimant: Claimant) -> None:
        """Remove a key that could not be removed in time. Until then, the session cannot queue there again."""
        await self._retry(claimant.leave)
        self._claims.leave(claimant)

    async def _retry(self, removal: Callable[[], Steps[object]]) -> None:
        """S26: whatever fails, the key must go. Otherwise it would hold its name for as long as the session lives."""
        while not self.is_lost:
            # After `FenceLost` the key is gone, or is a newer one. No other error may end the client.
            with suppress(Exception):
                with suppress(FenceLost):
                    await run(self.driver, removal())
                return
            await self._loop.sleep(RETRY_S)
