"""Takes and releases a lock or a leadership. Both clients run this on their event loop."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, Generic, cast

from coord.client.clock import boot_time
from coord.client.core.counters import Counters
from coord.client.core.retry import is_outage, unreachable
from coord.client.driver import Driver
from coord.client.recipes.locks.lease.aio import Holders, LeaseHolder, let_generators_close
from coord.client.recipes.locks.lease.claims import TAKES_TURNS, claim_timeout_cause
from coord.client.recipes.locks.lease.deadline import LeaseDeadline, margin_s
from coord.client.recipes.locks.lock.multiple_names import confirm, enter_if_free
from coord.client.recipes.locks.lock.ownership import KeyWatchers, Owned, Ownership
from coord.client.recipes.locks.lock.reentry import (
    TakenByCaller,
    add_holder,
    block_to_reenter,
    holdings_of,
    reenter,
    remove_holder,
)
from coord.client.recipes.locks.lock.state import Asker, Terms
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.locks.lock.unreachable import as_unreachable, warn_of_unreachable
from coord.client.recipes.outages import why_unanswered
from coord.client.recipes.runner.aio import run
from coord.client.steps import RETRY_S
from coord.errors import CoordError, LockTaken, LockTimeout, LockUnreachable
from coord.runtime.loop import Event, Nursery, Scope
from coord.types import LeaseId

Kind = Callable[[LeaseHolder, Sequence[Contender]], Owned]
REFUSED_S: Final = 1.2
"""A single try ends after this time if every endpoint refuses. A node that restarts may be back by then."""
WITHDRAW_S: Final = 0.3
"""S26: a wait that has ended gives the cluster this time to remove its key, and to say who has the lock."""


class OwnerQuestion:
    """Asks who has a name. It is a read, which a slow disk does not delay, and runs beside the removal of a key."""

    def __init__(self, driver: Driver, nursery: Nursery, contender: Contender, tries_once: bool) -> None:
        self._driver = driver
        self._has_ended = driver.loop.event()
        self._owner: str | None = None
        timeout_s = driver.cleanup_timeout_s if tries_once and driver.core.active is not None else WITHDRAW_S
        nursery.start_soon(self._ask, contender, timeout_s)

    async def _ask(self, contender: Contender, timeout_s: float) -> None:
        try:
            with self._driver.loop.within(timeout_s), suppress(CoordError):
                self._owner = await run(self._driver, contender.describe_owner())
        finally:
            self._has_ended.set()

    async def answer(self) -> str | None:
        """Return who has the name, an empty string if nobody is in the way, or None without an answer."""
        await self._has_ended.wait()
        return self._owner


class Acquisition(ABC, Generic[Owned]):
    """One use of a lock by a task or a thread, from its first wait to its release.

    To save time, the block's scope is entered while the contender's key is on its way, and left while the removal is.
    """

    def __init__(
        self, driver: Driver, watchers: KeyWatchers, holders: Holders, kind: Kind[Owned], terms: Terms, asker: Asker
    ) -> None:
        self._driver = driver
        self._key_watchers = watchers
        self._holders = holders
        self._kind = kind
        self.terms = terms
        self.asker = asker
        self.held: Owned | None = None
        self._contender = terms.templates[0]
        """The one that was awaited last."""
        self._last_error: CoordError | None = None
        self._claims_as = asker.task
        self._is_released = False
        self._tries_once = terms.wait is not None and not terms.wait > 0
        self._began_at = driver.now()
        self._deadline = math.inf if terms.wait is None else self._began_at + terms.wait
        self._waiting: Scope | None = None
        self._has_tried: Event | None = None
        self._is_refused = False
        self._has_waited_here = False
        """True once another task of this process was ahead."""
        # A campaign or a claim may wait all day, and would hide the locks among the figures.
        self._counters = driver.core.counters if self._contender.given_name else Counters()

    async def acquire(self) -> Owned:
        """Wait for the lock, and enter the scope that its loss cancels."""
        if self._holders and (outer := await self._outer_block()) is not None:
            self.held = reenter(outer, self._kind, self.terms)
            return self.held
        try:
            held = self.held = await self._acquire()
        except BaseException as error:
            self._finish()
            # To a claim or a run, a `LockTimeout` of a single try means that there is nothing to do.
            if isinstance(error, CoordError) and is_outage(error) and type(self._contender) is Contender:
                self._counters.lock_timeouts += 1
                warn_of_unreachable(error)
                raise as_unreachable(error) from error
            if isinstance(error, LockUnreachable):
                warn_of_unreachable(error)
            self._counters.lock_timeouts += isinstance(error, LockTimeout)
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
        """Release the lock, also if the caller is cancelled. A second call does nothing."""
        if self.held is not None and not self._is_released:
            self._is_released = True
            try:
                await self.held._release(self.terms.releases_in_background)
            finally:
                self._finish()

    async def __aenter__(self) -> Owned:
        """Acquire it for a block that runs in another thread, and so has no use for the scope."""
        owned = await self.acquire()
        owned._scope.leave()
        return owned

    async def __aexit__(self, *_: object) -> None:
        await self.release()

    @property
    def is_in_outage(self) -> bool:
        """True if its last call has failed."""
        return (self._contender.outage or self._last_error) is not None

    @abstractmethod
    def _acquire(self) -> Awaitable[Owned]:
        """Choose a session, and call `_acquire_in`."""

    def _finish(self) -> None:
        """Clean up after a block that has ended, or has not got its lock. It can be repeated."""
        if self.held is not None:
            remove_holder(self._holders, self.asker, self.held)

    async def _outer_block(self) -> Ownership | None:
        """Return the lock that the task enters again, if any. Raises `ValueError` if it would wait for itself."""
        if not (holdings := holdings_of(self._holders, self.asker, self.terms)):
            return None
        if any(one.asker != self.asker for one in holdings):
            self._driver.check_event_loops()  # the holder may be a task of a loop that this thread has just closed
        await let_generators_close(self._driver.loop)
        holdings = holdings_of(self._holders, self.asker, self.terms)
        for acquired in (one.held for one in holdings if one.asker.is_acquire):
            self._claims_as = self  # another thread may have the lock by now, so this one waits like any other
            await acquired._confirm(WITHDRAW_S)
        return block_to_reenter(holdings, self.asker, self.terms)

    def _note_end(self) -> None:
        held = cast("Owned", self.held)
        held._remove_end_callback(self._note_end)
        self._counters.lock_held_s += self._driver.now() - self._began_at
        self._counters.locks_lost += not (held._is_released or held._is_resigned)
        if self.asker.is_acquire and not self._is_released:
            # It has no block whose end would let the next thread have the name.
            self._finish()
            held._session.nursery.start_soon(self._release_lost, held._session)

    async def _release_lost(self, session: LeaseHolder) -> None:
        if session.is_lost:
            # S24: the release may revoke the lease, and the lock's thread needs this margin to stop.
            await self._driver.loop.sleep(margin_s(session.ttl_s))
        await self.release()

    # -- waiting

    async def _acquire_in(self, session: LeaseHolder, shared: object) -> Owned:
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
                if is_owner is None:
                    self._raise_if_refused()
        except BaseException as raised:
            error = owned._scope.leave_with(raised)
        if error is not None:
            await owned._release(timeout_s=self._withdraw_s)
            raise error
        if not is_owner:
            raise await self._withdraw(owned, was_behind=is_owner is not None)
        owned._mark_held()
        self._key_watchers.add(owned)
        return owned

    async def _claim(self, session: LeaseHolder, shared: object) -> bool:
        """Wait for the session's other tasks. Return False at the deadline."""
        deadline = self._deadline
        if self._tries_once and session._claims.is_being_freed(self._contender.key):
            deadline = self._driver.now() + self._driver.cleanup_timeout_s  # nobody here has the lock
        if (first := session._claims.first(self._contender.key)) is not None and first.task != self._claims_as:
            self._has_waited_here = True
        try:
            await session.claim(self._contender, shared, deadline, self._claims_as)
        except LockTimeout:
            return False
        return True

    def _contend(self, owned: Owned, enter_scope: Callable[[], object] | None) -> Awaitable[bool]:
        if len(owned._contenders) == 1:
            steps = owned._contender.enter(tries_once=self._tries_once, on_node=self._driver.core.has_lock_wait)
            return run(self._driver, steps, when_sent=enter_scope)
        if enter_scope is not None:
            enter_scope()
        return self._contend_for_several(owned)

    async def _contend_for_several(self, owned: Owned) -> bool:
        """Take several names, of which the task has claimed the first."""
        session = owned._session
        driver = self._driver
        first, *others = owned._contenders
        if session._claims.join_if_free(others, self._claims_as):
            if await run(driver, enter_if_free(owned._contenders, self._tries_once)):
                return True
            # A claim keeps this process's other tasks out. So claims too must follow the order of the names.
            for contender in others:
                session.unclaim(contender)
        for contender in owned._contenders:
            self._contender = contender
            if contender is not first and not await self._claim(session, TAKES_TURNS):
                return False
            if not await run(driver, contender.enter(tries_once=self._tries_once, on_node=driver.core.has_lock_wait)):
                return False
        await run(driver, confirm(owned._contenders, self._tries_once))
        return True

    def _wait_for_cluster(self, session: LeaseHolder) -> Scope:
        """Return a scope that ends with `wait`. A single try lasts as a plain call does, unless it is refused."""
        is_open = self._tries_once and not self._is_refused
        if is_open and self._has_tried is None:
            self._has_tried = self._driver.loop.event()
            session.nursery.start_soon(self._end_try_if_refused, self._has_tried)
        self._waiting = self._driver.loop.scope(deadline=math.inf if is_open else self._deadline)
        return self._waiting

    async def _end_try_if_refused(self, has_tried: Event) -> None:
        core = self._driver.core
        pause_s = REFUSED_S
        while not self._is_refused:
            with self._driver.loop.within(pause_s):
                await has_tried.wait()
                return
            self._is_refused = core.active is None and all(map(core.rotation.has_failed, core.rotation.targets))
            pause_s = RETRY_S
        if self._waiting is not None:
            self._waiting.cancel()

    def _raise_if_refused(self) -> None:
        if self._is_refused:
            raise self._no_endpoint_reached()

    def _no_endpoint_reached(self) -> CoordError:
        # A wait that is longer than one call may have had a connection at first.
        waited_s = min(round(self._driver.now() - self._began_at, 2), self._driver.timeout)
        return unreachable(waited_s, self._driver.core.rotation)

    # -- telling a taken lock from an outage

    @property
    def _withdraw_s(self) -> float:
        # An item or a run may have been taken just now. It counts as failed if the session ends before its return.
        is_work = type(self._contender) is not Contender and self._driver.core.active is not None
        return self._driver.cleanup_timeout_s if is_work else WITHDRAW_S

    async def _withdraw(self, owned: Owned, *, was_behind: bool) -> CoordError:
        """Remove the keys of a wait that has ended, and return its error. `was_behind` is the answer to a try."""
        session = owned._session
        contender = self._contender
        core = self._driver.core
        has_turn = session._claims.has_key(contender)
        # In a long queue, its turn often comes just before the deadline. Nobody is ahead then, but somebody was.
        has_waited = self._has_waited_here or any(one.has_waited for one in owned._contenders)
        question = (
            OwnerQuestion(self._driver, session.nursery, contender, self._tries_once)
            if has_turn and not session.is_lost
            else None
        )
        is_removed = await owned._release(timeout_s=self._withdraw_s)
        if not has_turn and not session.is_lost:
            return await self._timeout_behind(session)
        owner = None if question is None else await question.answer()
        session._require_open_client()
        session.check()
        # A cluster that is far away cannot confirm in time what it has said before.
        answers = core.active is not None and (is_removed or 2 * core.round_trip_s > WITHDRAW_S)
        if was_behind or owner or (answers and (has_waited or contender.taken is LockTimeout) and not contender.outage):
            return self._timeout(contender.taken, contender.outage or owner)
        return self._timeout(LockUnreachable, contender.outage or why_unanswered(core))

    async def _timeout_behind(self, session: LeaseHolder) -> LockTimeout:
        """Return the error of a wait that has ended behind another task of the session."""
        cause = claim_timeout_cause(session._claims, self._contender)
        first = session._claims.first(self._contender.key)
        ahead = self._contender if first is None else cast("Contender", first.claimant)
        is_leaving = first is not None and first.is_pending_delete
        if ahead.is_owner and not is_leaving:
            return self._timeout(LockTaken, cause)

        def withdraws() -> bool:
            return is_leaving and not ahead.is_owner and session._claims.first(self._contender.key) is first

        # Behind the removal of its own earlier key, it has waited for the cluster alone.
        is_stuck = ahead.outage is not None or not self._has_waited_here
        return await self._timeout_behind_waiter(session.nursery, cause, withdraws, is_stuck=is_stuck)

    async def _timeout_behind_waiter(
        self, nursery: Nursery, cause: str, withdraws: Callable[[], bool] = bool, *, is_stuck: bool
    ) -> LockTimeout:
        """Return the error of a wait behind tasks that wait themselves, for a holder or else for the cluster."""
        bystander = self._contender.clone(LeaseDeadline(boot_time, LeaseId(0)))
        ends_at = self._driver.now() + WITHDRAW_S
        owner = await OwnerQuestion(self._driver, nursery, bystander, self._tries_once).answer()
        # A read is faster than the removal of a key that the task ahead has just begun.
        while owner == "" and withdraws() and self._driver.now() < ends_at:
            await self._driver.loop.sleep(WITHDRAW_S / 30)
        if owner or (owner is not None and not is_stuck and not withdraws()):
            return self._timeout(LockTaken, cause)
        return self._timeout(LockUnreachable, f"{cause}; {why_unanswered(self._driver.core)}")

    def _timeout(self, kind: type[LockTimeout], cause: object) -> LockTimeout:
        if kind is LockTaken and any(one.is_held for one in holdings_of(self._holders, self.asker, self.terms)):
            kind = TakenByCaller
            cause = "this thread has taken it by acquire(), and nobody has released it"
        text = f"{self._contender.name} was not acquired within {self.terms.wait:g} s"
        return kind(f"{text}: {cause}" if cause else text)


class SessionAcquisition(Acquisition[Owned]):
    """Holds a lock or a leadership under a session of the program."""

    def __init__(
        self, session: LeaseHolder, watchers: KeyWatchers, kind: Kind[Owned], terms: Terms, asker: Asker
    ) -> None:
        super().__init__(session.driver, watchers, session._holders, kind, terms, asker)
        self._session = session

    def _acquire(self) -> Awaitable[Owned]:
        return self._acquire_in(self._session, TAKES_TURNS if self._contender.is_exclusive else self.terms.origin)
