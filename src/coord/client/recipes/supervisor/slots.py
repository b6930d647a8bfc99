"""The core of the supervisor, which both clients run on their event loop.

Each routine runs in its own task, called a slot. All slots share one session, which is replaced when it is lost. On a
stop, idle slots end at once, and busy ones get a grace period.
"""

from __future__ import annotations

import math
import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from attrs import define

from coord.client.core.in_doubt import RefusedInDoubt
from coord.client.driver import Driver
from coord.client.log import LOG
from coord.client.recipes.jobs.run import Run
from coord.client.recipes.outages import PAUSE_S, raise_unless_transient
from coord.client.recipes.queue.item import Item
from coord.client.recipes.session import Session
from coord.client.recipes.work import HeldWork, TimeLimitExceeded
from coord.client.txn import Key, key_bytes
from coord.errors import ApiError, ConnectionFailed, Kind, PermissionDenied, Unauthenticated
from coord.loops.loop import Loop, Nursery, Scope

GRACE_S: Final = 20.0
"""The default time that running work gets to finish after a stop. It is less than the 30 s after which Kubernetes kills
a process."""
LONG_S: Final = 60.0
"""Work without a time limit is never reported as unusually long before it has run for this many seconds."""
WIND_DOWN_S: Final = 1.0
"""After its time limit, work gets this many seconds to stop before its item or lock is released anyway. That way it
normally does not overlap with the next owner's work."""
_SIGNAL_LAG_S: Final = 1.0
"""When a signal is sent to all processes of a service, the supervisor may receive it up to this many seconds later than
the child processes of its work."""
_SIGNAL_WAIT_SHARE: Final = 0.25
"""After work fails, a slot waits briefly to see whether a stop signal caused the failure. The wait is limited to this
fraction of the time since its previous such wait, so that frequent failures cost little throughput."""
_REFUSED_PAUSE_S_MAX: Final = 16.0
"""The longest backoff while the cluster rejects the supervisor's login. Each attempt with a wrong password costs a node
a password hash, but a corrected profile should still be noticed soon."""
_KILLED: Final = (-signal.SIGTERM, -signal.SIGINT, 128 + signal.SIGTERM, 128 + signal.SIGINT)

type Handler = Callable[[Any], Awaitable[object]]
type Routine = Callable[["Slot"], Awaitable[None]]
_REMINDER_S: Final = 60.0


@define(eq=False)
class Refusals:
    """Decides whether a failed login, a missing permission or a wrong cluster is fatal for the supervisor.

    With the profile that the client started with, they are. If the profile was replaced since, they are only logged,
    and the supervisor waits for a corrected one.
    """

    _logged_at: float = -math.inf

    def without(self, driver: Driver, error: Exception) -> Exception | None:
        """Filter login, permission and wrong-cluster errors out of `error`, if the client's profile was replaced.

        Return what remains, or None if nothing does. The removed errors are logged, at most once a minute.
        """
        if not driver.core.is_profile_replaced:
            return error
        if isinstance(error, ExceptionGroup):
            rest = [left for one in error.exceptions if (left := self.without(driver, one)) is not None]
            return error.derive(rest) if rest else None
        refusal = error.__cause__ if isinstance(error, RefusedInDoubt) else error
        if not (_is_refusal(refusal) or refusal is driver.core.refusal):
            return error
        if driver.now() >= self._logged_at + _REMINDER_S:
            self._logged_at = driver.now()
            LOG.error(
                "the supervisor has had no access to the cluster since its profile file was replaced, and is waiting "
                "for a working profile: %s",
                error,
            )
        return None


def _is_refusal(error: BaseException | None) -> bool:
    if isinstance(error, ConnectionFailed):
        return not error.may_pass
    is_of_login = isinstance(error, ApiError) and error.kind in (Kind.NO_LOGIN, Kind.WRONG_PASSWORD)
    return is_of_login or isinstance(error, PermissionDenied | Unauthenticated)


class NotRun(Exception):
    """The work function returned a coroutine or generator that nobody runs, so the work has not been done."""


class _Stopped(Exception):
    """Raised to end a slot when the supervisor stops.

    Cancellation alone is not enough: asyncio delivers it only once, and the work may replace it with another exception.
    """


def _checked_grace(grace: object) -> float:
    if not (isinstance(grace, int | float) and grace >= 0):
        raise ValueError(f"grace must be 0 or more seconds, not {grace!r:.40}")
    return grace


