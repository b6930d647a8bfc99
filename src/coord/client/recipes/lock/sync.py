"""Holds a lock or a leadership while a `with` block runs in a thread."""

from __future__ import annotations

import math
import sys
import threading
import time
import warnings
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from types import FrameType, TracebackType
from typing import Any, Final, Generic, TypeVar

from coord.client.driver import Driver
from coord.client.recipes.lease.sync import BlockingLeaseHolder, LossEvent
from coord.client.recipes.lock.release import send_release
from coord.client.recipes.lock.state import Held, Reusable, timeout_text
from coord.client.recipes.lock.steps import Contender
from coord.client.recipes.runner.aio import run
from coord.client.recipes.runner.steps import RETRY_S, StepsTimeout
from coord.client.recipes.runner.sync import Runner
from coord.client.sync import threads
from coord.errors import ClientClosed, CoordError, LockTimeout, OwnershipLost

WATCH_DELAY_S: Final = 0.25
"""The key of a lock is watched only after this time, because a shorter block is not worth a watch."""


def _nothing() -> None:
    pass


class BlockingOwnership(Held):
    """A lock or a leadership that is held.

    A thread cannot be cancelled. So if it is lost, or may be lost, `lost` is set, and `check` and every write with
    `fence=` raise. The end of its block raises too.
    """

    def __init__(self, session: BlockingLeaseHolder, contender: Contender) -> None:
        super().__init__(contender)
        self._session = session
        self._has_left = False
        self._was_exited = False
        """True once its block has ended."""
        self._outer: BlockingOwnership | None = None
        """What its thread entered before through the same object and has not left yet: a leadership that it resigned.
        """
        self._entered_in: tuple[int, FrameType] | None = None
        """The thread and the function that entered the block, until it ends."""
        self._loss = LossEvent()
        self._loss.set()
        self._stop_watching: Callable[[], object] = _nothing

    @property
    def is_lost(self) -> bool:
        """True once it is lost, or may be lost; also after its block has ended."""
        is_lost = super().is_lost
        if is_lost:
            self._loss.set()
        return is_lost

    @property
    def lost(self) -> threading.Event:
        """An event that is set once it is lost. Threads can wait for it."""
        self.is_lost  # noqa: B018  # the clock may know it first
        return self._loss.event

    def end(self, why: str) -> None:
        """Mark it as lost, and wake the threads that wait for this."""
        super().end(why)
        self._loss.set()

    def mark_held(self) -> None:
        """Mark it as held, and start to watch its key."""
        self._mark_owned()
        self._stop_watching = self._session.driver.start(_watch_key, self)

    def _mark_owned(self) -> None:
        self._loss = LossEvent()
        self._why_lost = ""

    def leave(self, why: str, in_background: bool = False) -> bool:
        """Release it, and remove its key; return whether the key is gone."""
        # In this order: nobody else may hold it while a thread here still sees it as held.
        self.end(why)
        self._stop_watching()
        self._has_left = True
        session, contender = self._session, self._contender
        session.dependents.discard(self)
        if not in_background or session.is_lost:
            return session.claims.leave(contender)
        portal = session.driver.portal
        portal.post(partial(send_release, portal.driver, portal.nursery, contender, contender.release()))
        session.claims.finish_leaving(contender, True)
        return False


async def _watch_key(driver: Driver, owned: BlockingOwnership) -> None:
    """Watch the key of what is held, and end it if the key is deleted."""
    await driver.loop.sleep(WATCH_DELAY_S)
    while not owned._why_lost:
        try:
            await run(driver, owned._contender.watch_key())
        except ClientClosed:
            return
        except Exception:
            # The key could not be read. Until it can, the lease's deadline and the fence protect the owner's work.
            await driver.loop.sleep(RETRY_S)
        else:
            # The client's thread must not wait for the program's.
            threads.start(owned.end, "its key was deleted")
            return


Owned = TypeVar("Owned", bound=BlockingOwnership)


class BlockingLock(BlockingOwnership):
    """A lock that is held; made by `lock`, `read_lock`, `write_lock` or `semaphore` of a session.

    Pass it to writes as `fence=lock`. A holder that was paused for longer than its TTL does not know yet that the lock
    is lost, but the cluster rejects its writes. Other resources can compare the number `fence` with the highest that
    they have seen.
    """


