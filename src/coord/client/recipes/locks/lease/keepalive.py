"""Keeps the leases of a client's sessions alive. `Renewals` is the pure schedule; `KeepAlive` sends the requests."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from attrs import define, field

from coord.client import requests
from coord.client.clock import Clock, boot_time
from coord.client.core.counters import Counters
from coord.client.core.retry import is_refusal
from coord.client.driver import Driver
from coord.client.program.log import LOG
from coord.client.recipes.locks.lease.deadline import RENEWALS
from coord.client.recipes.locks.lease.reports import LossReports
from coord.client.recipes.locks.lease.stalls import Stalls
from coord.client.recipes.locks.lease.state import LeaseState
from coord.client.recipes.locks.lease.watchdog import Watchdog
from coord.client.recipes.runner.aio import run
from coord.client.steps import call
from coord.protocol.ops import Method
from coord.runtime.loop import Nursery

CLIENT_CLOSED: Final = "the client was closed"
BATCH_DIVISOR: Final = 12
"""A request also renews the leases that are due within their TTL divided by this."""
STALL_DIVISOR: Final = 5
"""A stall is logged if it lasts for the TTL divided by this. One that is three times as long can lose the lease."""
LEASES_PER_REQUEST: Final = 1_000
RETRY_S_MIN: Final = 0.05
"""A renewal that fails at once must not cause a busy loop."""
POLL_S: Final = 1.0
"""The deadlines are checked at least this often (S24). While the machine is suspended, a program's timers may
stop, but the clock for leases goes on.
"""


def is_renewal_due(sent_at: float, ttl_s: int, now: float) -> bool:
    """Return whether a grant took so long that its session must begin with a renewal, or it could begin as lost."""
    return now >= sent_at + ttl_s / RENEWALS


def _note_refusal(sessions: Iterable[LeaseState], error: Exception | None) -> None:
    if is_refusal(error):
        for session in sessions:
            session.lease_deadline.refusal = str(error)


@define(eq=False)
class Renewals:
    """The leases of a client's sessions, each with the time of its next renewal."""

    clock: Clock
    counters: Counters = field(factory=Counters)
    _due: dict[LeaseState, float] = field(factory=dict)

    def __bool__(self) -> bool:
        return bool(self._due)

    def add(self, session: LeaseState) -> None:
        """Start to renew a lease that was just granted."""
        self._due[session] = session.lease_deadline.renewed_at + session.lease_deadline.ttl_s / RENEWALS

    def discard(self, session: LeaseState) -> None:
        """Stop renewing a lease."""
        self._due.pop(session, None)

    def sessions(self) -> list[LeaseState]:
        """Return the sessions whose leases are renewed."""
        return list(self._due)

    def pop_all(self) -> list[LeaseState]:
        """Stop renewing all leases, and return their sessions."""
        sessions = list(self._due)
        self._due = {}
        return sessions

    def lose_all(self, why: str) -> None:
        """Mark all leases as lost."""
        for session in self._due:
            session.lease_deadline.lose(why)

    def lost(self) -> list[LeaseState]:
        """Return the sessions that are lost; the caller notifies them, and discards them."""
        lost = [session for session in self._due if session.lease_deadline.is_lost]
        for session in lost:
            self.counters.sessions_lost += 1
            LOG.warning("session %x is lost: %s", session.lease_deadline.lease, session.lease_deadline.why_lost)
        return lost

    def pop_due(self) -> list[list[LeaseState]]:
        """Return the leases to renew now, in a list for each request."""
        now = self.clock()
        if not any(due <= now for due in self._due.values()):
            return []
        batch = [
            session for session, due in self._due.items() if due <= now + session.lease_deadline.ttl_s / BATCH_DIVISOR
        ]
        for session in batch:
            if session.remaining_s < session.ttl_s / 2:
                self.counters.sessions_in_danger += 1
                cause = session.lease_deadline.explain_delay()
                LOG.warning("session %x is in danger: lost in %.1f s%s", session.lease, session.remaining_s, cause)
            # The next renewal is sent on time, even if this one gets stuck.
            self._due[session] = now + session.lease_deadline.ttl_s / RENEWALS
        return [batch[start : start + LEASES_PER_REQUEST] for start in range(0, len(batch), LEASES_PER_REQUEST)]

    def answered(self, sessions: Collection[LeaseState], sent_at: float, answer: Iterable[tuple[int, int]]) -> None:
        """Record the answer to a renewal. Leases that are not in it are due again soon."""
        granted = dict(answer)
        for session in sessions:
            if (ttl_s := granted.get(session.lease_deadline.lease)) is not None:
                session.lease_deadline.acknowledged(sent_at, ttl_s)
        if left := [session for session in sessions if session.lease_deadline.lease not in granted]:
            self.failed(left)

    def failed(self, sessions: Collection[LeaseState]) -> None:
        """Record that a request failed: its leases are due again soon."""
        pause_s = min(session.lease_deadline.ttl_s for session in sessions) / RENEWALS / BATCH_DIVISOR
        again = self.clock() + max(pause_s, RETRY_S_MIN)
        for session in sessions:
            if session in self._due:
                self._due[session] = min(self._due[session], again)

    def in_danger(self) -> list[LeaseState]:
        """Return the sessions that have less than half of their TTL left."""
        now = self.clock()
        return [session for session in self._due if session.lease_deadline.expires_at - now < session.ttl_s / 2]

    def remaining_s(self) -> float:
        """Seconds until the first lease is lost, unless it is renewed."""
        return min((session.remaining_s for session in self._due), default=math.inf)

    def long_stall_s(self) -> float:
        """The length from which a stall is logged."""
        return min((session.ttl_s for session in self._due), default=math.inf) / STALL_DIVISOR

    def pause_s(self) -> float:
        """Seconds until there is something to do."""
        first = min((min(due, session.lease_deadline.expires_at) for session, due in self._due.items()), default=0.0)
        # At least a millisecond, so that rounding cannot cause a busy loop.
        return min(max(first - self.clock(), 0.001), POLL_S)


