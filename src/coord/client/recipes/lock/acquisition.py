"""Waits for a lock: first for the turn at the session's key, and then, with the contender, at the node.

Both clients run this code on their event loop. `Acquisition` has the wait. `SessionAcquisition` uses a session of the
program, and `PooledAcquisition` in `session_pool.py` one of the client's own.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import cast

from coord.client.clock import boot_time
from coord.client.core.counters import Counters
from coord.client.core.retry import is_outage
from coord.client.driver import Driver
from coord.client.recipes.lease.deadline import LeaseDeadline, safety_margin_s
from coord.client.recipes.lease.holder import Holders, LeaseHolder
from coord.client.recipes.lease.keys import TAKES_TURNS, let_generators_close
from coord.client.recipes.lock.contender import Asker, Contender, Terms, confirm, enter_if_free
from coord.client.recipes.lock.held import HeldOnLoop, KeyWatchers
from coord.client.recipes.lock.reentry import block_to_reenter, holdings_of, reenter
from coord.client.recipes.lock.timeouts import WITHDRAW_S, OwnerQuestion, WaitLimit, as_unreachable, is_taken
from coord.client.recipes.outages import why_unanswered
from coord.client.recipes.runner import all_refuse, is_refused_before, no_endpoint_reached, run
from coord.client.steps import Steps
from coord.errors import (
    CoordError,
    LockTaken,
    LockTimeout,
    LockUnreachable,
    TakenByCaller,
)
from coord.loops.loop import Event, Nursery, Scope
from coord.types import LeaseId

type HeldFactory = Callable[[LeaseHolder, Sequence[Contender]], HeldOnLoop]
"""Makes the object that stands for the lock while it is held: a `HeldOnLoop`, or one of a subclass."""


class Acquisition(ABC):
    """One use of a lock by a task or a thread, from the start of the wait to the release.

    To save time, local work overlaps with the round trips. The cancel scope around the program's block is entered while
    the put of the key is in flight, and exited while the delete is in flight.
    """

    def __init__(
        self,
        driver: Driver,
        watchers: KeyWatchers,
        holders: Holders,
        make_held: HeldFactory,
        terms: Terms,
        asker: Asker,
    ) -> None:
        self._driver = driver
        self._key_watchers = watchers
        self._holders = holders
        self._make_held = make_held
        self.terms = terms
        self.asker = asker
        self.held: HeldOnLoop | None = None
        self._contender = terms.templates[0]
        """The contender that this acquisition is waiting for, or waited for last. Timeout errors describe it. It is
        only a template until a session is chosen."""
        self._last_error: CoordError | None = None
        self._reserves_as = asker.task
        self._holder_keys: Sequence[tuple[object, bytes]] = ()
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

    async def acquire(self) -> HeldOnLoop:
        """Wait for the lock, and enter the cancel scope that is cancelled if the lock is lost."""
        if self._holders and (outer := await self._outer_block()) is not None:
            self.held = reenter(outer, self._make_held, self.terms)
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
        held.add_end_callback(self._note_end)
        self._add_holder(held)
        return held

    async def release(self) -> None:
        """Release the lock, even if the caller is cancelled. A second call does nothing."""
        if self.held is not None and not self._is_released:
            self._is_released = True
            try:
                await self.held.release(self.terms.releases_in_background)
            finally:
                self._finish()

    async def __aenter__(self) -> HeldOnLoop:
        """Acquire the lock for the blocking client.

        The program's block runs in another thread, which cannot be cancelled from here, so the cancel scope is exited
        again at once.
        """
        held = await self.acquire()
        held.scope.leave()
        return held

    async def __aexit__(self, *_: object) -> None:
        await self.release()

    @property
    def is_in_outage(self) -> bool:
        """True if a request of this acquisition has failed, because of an outage or a lost session, and is retried."""
        return (self._contender.outage or self._last_error) is not None

    @abstractmethod
    def _acquire(self) -> Awaitable[HeldOnLoop]:
        """Choose the session to use, and acquire the lock under it by calling `_acquire_in`."""

    def _add_holder(self, held: HeldOnLoop) -> None:
        """Record who holds the lock, so that `reentry.py` notices if the same task or thread asks for it again."""
        # Leave out queue claims and job runs, which use subclasses of `Contender`. They are not subject to re-entry
        # checks: for example, a session may hold many claims on one queue.
        roots = [one.root for one in held.contenders if type(one) is Contender]
        tasks = self.asker.task, self.asker.beside
        self._holder_keys = [(task, root) for task in tasks if task is not None for root in roots]
        for key in self._holder_keys:
            self._holders.setdefault(key, {})[held] = self.asker

    def _finish(self) -> None:
        """Drop the bookkeeping for this acquisition, after a release or a failed wait. This is idempotent."""
        for key in self._holder_keys:
            if self._holders.get(key, {}).pop(self.held, None) and not self._holders[key]:
                del self._holders[key]

    async def _outer_block(self) -> HeldOnLoop | None:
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
            self._reserves_as = self
            await acquired.confirm(WITHDRAW_S)
        return block_to_reenter(holdings, self.asker, self.terms)

    def _note_end(self) -> None:
        held = cast("HeldOnLoop", self.held)
        held.remove_end_callback(self._note_end)
        self._counters.lock_held_s += self._driver.now() - self._began_at
        self._counters.locks_lost += not (held.is_released or held.is_resigned)
        if self.asker.is_acquire and not self._is_released:
            # A lock taken by `acquire()` has no `with` block whose exit would clean up after a loss. Release it here,
            # or other threads of this process could wait for it forever.
            self._finish()
            held.session.nursery.start_soon(self._release_lost, held.session)

    async def _release_lost(self, session: LeaseHolder) -> None:
        if session.lease_deadline.is_lost:
            # S24: the release may lead to the revocation of the lease, which frees the lock for others. Wait out the
            # lease's safety margin first, so that the thread that held the lock has time to stop.
            await self._driver.loop.sleep(safety_margin_s(session.lease_deadline.ttl_s))
        await self.release()

    # -- waiting for the lock

    async def _acquire_in(self, session: LeaseHolder, shared: object) -> HeldOnLoop:
        session.lease_deadline.check()
        contenders = [template.clone(session.lease_deadline) for template in self.terms.templates]
        self._contender = contenders[0]
        if not await self._reserve(session, shared):
            raise await self._timeout_behind(session)
        held = self._make_held(session, contenders)
        session.dependents[held] = None
        is_owner = error = None
        try:
            if self.terms.wait is None:
                is_owner = await self._contend(held, held.scope.enter)
            else:
                held.scope.enter()
                with self._wait_for_cluster(session):
                    is_owner = await self._contend(held, None)
                if is_owner is None and self._contender.asks_after_wait and not self._tries_once:
                    self._tries_once = True
                    with self._wait_for_cluster(session):
                        is_owner = await self._contend(held, None)
                if is_owner is None:
                    self._raise_if_refused()
        except BaseException as raised:
            error = held.scope.leave_with(raised)
        if error is not None:
            await held.release(timeout_s=self._withdraw_s)
            raise error
        if not is_owner:
            raise await self._withdraw(held, was_behind=is_owner is not None or self._limit.has_just_seen_rival)
        held.mark_held()
        self._key_watchers.add(held)
        return held

    async def _reserve(self, session: LeaseHolder, shared: object) -> bool:
        """Wait until no other task of the session uses the contender's key. Return False if the wait times out."""
        deadline = self._deadline
        if session.keys.reservations.is_being_freed(self._contender.key):
            # Only the delete of the previous user's key is still pending, and no task of this session holds the lock.
            # Waiting for that delete is part of a try, so even `wait=0` does it.
            freed_at = self._driver.now() + self._driver.cleanup_timeout_s
            deadline = self._limit.ends_at if self._extends_wait else max(deadline, freed_at)
        if (
            first := session.keys.reservations.first(self._contender.key)
        ) is not None and first.task != self._reserves_as:
            self._has_waited_here = True
        try:
            await session.keys.reserve(self._contender, shared, deadline, self._reserves_as)
        except LockTimeout:
            return False
        return True

    def _contend(self, held: HeldOnLoop, enter_scope: Callable[[], object] | None) -> Awaitable[bool]:
        if len(held.contenders) == 1:
            steps = held.contender.enter(tries_once=self._tries_once)
            return self._run(steps, enter_scope)
        if enter_scope is not None:
            enter_scope()
        return self._contend_for_several(held)

    def _run[Outcome](self, steps: Steps[Outcome], when_sent: Callable[[], object] | None = None) -> Awaitable[Outcome]:
        when_answered = self._note_answer if self._extends_wait else None
        return run(self._driver, steps, when_sent=when_sent, when_answered=when_answered)

    def _note_answer(self) -> None:
        """Move the end of the wait, because the cluster has answered a request that is part of it."""
        if self._contender.has_waited:
            self._limit.note_rival(self._driver.now())
        else:
            self._limit.note_progress(self._driver.now())
        cast("Scope", self._waiting).deadline = self._limit.ends_at

    async def _contend_for_several(self, held: HeldOnLoop) -> bool:
        """Acquire a lock with several names. Return False if a name is not obtained in time.

        The caller has already reserved the first name within the session. If all names are free, one transaction takes
        them. Otherwise they are taken one by one, in order.
        """
        session = held.session
        first, *others = held.contenders
        if session.keys.reservations.join_if_free(others, self._reserves_as):
            if await self._run(enter_if_free(held.contenders, self._tries_once)):
                return True
            # Not all names of the lock were free, so they must be taken one by one. First give up the local
            # reservations of the later names. A reservation blocks the session's other tasks, so holding one out of
            # order could cause a deadlock.
            for contender in others:
                session.keys.reservations.leave(contender)
        for contender in held.contenders:
            self._contender = contender
            if contender is not first and not await self._reserve(session, TAKES_TURNS):
                return False
            if not await self._run(contender.enter(tries_once=self._tries_once)):
                return False
        await self._run(confirm(held.contenders, self._tries_once))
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

    # -- after a timeout: withdrawing, and gathering the facts for `is_taken`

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

    async def _withdraw(self, held: HeldOnLoop, *, was_behind: bool) -> CoordError:
        """Delete the keys of a wait that did not get the lock, and return the error to raise.

        `was_behind` is True if the attempt itself reported failure, normally because others were ahead. It is False if
        the wait was cancelled, as at its deadline.
        """
        session = held.session
        contender = self._contender
        core = self._driver.core
        has_turn = session.keys.reservations.has_key(contender)
        # With many local waiters, a task often reaches the front just before its deadline, and then finds nobody ahead.
        # Remember that it did wait for others, so that the timeout is reported as contention and not as an outage.
        has_waited = self._has_waited_here or any(one.has_waited for one in held.contenders)
        needs_owner = has_turn and not session.lease_deadline.is_lost and not contender.asks_after_wait
        question = self._ask_for_owner(session.nursery, contender) if needs_owner else None
        is_removed = await held.release(timeout_s=self._withdraw_s)
        if not has_turn and not session.lease_deadline.is_lost:
            return await self._timeout_behind(session)
        owner = None if question is None else await question.answer()
        session.require_open_client()
        session.lease_deadline.check()
        if is_taken(
            has_seen_rival=was_behind or bool(owner),
            has_waited=has_waited,
            has_answered=is_removed,
            suspects_outage=core.active is None or bool(contender.outage),
            round_trip_s=core.round_trip_s,
        ):
            return self._timeout(contender.taken, contender.outage or owner)
        return self._timeout(LockUnreachable, contender.outage or why_unanswered(core))

    async def _timeout_behind(self, session: LeaseHolder) -> CoordError:
        """Return the error for a wait that timed out while it was queued behind another task of the same session."""
        cause = session.keys.reservations.timeout_cause(self._contender)
        first = session.keys.reservations.first(self._contender.key)
        ahead = self._contender if first is None else cast("Contender", first.reserver)
        is_leaving = first is not None and first.is_pending_delete
        if ahead.is_owner and not is_leaving:
            return self._timeout(LockTaken, cause)

        def withdraws() -> bool:
            return is_leaving and not ahead.is_owner and session.keys.reservations.first(self._contender.key) is first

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
        has_answered = owner is not None and not withdraws()
        if is_taken(has_seen_rival=bool(owner), has_waited=True, has_answered=has_answered, suspects_outage=is_stuck):
            return self._timeout(LockTaken, cause)
        return self._timeout(LockUnreachable, f"{cause}; {why_unanswered(self._driver.core)}")

    def _timeout(self, kind: type[LockTimeout | LockUnreachable], cause: object) -> CoordError:
        if kind is LockTaken and any(one.is_held for one in holdings_of(self._holders, self.asker, self.terms)):
            kind = TakenByCaller
            cause = "this thread already acquired it with acquire(), and it has not been released"
        text = f"{self._contender.name} was not acquired within {self.terms.wait:g} s"
        return kind(f"{text}: {cause}" if cause else text)


class SessionAcquisition(Acquisition):
    """Acquires a lock or a leadership under a session that the program opened itself, rather than a pooled one."""

    def __init__(
        self, session: LeaseHolder, watchers: KeyWatchers, make_held: HeldFactory, terms: Terms, asker: Asker
    ) -> None:
        super().__init__(session.driver, watchers, session.holders, make_held, terms, asker)
        self._session = session

    def _acquire(self) -> Awaitable[HeldOnLoop]:
        return self._acquire_in(self._session, TAKES_TURNS if self._contender.is_exclusive else self.terms.origin)
