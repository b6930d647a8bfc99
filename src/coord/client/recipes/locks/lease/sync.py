"""Holds the lease of a session for threads. Its threads wait here for each other's keys."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Self

from attrs import define, field

from coord.client import requests
from coord.client.program import forks
from coord.client.recipes.locks.lease.claims import Claim, Claimant, Claims, Dependent, claim_timeout_text, remove_keys
from coord.client.recipes.locks.lease.keepalive import KeepAlive, is_renewal_due
from coord.client.recipes.locks.lease.state import LeaseState
from coord.client.recipes.runner.steps import RETRY_S, StepsTimeout
from coord.client.recipes.runner.sync import POLL_S, Runner, send_through_limit
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.client.sync.portal import Failed
from coord.errors import ClientClosed, CoordError, LockTimeout, OutcomeUnknown
from coord.types import LeaseId

_CLOSED: Final = "it was closed"


@define(eq=False)
class LossEvent:
    """An event that is set at a loss, and that still works after a fork."""

    event: threading.Event = field(factory=threading.Event)
    _forks: int = field(factory=forks.count)

    def set(self) -> None:
        """Set the event."""
        if self._forks != forks.count():
            # S21: the lock inside the event may be held by a thread that does not exist in the child.
            self._forks, self.event = forks.count(), threading.Event()
        self.event.set()


def keepalive_of(driver: BlockingDriver) -> KeepAlive:
    """Return what renews the leases of a blocking client. Only the client's thread may call this."""
    portal = driver.portal
    if portal.keepalive is None:
        portal.keepalive = KeepAlive(portal.driver, portal.nursery, driver.clock, shares_loop=False)
    keepalive: KeepAlive = portal.keepalive
    return keepalive


class BlockingLeaseHolder(LeaseState):
    """What recipes need of a blocking session; like `LeaseHolder`, for threads."""

    def __init__(self, driver: BlockingDriver, ttl_s: int) -> None:
        super().__init__(driver.clock, ttl_s, "with")
        self.driver = driver
        self.dependents: set[Dependent] = set()
        """The locks and leaderships that end with the session."""
        self._loss = LossEvent()
        self.claims: BlockingClaims = BlockingClaims(self)

    def __enter__(self) -> Self:
        lease_deadline = self._choose_lease(self.driver.rotation.random)
        lease = lease_deadline.lease
        sent_at = self._clock()
        send = partial(send_through_limit, self.driver) if self._waits_at_limit else self.driver.send_wrapped
        try:
            answer = send(requests.lease_grant(self._requested_ttl_s, lease), None)
            if is_renewal_due(sent_at, answer.ttl_s, now := self._clock()):
                with suppress(Failed):
                    self.driver.send_wrapped(requests.lease_keep_alive(lease, answer.ttl_s), None)
                    sent_at = now
            lease_deadline.acknowledged(sent_at, answer.ttl_s)
            self.lease_deadline = lease_deadline
            self.driver.portal.post(lambda: keepalive_of(self.driver).add(self))
        except BaseException as error:
            self._stop_keepalive()
            # After a clear refusal there is no lease. After a lost answer, Ctrl-C or a timeout there may be one.
            is_refused = isinstance(error, Failed) and not isinstance(error.error, OutcomeUnknown)
            if not is_refused:
                self._revoke(lease)
            if isinstance(error, Failed):
                raise error.error from error.error.__cause__
            raise
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.close()
        except BaseException:
            # S26: finish in the background what Ctrl-C interrupted.
            with suppress(RuntimeError):
                threads.start(self._finish)
            raise

    def close(self) -> None:
        """Revoke the lease: its locks are released, and its registrations are removed.

        This takes at most a second, or three round trips. Without an answer by then, the lease expires by itself.
        """
        if self._was_entered and not self._is_closed:
            self._finish()
            self._is_closed = True

    def _close_if_unused(self) -> None:
        # A thread that claims a key after this step finds the session lost, and sends nothing.
        with self.claims.lock:
            if self.claims._claims:
                return
            self.lease_deadline.lose(_CLOSED)
        self.close()

    def _finish(self) -> None:
        if self.is_lost and not self.was_closed:
            # There is nothing to revoke. After a fork, the lease belongs to the parent.
            return
        self.lease_deadline.lose(_CLOSED)
        self._notify_dependents()
        self._stop_keepalive()
        self._revoke(self.lease_deadline.lease)

    def _stop_keepalive(self) -> None:
        self.driver.post(lambda: keepalive_of(self.driver).discard(self))

    def _revoke(self, lease: LeaseId) -> None:
        with suppress(Failed):
            self.driver.send_wrapped(requests.lease_revoke(lease), self.driver.cleanup_timeout_s)

    @property
    def lost(self) -> threading.Event:
        """An event that is set once the session is lost or closed. Threads can wait for it."""
        if self.is_lost:  # the clock may know it first
            self._loss.set()
        return self._loss.event

    # -- for recipes

    @property
    def was_closed(self) -> bool:
        """True if the program closed the session."""
        return self.lease_deadline.why_lost == _CLOSED

    def end(self) -> None:
        """Report that the lease is lost. The client's thread calls this, and must not wait for the program's."""
        try:
            threads.start(self._notify_dependents)
        except RuntimeError:
            self._notify_dependents()

    def _notify_dependents(self) -> None:
        """Notify what depends on the session that its lease is lost."""
        self._loss.set()
        for dependent in tuple(self.dependents):
            dependent.end(self.why_lost)
        self.claims.wake_all()


