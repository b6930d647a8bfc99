"""Keeps work running under one session, and stops it. Both clients run this on their event loop."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from inspect import signature
from typing import Any, Final

from coord.client.log import LOG
from coord.client.recipes.lock.state import Held
from coord.client.recipes.outages import PAUSE_S, raise_unless_transient
from coord.client.recipes.session.aio import Session
from coord.client.txn import Key, key_bytes
from coord.errors import CoordError
from coord.runtime.loop import Scope

GRACE_S: Final = 20.0
"""Less than the 30 s after which Kubernetes kills a process."""

Handler = Callable[[Any], Awaitable[object]]
Routine = Callable[["Slot"], Awaitable[None]]


class _Stopped(Exception):
    """Ends a slot. Under asyncio a cancellation comes only once, and the work may raise an error in its place."""


def _checked_grace(grace: object) -> float:
    if not (isinstance(grace, int | float) and grace >= 0):
        raise ValueError(f"grace is 0 or more seconds, not {grace!r:.40}")
    return grace


def require_one_argument(work: Callable[..., object]) -> None:
    """Raise `TypeError` for work that every call would fail on. It would set all items aside."""
    try:
        with suppress(ValueError):  # some builtins have no signature
            signature(work, follow_wrapped=False).bind(None)
    except TypeError:
        raise TypeError(f"the work must take one argument, its item, partition or run: {work!r:.60} does not") from None


@contextmanager
def logging_failure(held: Held, passes: Callable[[BaseException], bool] = lambda _: False) -> Iterator[None]:
    """Log an error of the program's work with its traceback, unless it only reports that `held` is lost.

    Every error becomes an `Exception` unless it `passes`. Another one would end a slot, and use no attempt.
    """
    try:
        try:
            yield
        except BaseException as error:
            if isinstance(error, Exception) or passes(error):
                raise
            raise RuntimeError(f"the work has raised {error!r}: to end the program, call stop()") from error
    except Exception as error:
        if not (held.is_lost and isinstance(error, CoordError)):
            LOG.exception("the work on %s has failed", held.name)
        raise


class Slots:
    """Runs each routine in a slot of its own."""

    session: Session

    def __init__(self, grace: float) -> None:
        self._grace_s = _checked_grace(grace)
        self._routines: list[Routine] = []
        self._titles: set[str] = set()
        self._slots: list[Slot] = []
        self._graceful: set[Scope] = set()
        self._grace_ends_at = math.inf
        self._errors: list[Exception] = []
        self._outage: BaseException | None = None
        self.is_stopping = False

    def add_only(self, kind: str, name: Key, routine: Routine) -> None:
        """Add the routine of a job or a group. A second one would want the same key of the session."""
        if (title := f"the {kind} {key_bytes(name).decode()!r}") in self._titles:
            raise ValueError(f"the supervisor has {title} already: give each {kind} a name of its own")
        self.add(routine)
        self._titles.add(title)

    def add(self, *routines: Routine) -> None:
        """Add work. Raises `ValueError` once it runs."""
        if self._slots:
            raise ValueError("a supervisor takes no more work once it runs")
        self._routines += routines

    async def run(self, session: Session) -> None:
        """Run with sessions like this one, until `stop`. Raises the first error that waiting cannot mend."""
        if self._slots:
            raise ValueError("a supervisor runs only once: make another one with client.supervisor()")
        if not self._routines:
            raise ValueError("the supervisor has no work: first call its queue(), partitions() or job()")
        self.session, self.loop = session, session.driver.loop
        self._opening, self._stopping = self.loop.lock(), self.loop.event()
        self._slots = [Slot(self) for _ in self._routines]
        try:
            async with self.loop.nursery() as nursery:
                for slot, routine in zip(self._slots, self._routines, strict=True):
                    nursery.start_soon(self._serve, slot, routine)
                try:
                    if not self.is_stopping:
                        await self._stopping.wait()
                finally:
                    self.is_stopping = True  # also after a cancellation
        finally:
            await self.session.close()
        if self._errors:
            raise self._errors[0]

    def grace_of(self, grace: float | None) -> float:
        """Return the seconds for a stop that was given `grace`; None means the supervisor's."""
        return self._grace_s if grace is None else _checked_grace(grace)

    def stop(self, grace_s: float) -> None:
        """End all waits now, and all work after `grace_s` at the latest."""
        self.is_stopping = True
        if self._slots:
            self._stopping.set()
            self._grace_ends_at = min(self._grace_ends_at, self.loop.now() + grace_s)
        for scope in self._graceful:
            scope.deadline = self._grace_ends_at
        for slot in self._slots:
            if slot.held is None:
                slot.scope.cancel()

    @contextmanager
    def until_grace_ends(self, scope: Scope) -> Iterator[None]:
        """Enter a scope, which ends with the grace period of a stop."""
        scope.deadline = self._grace_ends_at
        self._graceful.add(scope)
        try:
            with scope:
                yield
        finally:
            self._graceful.remove(scope)

    async def live_session(self) -> Session:
        """Return the session, or a new one if it is lost."""
        async with self._opening:
            if self.session.is_lost:
                # S24: the lost one is not revoked. Its work needs the margin before the lease's end to stop.
                self.session = await self.session.again().__aenter__()
                self._outage = None
        return self.session

    def outlast(self, error: Exception) -> None:
        """Log a loss or an outage, once for all slots. Raise any other error."""
        self._outage = raise_unless_transient("the supervisor", error, self._outage)

    async def _serve(self, slot: Slot, routine: Routine) -> None:
        try:
            with suppress(_Stopped), self.until_grace_ends(slot.scope):
                slot.check()
                await routine(slot)
        except Exception as error:
            if not slot.has_failed:
                self._errors.append(error)
                self.stop(self._grace_s)
        if slot.held is not None and slot.scope.cancelled_caught:
            LOG.warning("the work on %s did not finish within the grace period, and is handed over", slot.held.name)


class Slot:
    """Does one piece of work at a time."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self.driver = slots.session.driver
        self.scope = slots.loop.scope()
        self.held: Held | None = None
        """What it works on, until the outcome is recorded."""
        self.has_failed = False
        """True if the program's work has raised in this attempt."""

    def check(self) -> None:
        """End the slot if the supervisor stops."""
        if self._slots.is_stopping:
            raise _Stopped

    async def attempt(self, recipe: Callable[[Session], Awaitable[object]]) -> bool:
        """Run a recipe through losses and outages. Return False if the work that it has begun has failed."""
        while True:
            try:
                await recipe(await self._slots.live_session())
                is_over = True
            except Exception as error:
                if not (is_over := self.has_failed):
                    self._slots.outlast(error)
            has_failed, self.has_failed, self.held = self.has_failed, False, None
            self.check()
            if is_over:
                return not has_failed
            await self.driver.loop.sleep(PAUSE_S)

    async def perform(self, work: Handler, held: Held) -> None:
        """Do work that a stop lets finish."""
        # A stop may have come together with the answer that gave the work to this slot.
        await self.driver.loop.checkpoint_if_cancelled()
        self.held = held
        try:
            await self.driver.loop.finish(work(held))
        except BaseException:
            self.has_failed = True
            raise
