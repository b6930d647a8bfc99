"""Lets the concurrent calls of one client share a write to a key, while each keeps its own timeout.

`increments.py` and `rates.py` say what is written. Like `aio.py`, this runs on the client's event loop.
"""

from __future__ import annotations

import math
from collections.abc import Hashable
from copy import copy
from typing import Any

from attrs import define, field

from coord.client.core.retry import attempt_timeout_s, closed_before_answer, timed_out
from coord.client.driver import Driver
from coord.client.log import LOG
from coord.client.requests import Request, range_, status
from coord.client.updates.aio import Updates, call_time, rounded, too_late
from coord.client.updates.turns import Seen, Turn
from coord.errors import ClientClosed, OutcomeUnknown
from coord.loops.loop import Event, Scope
from coord.protocol.features import ADDS


@define(eq=False)
class Share[Result]:
    """One caller's part in a shared write."""

    timeout: float
    deadline: float = field(default=math.inf, init=False)
    may_be_applied: bool = field(default=False, init=False)
    """True while this share is part of a write that was sent and has not definitely failed."""
    outcome: Result | Exception | None = field(default=None, init=False)
    has_ended: Event = field(init=False)

    async def wait_in(self, batch: Batch[Any]) -> Result:
        """Join a batch, and return the result that it gives this share."""
        driver = batch.driver
        self.deadline = call_time(driver) + self.timeout
        self.has_ended = driver.loop.event()
        batch.join(self)
        try:
            await driver.wait_until(self.has_ended.is_set, self.has_ended.wait, self.timeout)
            if self.outcome is None and self is batch.most_patient:
                # This share has timed out. But the request in flight, which serves several callers, uses this one's
                # deadline, so it is about to time out too. Wait for its error, which is more informative than a generic
                # timeout.
                await self.has_ended.wait()
        finally:
            batch.remove(self)
        if self.outcome is None:
            if self.may_be_applied:
                raise timed_out(self.timeout, is_in_doubt=True, refusal=None)
            raise too_late(driver, self.timeout)
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome


class NobodyWaitsError(Exception):
    """All shares of an attempt have ended, so the attempt must send nothing more."""


