"""Makes `update` calls wait for their turn at a key, and merges concurrent `increment` calls into one write.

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
        """Return the client's `Updates`, creating a new one at first use and after a fork."""
        driver.require_own_run()
        updates: Updates | None = driver.recipe_states.get(Updates)
        if updates is None or updates.forks != forks.count():
            updates = Updates(forks.count())
            driver.recipe_states[Updates] = updates
        return updates


def _call_time(driver: Driver) -> float:
    """Return the current time for deadlines, which excludes the time spent on the client's first handshake (S45)."""
    return driver.now() - driver.handshake_s


def _rounded(timeout: float) -> float:
    """Round a timeout up to whole milliseconds, so that it reads well in error messages."""
    return math.ceil(timeout * 1000) / 1000 if math.isfinite(timeout) else timeout


def _too_late(driver: Driver, timeout: float) -> CoordError:
    """Return the error of a caller whose time has run out before its write was sent."""
    if driver.core.active is None:
        return unreachable(timeout, driver.core.rotation)
    return timed_out(timeout, False, None)


async def _await_turn(driver: Driver, lines: Lines, turn: Turn, deadline: float) -> bool:
    """Queue for a key until `deadline`, and return whether the caller got its turn.

    If it did, it must end the turn with `lines.leave`.
    """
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
        # Leave the queue after a timeout or a cancellation. An overdue holder of the turn gets overtaken, but a waiter
        # does not, so an abandoned waiter would block the queue forever.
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
        """Wait for this call's turn at the key, and return the key's current value and mod revision."""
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
            # Too little time is left for the write. Under overload, every caller would get its turn at the last moment,
            # and every write would time out with an unknown outcome. So give the turn to a caller with more time, and
            # fail cleanly at the deadline.
            self.end()
            await driver.loop.sleep(max(0.0, left_s))
            raise _too_late(driver, turn.timeout)
        seen = turn.line.known_to(turn, driver.now()) or await _read(driver, turn.key, _rounded(left_s))
        self.deadline = deadline + driver.handshake_s
        return seen

    def end(self) -> None:
        """Pass the turn at the key to the next caller.

        S21: in a child process that the `change` function has forked, do nothing, because the turn is the parent's.
        """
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
    """True while this increment is part of a write that was sent and has not definitely failed."""
    outcome: int | Exception | None = None
    has_ended: Event = field(init=False)

    async def run(self, driver: Driver) -> int:
        """Join the shared write for this key, wait for it, and return the counter's value after this increment."""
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
                # This increment has timed out. But the request in flight, which several increments share, uses this
                # one's deadline, so it is about to time out too. Wait for its error, which is more informative than a
                # generic timeout.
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
    """The pending increments of one key, which are combined into shared writes.

    A separate task sends the writes. If one of the callers did, its cancellation would lose the answer for all of them.
    The task is not in the client's nursery, because shielded cleanup code must still be able to increment after that
    nursery is cancelled. The task ends as soon as no increment is waiting.
    """

    driver: Driver
    updates: Updates
    key: bytes
    scope: Scope
    waiting: dict[Increment, None] = field(factory=dict)
    turn: Turn | None = None
    most_patient: Increment | None = None
    """The increment with the latest deadline in the request in flight. The request uses that deadline."""

    def add(self, increment: Increment) -> None:
        self.waiting[increment] = None
        if self.turn is not None and increment.timeout < self.turn.timeout:
            # The batch of increments waits for its turn at the key with the shortest timeout among them. A pause that
            # lets other clients write is limited to a fraction of that timeout, so wake the batch to recompute its
            # wait.
            self.turn.timeout = increment.timeout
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
            # Increments are only still waiting here if the event loop is shutting down. Fail them.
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
            # Without a connection, start with a read instead of writing from the cached value. If the outage lasts, the
            # callers then get an error that guarantees that nothing was changed.
            seen = None if driver.core.active is None else turn.line.guess(driver.now())
            while self.waiting and turn.written is None:
                increments = list(self.waiting)
                try:
                    seen = await self._try(turn, increments, seen)
                except Exception as error:
                    for increment in increments:
                        increment.may_be_applied &= isinstance(error, OutcomeUnknown)
                        # Fail each increment with its own copy of the error, because each caller adds its own traceback
                        # when it raises the error.
                        self._end(increment, copy(error))
                    return
                finally:
                    self.most_patient = None
        finally:
            self.updates.lines.leave(turn, driver.now())

    async def _try(self, turn: Turn, increments: list[Increment], seen: Seen | None) -> Seen | None:
        """Try to apply the increments in one compare-and-set.

        If the compare fails, returns the state of the key for the next attempt, or None if the key has to be read
        again.
        """
        if not (increments := self._in_time(increments)):
            return seen
        if seen is None or any(isinstance(one, ValueError) for one in self._numbers(increments, seen).values()):
            # Read the key if its value is unknown, or if the cached value would make an increment fail. The cache may
            # be stale, so only a fresh read justifies an error.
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
        # Several increments share this write. If the node does not answer, try another node early enough for the
        # increment with the shortest timeout.
        request.attempt_timeout_s = attempt_timeout_s(turn.timeout)
        turn.tries += 1
        for increment in numbers:
            increment.may_be_applied = True
        # Callers only get their numbers once the write is known to have succeeded. If the request is retried, the
        # cluster's stored answer says whether it did (S18). If the outcome stays unknown, the numbers are never handed
        # out, and no new write is made for these increments.
        response: TxnResponse | None = None
        # `AnswerGone` means that a retried write's first response was too large for the cluster to keep. Only a failed
        # compare, which returns the key's value, has such a response, so treat it as one.
        with suppress(AnswerGone):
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
        """Return the timeout for a request that `increments` share: the longest time that any of them has left.

        That way no caller is cut short by another caller's shorter timeout.
        """
        self.most_patient = max(increments, key=lambda increment: increment.deadline)
        return _rounded(self.most_patient.deadline - _call_time(self.driver))

    def _numbers(self, increments: list[Increment], seen: Seen) -> dict[Increment, int | ValueError]:
        return dict(
            zip(increments, counter_values.running(self.key, seen.value, [one.by for one in increments]), strict=True)
        )