class Slots:
    """Runs each of a supervisor's routines in its own task, and manages their shared session and their shutdown."""

    session: Session

    def __init__(self, grace: float) -> None:
        self._grace_s = _checked_grace(grace)
        self._routines: list[Routine] = []
        self._titles: set[str] = set()
        self._slots: list[Slot] = []
        self._graceful: set[Scope] = set()
        self._grace_ends_at = math.inf
        self._errors: list[Exception] = []
        self._refusals = Refusals()
        self._outage: BaseException | None = None
        self.is_stopping = False
        self.takes_signals = False
        self.overrun_s = GRACE_S
        """Work that a stop cuts off counts as having overrun if it has run for at least this many seconds. This is
        `GRACE_S`, or the stop's grace period if that is shorter and not 0."""

    def add_only(self, kind: str, name: Key, routine: Routine) -> None:
        """Add the routine of a job or a partition group, and raise `ValueError` if its name is already in use.

        Two routines with the same name would need the same key of the shared session.
        """
        if (title := f"the {kind} {key_bytes(name).decode()!r}") in self._titles:
            raise ValueError(f"the supervisor has {title} already: give each {kind} a name of its own")
        self.add(routine)
        self._titles.add(title)

    def add(self, *routines: Routine) -> None:
        """Add routines to run. Raises `ValueError` if the supervisor has already started."""
        if self._slots:
            raise ValueError("cannot add a queue, partitions or a job to a supervisor that has already been started")
        self._routines += routines

    async def run(self, session: Session) -> None:
        """Run all routines until `stop` is called. `session` is the template for the sessions that are opened.

        Raises the first error that retrying cannot fix.
        """
        if self._slots:
            raise ValueError("a supervisor can be run only once: create a new one with client.supervisor()")
        if not self._routines:
            raise ValueError("the supervisor has no work: first call its queue(), partitions() or job()")
        self.session = session
        self.loop = session._holder.driver.loop
        self._opening = self.loop.lock()
        self._stopping = self.loop.event()
        self.timer = Timer(self.loop)
        self._slots = [Slot(self) for _ in self._routines]
        try:
            async with self.loop.nursery() as nursery:
                nursery.start_soon(self.timer.run, nursery)
                await self._serve_all()
                nursery.cancel_scope.cancel()
        finally:
            await self.session.close()
        if self._errors:
            raise self._errors[0]

    async def _serve_all(self) -> None:
        async with self.loop.nursery() as nursery:
            for slot, routine in zip(self._slots, self._routines, strict=True):
                nursery.start_soon(self._serve, slot, routine)
            try:
                await self.wait_stopping()
            except BaseException:
                self.stop(0)  # if `run` is cancelled, stop all work without a grace period
                raise

    async def wait_stopping(self) -> None:
        """Wait until `stop` has been called."""
        if not self.is_stopping:
            await self._stopping.wait()

    def grace_of(self, grace: float | None) -> float:
        """Validate and return the `grace` argument of a stop, in seconds, or the supervisor's default for None."""
        return self._grace_s if grace is None else _checked_grace(grace)

    def stop(self, grace_s: float) -> None:
        """Stop the supervisor, and give the tasks that work on a queue item or a job at most `grace_s` seconds.

        Idle tasks, and those that work on partitions, are cancelled now.
        """
        self.is_stopping = True
        self.overrun_s = min(self.overrun_s, grace_s or math.inf)
        if self._slots:
            self._stopping.set()
            self._grace_ends_at = min(self._grace_ends_at, self.loop.now() + grace_s)
        for scope in self._graceful:
            scope.deadline = self._grace_ends_at
        for slot in self._slots:
            if slot.held is None:
                slot.scope.cancel()

    def fail(self, error: Exception) -> None:
        """Stop the supervisor gracefully because of a fatal error, which `run` then raises."""
        self._errors.append(error)
        self.stop(self._grace_s)

    @contextmanager
    def until_grace_ends(self, scope: Scope) -> Iterator[None]:
        """Enter the cancel scope `scope`, and have it cancelled when the grace period of a stop runs out."""
        scope.deadline = self._grace_ends_at
        self._graceful.add(scope)
        try:
            with scope:
                yield
        finally:
            self._graceful.remove(scope)

    async def live_session(self) -> Session:
        """Return the session that all slots share, after opening a new one if it is lost."""
        async with self._opening:
            if self.session.is_lost:
                # S24: do not revoke the lost session's lease. Work that still runs under it needs the safety margin
                # before the lease's expiry to stop.
                self.session = await self.session.again().__aenter__()
                self._outage = None
        return self.session

    def outlast(self, error: Exception) -> bool:
        """Log an error that the supervisor can wait out, and re-raise any other.

        It waits out lost sessions or locks, outages, and being rejected by the cluster (such as a failed login) after
        the client's profile file was replaced. Return True only in that last case. Repeated warnings are suppressed
        across all of the supervisor's tasks.
        """
        if (rest := self._refusals.without(self.session._holder.driver, error)) is not None:
            self._outage = raise_unless_transient("the supervisor", rest, self._outage)
        return rest is None

    async def _serve(self, slot: Slot, routine: Routine) -> None:
        try:
            with suppress(_Stopped), self.until_grace_ends(slot.scope):
                await self._through_stray_cancellations(slot, routine)
        except Exception as error:
            if not slot.has_failed:
                self.fail(error)
        if slot.held is not None and slot.scope.cancelled_caught and not slot.held.has_finished:
            LOG.warning(
                "the work on %s did not finish within the shutdown grace period, and is left to another worker",
                slot.held.name,
            )

    async def _through_stray_cancellations(self, slot: Slot, routine: Routine) -> None:
        """Run a slot's routine, and restart it if its task gets a cancellation that the supervisor did not issue.

        Under asyncio, work can leave a timer behind that cancels the task later. That must not silently end the slot.
        """
        pause_s = 0.0
        while True:
            try:
                if pause_s:
                    await self.loop.sleep(pause_s)
                slot.check()
                await routine(slot)
                return
            except self.loop.cancelled:
                if self.loop.is_cancelled():
                    raise
            LOG.error(
                "the program cancelled one of the supervisor's tasks, but the supervisor keeps running: to shut it "
                "down, call stop()"
            )
            slot.held = None
            slot.has_failed = False
            pause_s = min(2 * pause_s or PAUSE_S, _REFUSED_PAUSE_S_MAX)