class KeepAlive:
    """Renews the leases of all sessions of a client. Renewals that are due at about the same time share a request.

    Its task runs while there are leases to renew. A block that never yields to other tasks learns of a loss only from
    its own calls. `shares_loop` says that the program's code runs on the same event loop.
    """

    def __init__(self, driver: Driver, nursery: Nursery, clock: Clock, *, shares_loop: bool = True) -> None:
        self._driver = driver
        self._loop = driver.loop
        self._nursery = nursery
        self._clock = clock
        self._renewals = Renewals(clock, driver.core.counters)
        self._wakeup = self._loop.event()
        self._is_running = False
        self.is_closed = False
        """True once the client is ending its sessions."""
        self.reports = LossReports(driver, nursery, has_thread=not shares_loop)
        self._stalls = Stalls(clock)
        # A thread cannot follow a simulated clock.
        self._watchdog = (
            Watchdog(self._stalls, self._loop.closed_check()) if shares_loop and clock is boot_time else None
        )
        driver.lease_remaining_s = self._renewals.remaining_s
        driver.core.on_restored = self._lose_all

    def add(self, session: LeaseState) -> None:
        """Start to renew a lease that was just granted."""
        self._note_run()
        if not session.is_lost:
            session.lease_deadline.stalls = self._stalls
        self._renewals.add(session)
        self._wakeup.set()
        if not self._is_running:
            self._nursery.start_soon(self._run)
            self._is_running = True
            self._watch()

    def discard(self, session: LeaseState) -> None:
        """Stop renewing a lease."""
        self._note_run()  # a block may end right after its stall, before the task runs
        self._renewals.discard(session)
        self._wakeup.set()

    def sessions(self) -> list[LeaseState]:
        """Return the sessions that are open."""
        return self._renewals.sessions()

    def _note_run(self, pause_s: float = 0.0) -> None:
        stall = self._stalls.note_run(pause_s)
        if stall is not None and stall.late_s(self._clock()) >= self._renewals.long_stall_s():
            LOG.warning("sessions could not be renewed: %s", self._stalls.describe(stall))

    def _watch(self) -> None:
        if self._watchdog is not None:
            self._watchdog.watch(self._renewals.long_stall_s())

    def _lose_all(self, why: str) -> None:
        # S38: a backup has the keys of its moment. A session would renew a lock that it has released since, and take
        # it again with the old fence.
        self._renewals.lose_all(why)
        self._wakeup.set()

    def _find_refusals(self) -> None:
        """Note the refusals that end no renewal in time, because the client goes on logging in or connecting."""
        if not (sessions := self._renewals.in_danger()):
            return
        core = self._driver.core
        if core.active is None:
            _note_refusal(sessions, core.rotation.error("no member accepts this client"))
        for one in core._open_calls():
            if one.refusal is not None and not one.is_write and one.code == Method.LEASE_KEEP_ALIVE:
                leases = set(one.arguments[0])
                _note_refusal([session for session in sessions if session.lease in leases], one.refusal)

    async def _run(self) -> None:
        try:
            while self._renewals:
                try:
                    self._wakeup = self._loop.event()
                    self._note_run()
                    self._find_refusals()
                    for session in self._renewals.lost():
                        session.end()
                        self._renewals.discard(session)
                    for sessions in self._renewals.pop_due():
                        self._nursery.start_soon(self._renew, sessions, self._clock())
                    self._watch()
                    pause_s = self._renewals.pause_s()
                    self._note_run(pause_s)
                    with self._loop.within(pause_s):
                        await self._wakeup.wait()
                except Exception:
                    # Nobody else renews the leases, so no error may end this task, not even a lack of memory.
                    await self._loop.sleep(RETRY_S_MIN)
        finally:
            self._is_running = False
            if self._watchdog is not None:
                self._watchdog.stop()
            self._note_run(math.inf)
            # There are leases left only if the client was closed before its sessions.
            for session in self._renewals.pop_all():
                session.lease_deadline.lose(CLIENT_CLOSED)
                session.end()

    async def _renew(self, sessions: Sequence[LeaseState], sent_at: float) -> None:
        try:
            ttl_s = min(session.lease_deadline.ttl_s for session in sessions)
            request = requests.lease_keep_alives([session.lease_deadline.lease for session in sessions], ttl_s)
            reply = await run(self._driver, call(request, timeout=ttl_s))
            self._renewals.answered(sessions, sent_at, reply.answer)
        except Exception as error:
            # Without a valid answer, the leases live until their deadlines.
            _note_refusal([session for session in sessions if session.lease_deadline.renewed_at < sent_at], error)
            self._renewals.failed(sessions)
        self._wakeup.set()