class _ThreadState(threading.local):
    """The last block that this thread entered through an object."""

    held: Any = None


class BlockingLockContext(Reusable, AbstractContextManager[Owned], Generic[Owned]):
    """Holds a lock or a leadership while the block runs; like `LockContext`, for threads."""

    # A class, not a generator: after Ctrl-C between the two halves of a generator, nobody would release the lock.

    def __init__(
        self,
        session: BlockingLeaseHolder,
        kind: Callable[[BlockingLeaseHolder, Contender], Owned],
        template: Contender,
        wait: float | None,
        releases_in_background: bool = False,
    ) -> None:
        super().__init__(template, wait, releases_in_background)
        self._session = session
        self._kind = kind
        self._this_thread = _ThreadState()
        self._held: Owned | None = None
        """The block that was entered last. A thread of a pool may leave the block that another one entered."""

    def __enter__(self) -> Owned:
        session, wait = self._session, self._wait
        session.check()
        deadline = math.inf if wait is None else time.monotonic() + wait
        contender = self._template.clone(session.lease_deadline)
        owned = self._kind(session, contender)
        tries_once = wait is not None and wait <= 0
        is_owner = False
        try:
            session.claims.claim(contender, self, deadline)
            with suppress(StepsTimeout):
                runner = Runner(session.driver, lambda: session.is_lost)
                steps = contender.enter(tries_once=tries_once, on_node=session.driver.core.has_lock_wait)
                is_owner = runner.run(steps, math.inf if tries_once else deadline)
            if is_owner:
                owned.mark_held()
                session.dependents.add(owned)
                outer = self._this_thread.held
                owned._outer = None if outer is None or outer._was_exited else outer
                owned._entered_in = threading.get_ident(), sys._getframe(1)
                self._this_thread.held = self._held = owned
                return owned
            is_removed = owned.leave("it was not acquired")
        except BaseException:
            # S26: leave no key behind, even after Ctrl-C.
            owned._was_exited = True
            owned.leave("it was given up")
            raise
        session.check()
        raise _timeout_error(session, contender, wait, is_removed)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # There is no call before the `try`, because Ctrl-C could interrupt it.
        owned = self._this_thread.held
        if owned is None or owned._was_exited:
            owned = self._held
            if owned is None or owned._was_exited:
                return
            if _is_inside(owned._entered_in):
                # The function that entered the block still runs, so its own `with` will leave it.
                warnings.warn(f"another thread holds {owned.name}, and has to leave it", RuntimeWarning, stacklevel=2)
                return
        else:
            self._this_thread.held = owned._outer
        owned._was_exited, owned._entered_in = True, None
        if owned._has_left:
            return
        contender = owned._contender
        try:
            if contender.is_fenced_off(error):
                owned.end("the cluster refused a write with its fence")
            why_lost = owned._why_lost if owned.is_lost else ""
            owned.leave("it was released", self._releases_in_background)
        except BaseException:
            # S26: finish in the background what Ctrl-C interrupted.
            owned._session.claims.finish_leaving(contender, False)
            raise
        # After a pause or a partition, a call in the block may fail before the loss is noticed. The program gets the
        # loss, whichever error came first.
        if why_lost and (error is None or (isinstance(error, CoordError) and not isinstance(error, OwnershipLost))):
            raise contender.lost(f"{contender.name} is lost: {why_lost}") from error


def _is_inside(entered_in: tuple[int, FrameType] | None) -> bool:
    """Return whether a thread is still in the function that entered a block."""
    if entered_in is None:
        return False
    thread, entered = entered_in
    frame = sys._current_frames().get(thread)
    while frame is not None and frame is not entered:
        frame = frame.f_back
    return frame is not None


def _timeout_error(
    session: BlockingLeaseHolder, contender: Contender, wait: float | None, is_answering: bool
) -> LockTimeout:
    owner = ""
    if is_answering:
        with suppress(CoordError, StepsTimeout):
            owner = Runner(session.driver).run(
                contender.describe_owner(), time.monotonic() + session.driver.cleanup_timeout_s
            )
    error = LockTimeout(timeout_text(contender, wait, owner))
    # A single try was refused, even if the owner has left since.
    error._is_conflict = bool(owner) or (wait == 0 and contender.outage is None)
    return error