class Slot:
    """One task of a supervisor, which runs one routine, and holds at most one queue item or job run at a time."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self.driver = slots.session._holder.driver
        self.scope = slots.loop.scope()
        self.held: HeldWork | None = None
        """The queue item or job run that this slot is working on, until its outcome is recorded. It is None while the
        slot is idle, and always in a slot that works on partitions."""
        self.has_failed = False
        """True if the program's work function has raised an exception in the current attempt."""
        self.pause_s = PAUSE_S
        """How many seconds this task waits before it retries after an outage or a lost session. The pause grows while
        the cluster rejects the client, as with a wrong password."""
        self._began_at = 0.0
        self._waited_until = -math.inf

    def check(self) -> None:
        """Raise `_Stopped`, which ends this task of the supervisor, if the supervisor is stopping."""
        if self._slots.is_stopping:
            raise _Stopped

    async def attempt(self, recipe: Callable[[Session], Awaitable[object]]) -> bool:
        """Call `recipe`, which obtains and processes work such as a queue item, with a live session.

        Retry through outages and lost sessions until the program's work function has started. Return True if the recipe
        completed, and False if it raised after the work had started.
        """
        while True:
            try:
                await recipe(await self._slots.live_session())
                is_done = True
            except Exception as error:
                is_done = False
                if not self.has_failed:
                    self.outlast(error)
            has_begun = self.held is not None
            self.held = None
            self.has_failed = False
            self.check()
            if is_done or has_begun:
                self.pause_s = PAUSE_S
                return is_done
            await self.driver.loop.sleep(self.pause_s)

    def outlast(self, error: Exception) -> None:
        """Log an error that the supervisor can wait out, and set the retry pause `pause_s`. Re-raise any other error.

        The pause doubles while the cluster rejects the client, as with a wrong password. It is constant for an outage
        or a lost session.
        """
        self.pause_s = min(2 * self.pause_s, _REFUSED_PAUSE_S_MAX) if self._slots.outlast(error) else PAUSE_S

    async def perform(self, work: Handler, durations: Durations, owned: Item | Run) -> None:
        """Run the program's work function on `owned`, under its time limit.

        From here on the slot counts as busy, so a stop gives it the grace period instead of cancelling it at once.
        """
        # A stop may have cancelled this slot just as it obtained the item or run. Then the work must not start.
        await self.driver.loop.checkpoint_if_cancelled()
        self.held = held = owned._held
        self._began_at = self.driver.loop.now()
        try:
            with self._slots.timer.timing(held, durations):
                await self.driver.loop.finish(work(owned))
        except BaseException:
            self.has_failed = True
            raise
        held.note_return()

    @property
    def has_overrun(self) -> bool:
        """True if the slot's current work has been running for at least `Slots.overrun_s` seconds."""
        return self.driver.loop.now() - self._began_at >= self._slots.overrun_s

    async def is_failure_of_stop(self, error: Exception) -> bool:
        """Return whether the work's `error` may have been caused by a signal that is also stopping the supervisor.

        1. systemd signals all processes of the unit, one after another.
        2. A child process of the work dies, and the work raises some exception.
        3. Only then does the supervisor's signal handler run.

        So this waits a moment to see whether a stop follows. If the supervisor does not handle signals itself (`run`
        instead of `main`), it waits only if the error has the return code of a process killed by SIGTERM or SIGINT.
        """
        loop = self.driver.loop
        wait_s = _SIGNAL_LAG_S
        if getattr(error, "returncode", None) not in _KILLED:
            if not self._slots.takes_signals:
                return False
            wait_s = min(wait_s, (loop.now() - self._waited_until) * _SIGNAL_WAIT_SHARE)
        is_stopping = await self.stops_within(wait_s)
        self._waited_until = loop.now()
        return is_stopping

    async def stops_within(self, wait_s: float) -> bool:
        """Wait up to `wait_s` seconds for the supervisor to be stopped, and return whether it was."""
        with self.driver.loop.within(wait_s):
            await self._slots.wait_stopping()
        return self._slots.is_stopping