class BlockingClaims:
    """Which thread of a session has which key. Ctrl-C may come between any two steps."""

    def __init__(self, session: BlockingLeaseHolder) -> None:
        self._session = session
        self._reset()

    def _reset(self) -> None:
        self._forks = forks.count()
        self._claims = Claims()
        self._pending_deletes: dict[bytes, Claimant] = {}
        """Keys that are still to be removed, and that no thread works on yet."""
        self.lock: threading.RLock = threads.rlock()
        """Held while the claims are used. Reentrant, because a signal handler may use them too."""

    def _reset_if_forked(self) -> None:
        """Start again in a forked process: keys, and threads that hold the lock, belong to the parent (S21)."""
        if self._forks != forks.count():
            self._reset()

    def claim(self, claimant: Claimant, shared: object, deadline: float = math.inf) -> None:
        """Claim a key for this thread, until `leave`.

        While another thread has the key, or it is still to be removed (S26), this waits. Raises `LockTimeout` at the
        deadline, and `ValueError` if the key was claimed through another object than `shared`.
        """
        self._reset_if_forked()
        woken = threading.Event()
        claim = Claim(claimant, shared, threads.current_task(), woken.set)
        try:
            with self.lock:
                has_turn = self._claims.join(claim)
            while not has_turn:
                threads.require_threads()
                self._start_pending_deletes()
                # A thread that comes just as the session ends may miss the wakeup, so it also polls.
                woken.wait(max(min(deadline - time.monotonic(), POLL_S), 0.0))
                self._session.check()
                with self.lock:
                    has_turn = self._claims.has_turn(claim)
                    if not has_turn and time.monotonic() >= deadline:
                        raise LockTimeout(claim_timeout_text(self._claims, claimant, self._session.driver.core))
        except BaseException:
            with self.lock:
                self._claims.leave(claimant)
            raise

    def claim_if_free(self, claimants: Sequence[Claimant]) -> bool:
        """Claim the keys of several locks if no thread has any of them, and return whether it did."""
        with self.lock:
            return self._claims.join_if_free(claimants, threads.current_task())

    def leave(self, *claimants: Claimant) -> bool:
        """Remove keys, and return whether the cluster has done it in time (S26)."""
        self._reset_if_forked()
        with self.lock:
            owners = list(filter(self._claims.has_key, claimants))
        is_removed = False
        try:
            is_removed = not owners or self._session.is_lost  # a key is deleted with its lease
            if not is_removed:
                with suppress(CoordError, StepsTimeout):
                    driver = self._session.driver
                    Runner(driver).run(remove_keys(owners), time.monotonic() + driver.cleanup_timeout_s)
                    is_removed = True
        finally:
            for claimant in owners:
                self.finish_leaving(claimant, is_removed)
        return is_removed

    def finish_leaving(self, claimant: Claimant, is_removed: bool) -> None:
        """Give a key back. If it is not removed yet, a thread will remove it. Does nothing the second time."""
        self._reset_if_forked()
        with self.lock:
            if not self._claims.has_key(claimant):
                return
            if not is_removed:
                self._pending_deletes[claimant.key] = claimant
            self._claims.leave(claimant, pending_delete=not is_removed)
        self._start_pending_deletes()

    def wake_all(self) -> None:
        """Wake all waiting threads, because the session is lost."""
        self._reset_if_forked()
        with self.lock:
            self._claims.wake_all()

    def _start_pending_deletes(self) -> None:
        while self._pending_deletes:
            with self.lock, suppress(KeyError):
                key, claimant = self._pending_deletes.popitem()
                try:
                    threads.start(self._retry_delete, claimant, name="coord pending delete")
                except BaseException as error:
                    # The next thread that wants the key tries again.
                    self._pending_deletes[key] = claimant
                    if isinstance(error, RuntimeError | MemoryError):
                        return
                    raise

    def _retry_delete(self, claimant: Claimant) -> None:
        """Remove a key that could not be removed in time. Until then, the session cannot queue there again."""
        # The put came from the same client. If it is still in flight, it is applied before this delete, or never (S18).
        session = self._session
        while not session.is_lost:
            try:
                Runner(session.driver).run(claimant.leave())
                break
            except ClientClosed:
                return
            except Exception:
                # Whatever failed, the key must go.
                session.lost.wait(RETRY_S)
        with self.lock:
            self._claims.leave(claimant)