@define(eq=False)
class Batch[AnyShare: Share[Any]]:
    """The waiting calls for one key, which are combined into shared writes.

    A separate task sends the writes. If one of the callers did, its cancellation would lose the answer for all of them.
    The task is not in the client's nursery, because shielded cleanup code must still be able to make calls after that
    nursery is cancelled. The task ends as soon as no share is waiting.
    """

    driver: Driver
    key: bytes
    batches: dict[Hashable, Any]
    """The client's batches of this kind that further calls may join."""
    name: Hashable
    """The key of this batch in `batches`, or None if it is not shared."""
    scope: Scope = field(init=False)
    waiting: dict[AnyShare, None] = field(factory=dict, init=False)
    sharing: list[AnyShare] = field(factory=list, init=False)
    """The shares of the current attempt. Those that arrive later wait for the next attempt, so that none of them is
    judged by a value that was read before it began."""
    turn: Turn | None = field(default=None, init=False)
    most_patient: AnyShare | None = field(default=None, init=False)
    """The share with the latest deadline in the request in flight. The request uses that deadline."""

    # -- callers

    def join(self, share: AnyShare) -> None:
        """Add a share to those that wait for the next write. The first one starts the batch's task."""
        is_first = not self.waiting
        self.waiting[share] = None
        if is_first:
            if self.name is not None:
                self.batches[self.name] = self
            self.scope = self.driver.loop.scope()
            self.driver.loop.spawn(self.serve, name="coord shared writes")
        elif self.turn is not None and share.timeout < self.turn.timeout:
            # The batch waits for its turn at the key with the shortest timeout among its shares. A pause that lets
            # other clients write is limited to a fraction of that timeout, so wake the batch to recompute its wait.
            self.turn.timeout = share.timeout
            self.turn.wake()

    def remove(self, share: AnyShare) -> None:
        """Forget a share that has ended, and stop the batch's task if that was the last one."""
        if share not in self.waiting:
            return
        del self.waiting[share]
        if not self.waiting:
            if self.name is not None:
                del self.batches[self.name]
            self.scope.cancel()

    def _end(self, share: AnyShare, outcome: object) -> None:
        if share in self.waiting:
            share.outcome = outcome
            share.has_ended.set()
            self.remove(share)

    def _fail(self, error: Exception) -> None:
        """End the current attempt's shares, each with its own copy of `error`, to which it adds its own traceback."""
        for share in self.sharing:
            self._end(share, error if self.name is None else copy(error))

    # -- turns

    async def serve(self) -> None:
        """Write for the waiting shares, until none is left."""
        try:
            with self.scope:
                while self.waiting:
                    await self._take_turn()
        except Exception as error:
            # Under Trio this is a system task, and an exception that left it would end the program's `trio.run`.
            LOG.exception("the task that makes shared writes has failed")
            for share in tuple(self.waiting):
                self._end(share, error)
        finally:
            # Shares are only still waiting here if the event loop is shutting down. Fail them.
            for share in tuple(self.waiting):
                is_sent = share.may_be_applied
                self._end(share, closed_before_answer() if is_sent else ClientClosed("the client is closed"))

    async def _take_turn(self) -> None:
        """Wait for a turn at the key, and make one write for the waiting shares."""
        raise NotImplementedError

    def _suspects_outage(self) -> bool:
        core = self.driver.core
        active = core.active
        return bool(active is None or active.refusals or active.is_silent or not core.rotation.leader_id)

    # -- requests

    def _in_time(self) -> list[AnyShare]:
        """End this attempt's shares whose timeout has passed, and return those that still wait.

        Raises `NobodyWaitsError` if there are none.
        """
        now = call_time(self.driver)
        for share in self.sharing:
            if not share.deadline > now:
                self._end(share, too_late(self.driver, share.timeout))
        self.sharing = [share for share in self.sharing if share in self.waiting]
        if not self.sharing:
            raise NobodyWaitsError
        return self.sharing

    async def _cluster_adds(self, updates: Updates) -> bool:
        """Return whether the cluster knows the flag `add`. Ask, unless it does, or the client has asked recently.

        Simply trying an add would be worse. Suppose that an older cluster is asked to add, and the connection breaks
        before its refusal arrives. The client sends the add again, and is refused. By S19, that refusal says nothing
        about the first attempt, so the call would end in `OutcomeUnknown`, where a compare-and-set would have worked.
        """
        if not updates.cluster_adds and self.driver.now() >= updates.ask_again_at:
            version = (await self._ask(status())).cluster_version
            updates.note_adds(self.driver.now(), cluster_adds=ADDS.is_on(version))
        return bool(updates.cluster_adds)

    async def _read(self) -> Seen:
        kvs = (await self._ask(range_(self.key, {}, 0))).kvs
        return Seen.of(kvs[0] if kvs else None)

    async def _ask[Answer](self, request: Request[Answer]) -> Answer:
        """Make a request that does not change the key."""
        self._in_time()
        return await self._call(request)

    async def _send[Answer](self, turn: Turn, request: Request[Answer]) -> Answer:
        """Send the write that contains all shares in `sharing`."""
        # If the node does not answer, try another node early enough for the share with the shortest timeout.
        request.attempt_timeout_s = attempt_timeout_s(turn.timeout)
        for share in self.sharing:
            share.may_be_applied = True
        is_in_doubt = True
        try:
            answer = await self._call(request)
            is_in_doubt = False
        except Exception as error:
            is_in_doubt = isinstance(error, OutcomeUnknown)
            raise
        finally:
            # After a write that has succeeded, the shares get their results before any other task runs.
            for share in self.sharing:
                share.may_be_applied = is_in_doubt
        return answer

    async def _call[Answer](self, request: Request[Answer]) -> Answer:
        """Make a request with the longest time that any share has left, so that none is cut short by another."""
        self.most_patient = max(self.sharing, key=lambda share: share.deadline)
        try:
            return await self.driver.send(request, rounded(self.most_patient.deadline - call_time(self.driver)))
        finally:
            self.most_patient = None
