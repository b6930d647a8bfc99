"""Takes and releases a lock or a leadership. Both clients run this code on their event loop.

This is the life of one blocking lock, `with client.lock("report") as lock:`. Two threads take part. The *caller's
thread* runs the `with` statement. The *client's thread*, named "coord client", runs the blocking client's private event
loop, and does all the network I/O.

1. Caller's thread: `BlockingClient.lock` sends nothing. It describes the key in a template `Contender`, collects that
   and options such as `wait` in `Terms`, and returns an `AcquirableLock`. That is a `Reusable`: a context manager that
   can be entered many times.
2. Caller's thread: `AcquirableLock.__enter__` records who is asking in an `Asker`, and creates an `Entered`, which
   stands for an `async with` block on the client's thread. `Entered.enter` passes the work to that thread through the
   `Portal`, and blocks.
3. Client's thread: `Entered` creates a `PooledAcquisition`, a subclass of `Acquisition`, and enters it.
   `Acquisition.acquire` first checks whether the `Asker` already holds this lock (`reentry.py`).
4. Client's thread: the `SessionPool` provides a session, which is a `LeaseHolder`. The first use grants its lease. From
   then on `KeepAlive` renews the lease in a background task, and a `LeaseDeadline` tracks how long the client can rely
   on it.
5. Client's thread: the template is cloned into a `Contender` with the key `report/<lease id>`. All threads that use the
   session would share that key, so the acquisition queues a `Claim` in the session's `Claims`, and waits until no other
   thread is using the key.
6. Client's thread: the acquisition creates an `Ownership`, whose `BlockScope` cancels the wait if the session is lost.
   `Contender.enter` puts the key, and the node responds once no older contender is left. If `wait` runs out first, the
   key is deleted again, and an `OwnerQuestion` finds out who holds the lock, for the error message.
7. Client's thread: the `Ownership` is marked as held. If it is still held a moment later, `KeyWatchers` starts a task
   that watches its key.
8. Caller's thread: `Entered.enter` returns the `Ownership`. `AcquirableLock` wraps it in a `BlockingLock`, which the
   program receives as `lock`, and records this use in a `Block`. The body of the `with` statement runs.
9. Client's thread, only if the lock is lost: `KeepAlive` finds the lease expired, or the watch finds the key deleted,
   and `Ownership.end` is called. The caller's thread cannot be cancelled, so `lock.lost` is set, and `lock.check()`
   raises from then on. `BlockingLock` also checks the `LeaseDeadline` itself, on the caller's thread, in case the
   client's thread is late.
10. Caller's thread: `AcquirableLock.__exit__` finds its `Block`, marks the `BlockingLock` as released, and blocks in
    `Entered.leave`.
11. Client's thread: `Acquisition.release` marks the `Ownership` as released. The `LeaseHolder` deletes the key, and
    then drops the `Claim`, which lets the next thread go ahead. If the delete fails, it is retried in the background
    (S26). The session stays open for the next lock.
12. Caller's thread: `__exit__` returns. If the lock was lost while the body ran, it raises `LockLost`, unless the body
    raised an unrelated exception.

The async client needs no second thread. Its `LockContext` calls `Acquisition.acquire` and `Acquisition.release` in the
caller's task, the program receives the `Ownership` itself (as a `Lock`), and a loss cancels the body.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Generic, cast

from coord.client.clock import boot_time
from coord.client.core.counters import Counters
from coord.client.core.retry import is_outage
from coord.client.driver import Driver
from coord.client.recipes.lease.deadline import LeaseDeadline, safety_margin_s
from coord.client.recipes.lease.holder import Holders, LeaseHolder, let_generators_close
from coord.client.recipes.lease.keys import TAKES_TURNS, claim_timeout_cause
from coord.client.recipes.lock.contender import Contender
from coord.client.recipes.lock.held import Asker, Terms
from coord.client.recipes.lock.reentry import (
    TakenByCaller,
    add_holder,
    block_to_reenter,
    holdings_of,
    reenter,
    remove_holder,
)
from coord.client.recipes.lock.timeouts import as_unreachable
from coord.client.recipes.locks.lock.multiple_names import confirm, enter_if_free
from coord.client.recipes.locks.lock.ownership import KeyWatchers, Ownership, OwnershipT
from coord.client.recipes.outages import why_unanswered
from coord.client.recipes.runner import run
from coord.client.recipes.waiting import WITHDRAW_S, WaitLimit, all_refuse, is_refused_before, no_endpoint_reached
from coord.client.steps import Outcome, Steps
from coord.errors import CoordError, LockTaken, LockTimeout, LockUnreachable
from coord.loops.loop import Event, Nursery, Scope
from coord.types import LeaseId

Kind = Callable[[LeaseHolder, Sequence[Contender]], OwnershipT]


class OwnerQuestion:
    """A background read that finds out who holds a lock, after a wait for that lock has timed out.

    It runs concurrently with the delete of the waiter's key. Unlike that delete, a read is not delayed by a slow disk.
    """

    def __init__(self, driver: Driver, nursery: Nursery, contender: Contender, timeout_s: float) -> None:
        self._driver = driver
        self._has_ended = driver.loop.event()
        self._owner: str | None = None
        nursery.start_soon(self._ask, contender, timeout_s)

    async def _ask(self, contender: Contender, timeout_s: float) -> None:
        try:
            with self._driver.loop.within(timeout_s), suppress(CoordError):
                self._owner = await run(self._driver, contender.describe_owner())
        finally:
            self._has_ended.set()

    async def answer(self) -> str | None:
        """Wait for the read, and return a description of the lock's holder.

        Return an empty string if nobody is ahead of the contender, or None if the read failed or timed out.
        """
        await self._has_ended.wait()
        return self._owner


class Acquisition(ABC, Generic[OwnershipT]):
    """One use of a lock by a task or a thread, from the start of the wait to the release.

    To save time, local work overlaps with the round trips. The cancel scope around the program's block is entered while
    the put of the key is in flight, and exited while the delete is in flight.
    """

    def __init__(
        self,
        driver: Driver,
        watchers: KeyWatchers,
        holders: Holders,
        kind: Kind[OwnershipT],
        terms: Terms,
        asker: Asker,
    ) -> None:
        self._driver = driver
        self._key_watchers = watchers
        self._holders = holders
        self._kind = kind
        self.terms = terms
        self.asker = asker
        self.held: OwnershipT | None = None
        self._contender = terms.templates[0]
        """The contender that this acquisition is waiting for, or waited for last. Timeout errors describe it. It is
        only a template until a session is chosen."""
        self._last_error: CoordError | None = None
        self._claims_as = asker.task
        self._is_released = False
        self._tries_once = terms.wait is not None and not terms.wait > 0
        self._began_at = driver.now()
        self._deadline = math.inf if terms.wait is None else self._began_at + terms.wait
        self._limit = WaitLimit(driver.core, self._deadline, self._began_at)
        self._extends_wait = not (terms.wait is None or self._tries_once or self._contender.asks_after_wait)
        """True if the wait lasts at least as long as one try takes."""
        if self._extends_wait and not all_refuse(driver.core):
            self._limit.note_progress(self._began_at)
        self._waiting: Scope | None = None
        self._has_tried: Event | None = None
        self._is_refused = False
        self._has_waited_here = False
        """True once this acquisition has had to queue behind another task or thread of this process."""
        # Only locks and semaphores count in the client's lock metrics. An election candidate or a queue consumer may
        # wait all day, which would distort the figures, so those get a throwaway `Counters`.
        self._counters = driver.core.counters if self._contender.given_name else Counters()

    async def acquire(self) -> OwnershipT:
        """Wait for the lock, and enter the cancel scope that is cancelled if the lock is lost."""
        if self._holders and (outer := await self._outer_block()) is not None:
            self.held = reenter(outer, self._kind, self.terms)
            return self.held
        try:
            held = self.held = await self._acquire()
        except BaseException as error:
            self._finish()
            if isinstance(error, CoordError) and is_outage(error):
                self._counters.lock_timeouts += 1
                raise as_unreachable(error) from error
            self._counters.lock_timeouts += isinstance(error, LockTimeout | LockUnreachable)
            raise
        finally:
            if self._has_tried is not None:
                self._has_tried.set()
            self._counters.lock_wait_s += (now := self._driver.now()) - self._began_at
        self._counters.locks_acquired += 1
        self._began_at = now
        held._add_end_callback(self._note_end)
        add_holder(self._holders, self.asker, held)
        return held

    async def release(self) -> None:
        """Release the lock, even if the caller is cancelled. A second call does nothing."""
        if self.held is not None and not self._is_released:
            self._is_released = True
            try:
                await self.held._release(self.terms.releases_in_background)
            finally:
                self._finish()

    async def __aenter__(self) -> OwnershipT:
        """Acquire the lock for the blocking client.

        The program's block runs in another thread, which cannot be cancelled from here, so the cancel scope is exited
        again at once.
        """
        owned = await self.acquire()
        owned._scope.leave()
        return owned

    async def __aexit__(self, *_: object) -> None:
        await self.release()

    @property
    def is_in_outage(self) -> bool:
        """True if a request of this acquisition has failed, because of an outage or a lost session, and is retried."""
        return (self._contender.outage or self._last_error) is not None

    @abstractmethod
    def _acquire(self) -> Awaitable[OwnershipT]:
        """Choose the session to use, and acquire the lock under it by calling `_acquire_in`."""

    def _finish(self) -> None:
        """Drop the bookkeeping for this acquisition, after a release or a failed wait. This is idempotent."""
        if self.held is not None:
            remove_holder(self._holders, self.asker, self.held)

    async def _outer_block(self) -> Ownership | None:
        """Return the lock that the caller already holds and may re-enter, or None if it must acquire normally.

        Raises `ValueError` if the caller would deadlock by waiting for a lock that it holds itself.
        """
        if not (holdings := holdings_of(self._holders, self.asker, self.terms)):
            return None
        if any(one.asker != self.asker for one in holdings):
            # The holder may be a task of an event loop that this thread has just closed. Check for closed loops now, so
            # that their locks are given up and do not look like a deadlock.
            self._driver.check_event_loops()
        await let_generators_close(self._driver.loop)
        holdings = holdings_of(self._holders, self.asker, self.terms)
        for acquired in (one.held for one in holdings if one.asker.is_acquire):
            # The caller itself took this lock earlier with `acquire()`, but may have handed it to another thread, which
            # will release it. So join the session's local queue under a new identity, to wait like any other thread
            # instead of being refused as the current holder.
            self._claims_as = self
            await acquired._confirm(WITHDRAW_S)
        return block_to_reenter(holdings, self.asker, self.terms)

    def _note_end(self) -> None:
        held = cast("OwnershipT", self.held)
        held._remove_end_callback(self._note_end)
        self._counters.lock_held_s += self._driver.now() - self._began_at
        self._counters.locks_lost += not (held._is_released or held._is_resigned)
        if self.asker.is_acquire and not self._is_released:
            # A lock taken by `acquire()` has no `with` block whose exit would clean up after a loss. Release it here,
            # or other threads of this process could wait for it forever.
            self._finish()
            held._session.nursery.start_soon(self._release_lost, held._session)

    async def _release_lost(self, session: LeaseHolder) -> None:
        if session.is_lost:
            # S24: the release may lead to the revocation of the lease, which frees the lock for others. Wait out the
            # lease's safety margin first, so that the thread that held the lock has time to stop.
            await self._driver.loop.sleep(safety_margin_s(session.ttl_s))
        await self.release()

    # -- waiting for the lock

    async def _acquire_in(self, session: LeaseHolder, shared: object) -> OwnershipT:
        session.check()
        contenders = [template.clone(session.lease_deadline) for template in self.terms.templates]
        self._contender = contenders[0]
        if not await self._claim(session, shared):
            raise await self._timeout_behind(session)
        owned = self._kind(session, contenders)
        session.dependents[owned] = None
        is_owner = error = None
        try:
            if self.terms.wait is None:
                is_owner = await self._contend(owned, owned._scope.enter)
            else:
                owned._scope.enter()
                with self._wait_for_cluster(session):
                    is_owner = await self._contend(owned, None)
                if is_owner is None and self._contender.asks_after_wait and not self._tries_once:
                    self._tries_once = True
                    with self._wait_for_cluster(session):
                        is_owner = await self._contend(owned, None)
                if is_owner is None:
                    self._raise_if_refused()
        except BaseException as raised:
            error = owned._scope.leave_with(raised)
        if error is not None:
            await owned._release(timeout_s=self._withdraw_s)
            raise error
        if not is_owner:
            raise await self._withdraw(owned, was_behind=is_owner is not None or self._limit.has_just_seen_rival)
        owned._mark_held()
        self._key_watchers.add(owned)
        return owned

    async def _claim(self, session: LeaseHolder, shared: object) -> bool:
        """Wait until no other task of the session uses the contender's key. Return False if the wait times out."""
        deadline = self._deadline
        if session._claims.is_being_freed(self._contender.key):
            # Only the delete of the previous user's key is still pending, and no task of this session holds the lock.
            # Waiting for that delete is part of a try, so even `wait=0` does it.
            freed_at = self._driver.now() + self._driver.cleanup_timeout_s
            deadline = self._limit.ends_at if self._extends_wait else max(deadline, freed_at)
        if (first := session._claims.first(self._contender.key)) is not None and first.task != self._claims_as:
            self._has_waited_here = True
        try:
            await session.claim(self._contender, shared, deadline, self._claims_as)
        except LockTimeout:
            return False
        return True

    def _contend(self, owned: OwnershipT, enter_scope: Callable[[], object] | None) -> Awaitable[bool]:
        if len(owned._contenders) == 1:
            steps = owned._contender.enter(tries_once=self._tries_once)
            return self._run(steps, enter_scope)
        if enter_scope is not None:
            enter_scope()
        return self._contend_for_several(owned)

    def _run(self, steps: Steps[Outcome], when_sent: Callable[[], object] | None = None) -> Awaitable[Outcome]:
        when_answered = self._note_answer if self._extends_wait else None
        return run(self._driver, steps, when_sent=when_sent, when_answered=when_answered)

    def _note_answer(self) -> None:
        """Move the end of the wait, because the cluster has answered a request that is part of it."""
        if self._contender.has_waited:
            self._limit.note_rival(self._driver.now())
        else:
            self._limit.note_progress(self._driver.now())
        cast("Scope", self._waiting).deadline = self._limit.ends_at

    async def _contend_for_several(self, owned: OwnershipT) -> bool:
        """Acquire a lock with several names. Return False if a name is not obtained in time.

        The caller has already claimed the first name within the session. If all names are free, one transaction takes
        them. Otherwise they are taken one by one, in order.
        """
        session = owned._session
        first, *others = owned._contenders
        if session._claims.join_if_free(others, self._claims_as):
            if await self._run(enter_if_free(owned._contenders, self._tries_once)):
                return True
            # Not all names of the lock were free, so they must be taken one by one. First give up the local
            # reservations of the later names. A reservation blocks the session's other tasks, so holding one out of
            # order could cause a deadlock.
            for contender in others:
                session.unclaim(contender)
        for contender in owned._contenders:
            self._contender = contender
            if contender is not first and not await self._claim(session, TAKES_TURNS):
                return False
            if not await self._run(contender.enter(tries_once=self._tries_once)):
                return False
        await self._run(confirm(owned._contenders, self._tries_once))
        return True

    def _wait_for_cluster(self, session: LeaseHolder) -> Scope:
        """Return a cancel scope that limits a wait for the cluster to the caller's `wait`.

        With `wait=0` the scope has no deadline, so the single attempt gets the normal request timeout. It is cancelled
        early only if no endpoint accepts a connection.
        """
        is_open = self._tries_once and not self._is_refused
        if is_open and self._has_tried is None:
            self._has_tried = self._driver.loop.event()
            session.nursery.start_soon(self._end_try_if_refused, self._has_tried)
        self._waiting = self._driver.loop.scope(deadline=math.inf if is_open else self._limit.ends_at)
        return self._waiting

    async def _end_try_if_refused(self, has_tried: Event) -> None:
        self._is_refused = await is_refused_before(self._driver, has_tried)
        if self._is_refused:
            cast("Scope", self._waiting).cancel()

    def _raise_if_refused(self) -> None:
        if self._is_refused:
            raise no_endpoint_reached(self._driver, self._began_at)

    # -- after a timeout: deciding whether the lock was taken or the cluster was unreachable

    @property
    def _withdraw_s(self) -> float:
        # A queue item or a job run may have been claimed just as the wait ended. If the session ends before it is
        # handed back, it counts as a failed attempt. So that gets the longer cleanup timeout, provided that the client
        # is connected.
        is_work = self._contender.may_have_work and self._driver.core.active is not None
        return self._driver.cleanup_timeout_s if is_work else self._overrun_s

    @property
    def _overrun_s(self) -> float:
        """How long the caller may still be kept waiting."""
        return self._limit.withdraw_s(self._driver.now())

    def _ask_for_owner(self, nursery: Nursery, contender: Contender) -> OwnerQuestion:
        driver = self._driver
        timeout_s = driver.cleanup_timeout_s if self._tries_once and driver.core.active is not None else self._overrun_s
        return OwnerQuestion(driver, nursery, contender, timeout_s)

    async def _withdraw(self, owned: OwnershipT, *, was_behind: bool) -> CoordError:
        """Delete the keys of a wait that did not get the lock, and return the error to raise.

        `was_behind` is True if the attempt itself reported failure, normally because others were ahead. It is False if
        the wait was cancelled, as at its deadline.
        """
        session = owned._session
        contender = self._contender
        core = self._driver.core
        has_turn = session._claims.has_key(contender)
        # With many local waiters, a task often reaches the front just before its deadline, and then finds nobody ahead.
        # Remember that it did wait for others, so that the timeout is reported as contention and not as an outage.
        has_waited = self._has_waited_here or any(one.has_waited for one in owned._contenders)
        needs_owner = has_turn and not session.is_lost and not contender.asks_after_wait
        question = self._ask_for_owner(session.nursery, contender) if needs_owner else None
        is_removed = await owned._release(timeout_s=self._withdraw_s)
        if not has_turn and not session.is_lost:
            return await self._timeout_behind(session)
        owner = None if question is None else await question.answer()
        session._require_open_client()
        session.check()
        # After a wait for a lock has timed out, the cluster counts as responsive if it confirmed the delete of the
        # waiter's key in time. It also does if the round trip is so long that a confirmation within `WITHDRAW_S` could
        # not be expected.
        is_too_far_to_confirm = 2 * core.round_trip_s > WITHDRAW_S
        is_responsive = core.active is not None and (is_removed or is_too_far_to_confirm) and not contender.outage
        has_seen_rival = was_behind or bool(owner)
        if has_seen_rival or (is_responsive and has_waited):
            return self._timeout(contender.taken, contender.outage or owner)
        return self._timeout(LockUnreachable, contender.outage or why_unanswered(core))

    async def _timeout_behind(self, session: LeaseHolder) -> CoordError:
        """Return the error for a wait that timed out while it was queued behind another task of the same session."""
        cause = claim_timeout_cause(session._claims, self._contender)
        first = session._claims.first(self._contender.key)
        ahead = self._contender if first is None else cast("Contender", first.claimant)
        is_leaving = first is not None and first.is_pending_delete
        if ahead.is_owner and not is_leaving:
            return self._timeout(LockTaken, cause)

        def withdraws() -> bool:
            return is_leaving and not ahead.is_owner and session._claims.first(self._contender.key) is first

        # If no other local task was ever ahead in the wait for this lock, the caller was only waiting for the delete of
        # its own earlier key. Then a slow cluster caused the timeout, and not contention.
        is_stuck = ahead.outage is not None or not self._has_waited_here
        return await self._timeout_behind_waiter(session.nursery, cause, withdraws, is_stuck=is_stuck)

    async def _timeout_behind_waiter(
        self, nursery: Nursery, cause: str, withdraws: Callable[[], bool] = bool, *, is_stuck: bool
    ) -> CoordError:
        """Return the error for a wait that timed out behind local tasks that do not hold the lock either.

        Those tasks wait either for a holder elsewhere (`LockTaken`) or for an unresponsive cluster (`LockUnreachable`).
        A read of the current holder decides which. `is_stuck` says that the cluster is already suspected, and
        `withdraws` returns whether the task ahead is still deleting its key.
        """
        bystander = self._contender.clone(LeaseDeadline(boot_time, LeaseId(0)))
        ends_at = self._driver.now() + self._overrun_s
        owner = await self._ask_for_owner(nursery, bystander).answer()
        # Nobody holds the lock, but the local task ahead of this one has given up too, and is still deleting its key.
        # That write takes longer than the read that looked up the holder, so give it a moment before concluding that
        # the cluster is unresponsive.
        while owner == "" and withdraws() and self._driver.now() < ends_at:
            await self._driver.loop.sleep(WITHDRAW_S / 30)
        if owner or (owner is not None and not is_stuck and not withdraws()):
            return self._timeout(LockTaken, cause)
        return self._timeout(LockUnreachable, f"{cause}; {why_unanswered(self._driver.core)}")

    def _timeout(self, kind: type[LockTimeout | LockUnreachable], cause: object) -> CoordError:
        if kind is LockTaken and any(one.is_held for one in holdings_of(self._holders, self.asker, self.terms)):
            kind = TakenByCaller
            cause = "this thread already acquired it with acquire(), and it has not been released"
        text = f"{self._contender.name} was not acquired within {self.terms.wait:g} s"
        return kind(f"{text}: {cause}" if cause else text)


class SessionAcquisition(Acquisition[OwnershipT]):
    """Acquires a lock or a leadership under a session that the program opened itself, rather than a pooled one."""

    def __init__(
        self, session: LeaseHolder, watchers: KeyWatchers, kind: Kind[OwnershipT], terms: Terms, asker: Asker
    ) -> None:
        super().__init__(session.driver, watchers, session._holders, kind, terms, asker)
        self._session = session

    def _acquire(self) -> Awaitable[OwnershipT]:
        return self._acquire_in(self._session, TAKES_TURNS if self._contender.is_exclusive else self.terms.origin)