@define(eq=False)
class Durations:
    """The time limit for the work of one queue or job, and the longest time that this work has taken so far."""

    limit_s: float | None
    longest_s: float = 0.0
    """The longest duration, in seconds, of any successful call of the work function."""

    def __attrs_post_init__(self) -> None:
        if self.limit_s is not None:
            if isinstance(self.limit_s, bool) or not self.limit_s > 0:
                raise ValueError(
                    f"time_limit must be greater than 0 seconds, or None for no limit, not {self.limit_s!r:.40}"
                )
            self.limit_s = float(self.limit_s)


@define(eq=False)
class _Timed:
    began_at: float
    limit_s: float | None
    due_at: float
    is_stuck: bool = False
    on_stuck: Callable[[], object] = lambda: None


class Timer:
    """Enforces the time limits of a supervisor's work, and warns about work that runs unusually long.

    A single task does this for all work, so that processing an item does not need a timer of its own.
    """

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._timed: dict[HeldWork, _Timed] = {}
        self._sleep = loop.scope()

    async def run(self, nursery: Nursery) -> None:
        """Sleep until some work reaches its time limit or warning threshold, handle it, and repeat until cancelled."""
        while True:
            due_at = min((timed.due_at for timed in self._timed.values()), default=math.inf)
            with self._loop.scope(deadline=due_at) as self._sleep:
                await self._loop.sleep_forever()
            now = self._loop.now()
            for held, timed in tuple(self._timed.items()):
                if timed.due_at <= now:
                    self._act(held, timed, now, nursery)

    @contextmanager
    def timing(self, held: HeldWork, durations: Durations) -> Iterator[None]:
        """Time the work that runs inside this block. Raises `TimeLimitExceeded` if it returns after its limit."""
        began_at = self._loop.now()
        limit_s = durations.limit_s
        due_at = began_at + (max(LONG_S, 2 * durations.longest_s) if limit_s is None else limit_s)
        if limit_s is not None:
            held.set_limit((due_at, limit_s))
        timed = self._timed[held] = _Timed(began_at, limit_s, due_at)
        self._sleep.deadline = min(self._sleep.deadline, due_at)
        try:
            yield
        finally:
            # Check the limit here too, because work that blocks the event loop also keeps the timer task from running.
            if limit_s is not None and self._loop.now() >= timed.due_at and not held.has_finished:
                self._end(held, limit_s)
            held.set_limit(None)
            del self._timed[held]
        if held.is_overdue and limit_s is not None:
            raise TimeLimitExceeded(limit_s)
        durations.longest_s = max(durations.longest_s, self._loop.now() - began_at)

    def when_stuck(self, held: object, call: Callable[[], object]) -> None:
        """Register `call` to run if the work on `held` is still running `WIND_DOWN_S` after its time limit."""
        if isinstance(held, HeldWork):
            self._timed[held].on_stuck = call

    def _act(self, held: HeldWork, timed: _Timed, now: float, nursery: Nursery) -> None:
        lasted_s = now - timed.began_at
        timed.due_at = now + max(lasted_s, LONG_S)
        if held.has_finished and not held.is_overdue:
            return
        if timed.limit_s is None:
            LOG.warning(
                "the work on %s has been running for %d s, which is unusually long: set time_limit to stop work that "
                "hangs",
                held.name,
                lasted_s,
            )
        elif not held.is_overdue:
            self._end(held, timed.limit_s)
            timed.due_at = now + WIND_DOWN_S
        else:
            LOG.error(
                "the work on %s exceeded its time limit but cannot be stopped: it is still running after %d s, and is "
                "no longer protected by its lock or claim",
                held.name,
                lasted_s,
            )
            if not timed.is_stuck:
                timed.is_stuck = True
                # The work is still running after its time limit and the time to wind down. So the timer records the
                # failure and releases the queue item or the job's lock. Normally the exit of the work's block does
                # that, but stuck work may never get there.
                nursery.start_soon(held.session.keys.delete, held.contender)
                timed.on_stuck()

    def _end(self, held: HeldWork, limit_s: float) -> None:
        if not held.is_overdue:
            LOG.error("the work on %s has failed: it exceeded its time limit of %g s", held.name, limit_s)
            held.mark_overdue()
