"""Waits for turns, and sends the writes that increments share.

All of this runs on the client's event loop, which in the blocking client is the client's own thread. So it needs no
locks, Ctrl-C cannot interrupt it, and a forked process begins without any of its state.
"""

from __future__ import annotations

import math
from contextlib import suppress
from copy import copy

from attrs import define, field

from coord.client import requests
from coord.client.core.retry import attempt_timeout_s, closed_before_answer, timed_out, unreachable
from coord.client.driver import Driver
from coord.client.responses import TxnResponse
from coord.client.updates import counter_values
from coord.client.updates.turns import Lines, Seen, Turn
from coord.errors import AnswerGone, ClientClosed, CoordError, OutcomeUnknown
from coord.runtime import forks
from coord.runtime.loop import Event, Scope


@define(eq=False)
class Updates:
    """The updates and increments of one client that are under way."""

    forks: int
    lines: Lines = field(factory=Lines)
    batches: dict[bytes, _Batch] = field(factory=dict)

    @staticmethod
    def of(driver: Driver) -> Updates:
        """Return those of a client in this process."""
        driver.require_own_run()
        updates: Updates | None = driver.recipe_states.get(Updates)
        if updates is None or updates.forks != forks.count():
            updates = Updates(forks.count())
            driver.recipe_states[Updates] = updates
        return updates


def _call_time(driver: Driver) -> float:
    """Return the time on the clock of deadlines. S45: the client's first handshake does not count."""
    return driver.now() - driver.handshake_s


def _rounded(timeout: float) -> float:
    """Round a timeout up to milliseconds, because errors quote it."""
    return math.ceil(timeout * 1000) / 1000 if math.isfinite(timeout) else timeout


def _too_late(driver: Driver, timeout: float) -> CoordError:
    """Return the error of a caller whose time has run out before its write was sent."""
    if driver.core.active is None:
        return unreachable(timeout, driver.core.rotation)
    return timed_out(timeout, False, None)


async def _await_turn(driver: Driver, lines: Lines, turn: Turn, deadline: float) -> bool:
    """Wait for a turn until `deadline`, and return whether it has come. If so, the caller has to end it."""
    line = lines.join(turn, driver.now())
    if line.take(turn, driver.now()):
        return True
    woken = driver.loop.parking_lot()
    turn.wake = woken.unpark_all
    try:
        while (left_s := deadline - _call_time(driver)) > 0:
            if line.take(turn, driver.now()):
                return True
            with driver.loop.scope(deadline=min(line.due(turn), driver.now() + left_s)):
                await woken.park()
        return False
    finally:
        # Only a holder can be overtaken. A caller that stayed in the line would block it for good.
        if turn in line.waiting:
            lines.leave(turn, driver.now())


async def _read(driver: Driver, key: bytes, timeout: float) -> Seen:
    kvs = (await driver.send(requests.range_(key, {}, 0), timeout)).kvs
    return Seen.of(kvs[0] if kvs else None)


# -- update


@define(eq=False)
class Update:
    """One call of `update`. Its caller runs `change` and sends the writes, between `begin` and `end`."""

    turn: Turn
    deadline: float = math.inf
    _driver: Driver | None = None
    _updates: Updates | None = None

    async def begin(self, driver: Driver) -> Seen:
        """Wait for the turn, and return the state of the key."""
        turn = self.turn
        await driver.loop.checkpoint_if_cancelled()
        self._driver = driver
        self._updates = Updates.of(driver)
        deadline = _call_time(driver) + turn.timeout
        if not await _await_turn(driver, self._updates.lines, turn, deadline):
            raise _too_late(driver, turn.timeout)
        assert turn.line is not None
        left_s = deadline - _call_time(driver)
        if not left_s > min(4 * turn.line.pace.round_s, turn.timeout / 4):
            # If callers come faster than they are served, each gets its turn at the last moment. Their writes would all
            # end with an unknown outcome, so this one makes room for a caller that has enough time.
            self.end()
            await driver.loop.sleep(max(0.0, left_s))
            raise _too_late(driver, turn.timeout)
        seen = turn.line.known_to(turn, driver.now()) or await _read(driver, turn.key, _rounded(left_s))
        self.deadline = deadline + driver.handshake_s
        return seen

    def end(self) -> None:
        """Give the turn to the next caller. S21: if `change` has forked, the turn stays the parent's."""
        if self._driver is not None and self._updates is not None and self._updates.forks == forks.count():
            self._updates.lines.leave(self.turn, self._driver.now())


# -- increment


@define(eq=False)
class Increment:
    """One call of `increment` without a fence."""

    key: bytes
    by: int
    timeout: float
    deadline: float = math.inf
    may_be_applied: bool = False
    """True while it is part of a write that has not clearly failed."""
    outcome: int | Exception | None = None
    has_ended: Event = field(init=False)

    async def run(self, driver: Driver) -> int:
        """Have the increment sent with others, and return its number."""
        await driver.loop.checkpoint_if_cancelled()
        updates = Updates.of(driver)
        self.deadline = _call_time(driver) + self.timeout
        self.has_ended = driver.loop.event()
        batch = updates.batches.get(self.key)
        if batch is None:
            batch = _Batch(driver, updates, self.key, driver.loop.scope())
            updates.batches[self.key] = batch
            driver.loop.spawn(batch.serve, name="coord increments")
        batch.add(self)
        try:
            await driver.wait_until(self.has_ended.is_set, self.has_ended.wait, self.timeout)
            if self.outcome is None and self is batch.most_patient:
                # The call that is under way ends now too, and its error says more than ours would.
                await self.has_ended.wait()
        finally:
            batch.remove(self)
        if self.outcome is None:
            raise timed_out(self.timeout, True, None) if self.may_be_applied else _too_late(driver, self.timeout)
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome


@define(eq=False)
class _Batch:
    """The increments that wait at one key.

    A task of its own sends their writes. If one of the callers did that, its cancellation would lose the answer for
    all. The task is not in the client's nursery, because shielded cleanup must be able to count after that is
    cancelled. It ends as soon as nobody waits.
    """

    driver: Driver
    updates: Updates
    key: bytes
    scope: Scope
    waiting: dict[Increment, None] = field(factory=dict)
    turn: Turn | None = None
    most_patient: Increment | None = None
    """The increment whose deadline the call that is under way has."""

    def add(self, increment: Increment) -> None:
        self.waiting[increment] = None
        if self.turn is not None and increment.timeout < self.turn.timeout:
            self.turn.timeout = increment.timeout  # this may shorten a rest
            self.turn.wake()

    def remove(self, increment: Increment) -> None:
        self.waiting.pop(increment, None)
        if not self.waiting and self.updates.batches.get(self.key) is self:
            del self.updates.batches[self.key]
            self.scope.cancel()

    def _end(self, increment: Increment, outcome: int | Exception) -> None:
        if increment in self.waiting:
            increment.outcome = outcome
            increment.has_ended.set()
            self.remove(increment)

    async def serve(self) -> None:
        try:
            with self.scope:
                while self.waiting:
                    await self._take_turn()
        finally:
            # Only the end of the event loop leaves callers behind.
            for increment in tuple(self.waiting):
                is_sent = increment.may_be_applied
                self._end(increment, closed_before_answer() if is_sent else ClientClosed("the client is closed"))

    async def _take_turn(self) -> None:
        driver = self.driver
        turn = Turn(self.key, min(increment.timeout for increment in self.waiting))
        self.turn = turn
        try:
            await _await_turn(driver, self.updates.lines, turn, math.inf)
            assert turn.line is not None
            # Without a connection, a read lets the callers fail with an error that says that nothing was changed.
            seen = None if driver.core.active is None else turn.line.guess(driver.now())
            while self.waiting and turn.written is None:
                increments = list(self.waiting)
                try:
                    seen = await self._try(turn, increments, seen)
                except Exception as error:
                    for increment in increments:
                        increment.may_be_applied &= isinstance(error, OutcomeUnknown)
                        self._end(increment, copy(error))  # each caller adds its own traceback
                    return
                finally:
                    self.most_patient = None
        finally:
            self.updates.lines.leave(turn, driver.now())

    async def _try(self, turn: Turn, increments: list[Increment], seen: Seen | None) -> Seen | None:
        """Try to apply some increments in one write. If it loses the race, return what it has seen of the key."""
        if not (increments := self._in_time(increments)):
            return seen
        if seen is None or any(isinstance(one, ValueError) for one in self._numbers(increments, seen).values()):
            # A guess may be older than a call, so only a read can justify an error.
            seen = await _read(self.driver, self.key, self._timeout_for(increments))
        numbers: dict[Increment, int] = {}
        for increment, outcome in self._numbers(self._in_time(increments), seen).items():
            if isinstance(outcome, ValueError):
                self._end(increment, outcome)
            else:
                numbers[increment] = outcome
        if not numbers:
            return seen
        value = b"%d" % next(reversed(numbers.values()))
        request = requests.compare_and_set(self.key, seen.mod_revision, value)
        request.attempt_timeout_s = attempt_timeout_s(turn.timeout)  # leave a silent node in time for every caller
        turn.tries += 1
        for increment in numbers:
            increment.may_be_applied = True
        # Numbers are given out only for a write that is known to have succeeded. S18: if it is sent again, its recorded
        # answer says so. After an unknown outcome they are never used, and the write is not made anew.
        response: TxnResponse | None = None
        with suppress(AnswerGone):  # only the answer to a lost race can be so large
            response = await self.driver.send(request, self._timeout_for(list(numbers)))
        if response is None or not response.succeeded:
            for increment in numbers:
                increment.may_be_applied = False
            return None if response is None else Seen.of(requests.current_of(response))
        turn.note_success(value, response.header.revision)
        for increment, number in numbers.items():
            self._end(increment, number)
        return None

    def _in_time(self, increments: list[Increment]) -> list[Increment]:
        """End the increments whose timeout has passed, and return those that still wait."""
        now = _call_time(self.driver)
        for increment in increments:
            if not increment.deadline > now:
                self._end(increment, _too_late(self.driver, increment.timeout))
        return [increment for increment in increments if increment in self.waiting]

    def _timeout_for(self, increments: list[Increment]) -> float:
        """Return the timeout of a shared call. It is the longest, so that no caller fails by another's timeout."""
        self.most_patient = max(increments, key=lambda increment: increment.deadline)
        return _rounded(self.most_patient.deadline - _call_time(self.driver))

    def _numbers(self, increments: list[Increment], seen: Seen) -> dict[Increment, int | ValueError]:
        return dict(
            zip(increments, counter_values.running(self.key, seen.value, [one.by for one in increments]), strict=True)
        )
