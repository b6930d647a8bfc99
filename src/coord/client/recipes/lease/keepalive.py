"""Keeps the leases of a client's sessions alive.

`Renewals` decides when each lease is due, without doing I/O, and `KeepAlive` sends the requests.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import Final, Protocol

from attrs import define, field

from coord.client import requests
from coord.client.clock import Clock, boot_time
from coord.client.core.counters import Counters
from coord.client.core.retry import is_refusal
from coord.client.driver import Driver
from coord.client.log import LOG
from coord.client.recipes.lease.deadline import RENEWALS, LeaseDeadline
from coord.client.recipes.lease.reports import LossReports
from coord.client.recipes.lease.revocations import Revocations
from coord.client.recipes.lease.stalls import Stalls
from coord.client.recipes.lease.watchdog import Watchdog
from coord.client.recipes.runner import run
from coord.client.steps import call
from coord.loops.loop import Nursery
from coord.protocol.ops import Method

CLIENT_CLOSED: Final = "the client was closed"
BATCH_DIVISOR: Final = 12
"""When one lease is due for renewal, others that are due within TTL / BATCH_DIVISOR are renewed in the same request."""
STALL_DIVISOR: Final = 5
"""If the task that renews leases cannot run for at least TTL / STALL_DIVISOR, as in a blocked event loop, that stall is
logged. A stall three times that long can lose the lease."""
LEASES_PER_REQUEST: Final = 1_000
RETRY_S_MIN: Final = 0.05
"""The minimum pause before a failed renewal is retried, so that immediate failures do not cause a busy loop."""
POLL_S: Final = 1.0
"""Lease deadlines are checked at least this often (S24). A single long sleep would not do: while the machine is
suspended, the event loop's timers may stop, but the lease clock keeps running."""


class Leased(Protocol):
    """A session whose lease is renewed."""

    lease_deadline: LeaseDeadline

    def end(self) -> None:
        """Notify the locks and waits that depend on the session that its lease is lost."""


def is_renewal_due(sent_at: float, ttl_s: int, now: float) -> bool:
    """Return whether a grant that was sent at `sent_at` took so long that the first renewal is already due.

    The session then renews the lease before it starts, because it might otherwise count as lost from the beginning.
    """
    return now >= sent_at + ttl_s / RENEWALS


def _note_refusal(sessions: Iterable[Leased], error: Exception | None) -> None:
    if is_refusal(error):
        for session in sessions:
            session.lease_deadline.refusal = str(error)


@define(eq=False)
class Renewals:
    """The leases of a client's sessions, each with the time of its next renewal.

    A review looks at all of them, for those that are lost or due. Opening or closing a session must not cause one, or
    many sessions would cost their square. So each change only brings the time of the next review forward, if need be.
    """

    clock: Clock
    counters: Counters = field(factory=Counters)
    _due: dict[Leased, float] = field(factory=dict)
    _review_at: float = -math.inf
    _ttls: Counter[int] = field(factory=Counter)
    """How many of the leases have each TTL."""

    def __bool__(self) -> bool:
        return bool(self._due)

    def add(self, session: Leased) -> None:
        """Start to renew a lease that was just granted."""
        self._due[session] = session.lease_deadline.renewed_at + session.lease_deadline.ttl_s / RENEWALS
        self._ttls[session.lease_deadline.ttl_s] += 1
        self._review_by(min(self._due[session], session.lease_deadline.expires_at))

    def discard(self, session: Leased) -> None:
        """Stop renewing a lease."""
        if self._due.pop(session, None) is not None:
            self._ttls[session.lease_deadline.ttl_s] -= 1
            if self._ttls[session.lease_deadline.ttl_s] <= 0:
                del self._ttls[session.lease_deadline.ttl_s]

    def sessions(self) -> list[Leased]:
        """Return the sessions whose leases are renewed."""
        return list(self._due)

    def pop_all(self) -> list[Leased]:
        """Stop renewing all leases, and return their sessions."""
        sessions = list(self._due)
        self._due = {}
        self._ttls.clear()
        return sessions

    def lose_all(self, why: str) -> None:
        """Mark all leases as lost."""
        for session in self._due:
            session.lease_deadline.lose(why)
        self._review_by(self.clock())

    def lost(self) -> list[Leased]:
        """Log and return the sessions that are lost. The caller must notify them, and `discard` them."""
        lost = [session for session in self._due if session.lease_deadline.is_lost]
        for session in lost:
            self.counters.sessions_lost += 1
            LOG.warning("session %x is lost: %s", session.lease_deadline.lease, session.lease_deadline.why_lost)
        return lost

    def pop_due(self) -> list[list[Leased]]:
        """Return the sessions to renew now, in one list per request, and schedule their next renewal."""
        now = self.clock()
        if not any(due <= now for due in self._due.values()):
            return []
        batch = [
            session for session, due in self._due.items() if due <= now + session.lease_deadline.ttl_s / BATCH_DIVISOR
        ]
        for session in batch:
            if session.lease_deadline.remaining_s < session.lease_deadline.ttl_s / 2:
                self.counters.sessions_in_danger += 1
                cause = session.lease_deadline.explain_delay()
                LOG.warning(
                    "session %x will be lost in %.1f s unless its lease is renewed; the renewal is late%s",
                    session.lease_deadline.lease,
                    session.lease_deadline.remaining_s,
                    cause,
                )
            # Schedule the next renewal now, so that it is sent on time even if this request hangs.
            self._due[session] = now + session.lease_deadline.ttl_s / RENEWALS
        return [batch[start : start + LEASES_PER_REQUEST] for start in range(0, len(batch), LEASES_PER_REQUEST)]

    def answered(self, sessions: Collection[Leased], sent_at: float, answer: Iterable[tuple[int, int]]) -> None:
        """Record the response to a renewal request. Leases that are missing from the response are retried soon."""
        granted = dict(answer)
        for session in sessions:
            if (ttl_s := granted.get(session.lease_deadline.lease)) is not None:
                session.lease_deadline.acknowledged(sent_at, ttl_s)
            if session in self._due and session.lease_deadline.is_lost:
                self._review_by(self.clock())
        if left := [session for session in sessions if session.lease_deadline.lease not in granted]:
            self.failed(left)

    def failed(self, sessions: Collection[Leased]) -> None:
        """Record that a renewal request failed, and schedule an early retry for its leases."""
        pause_s = min(session.lease_deadline.ttl_s for session in sessions) / RENEWALS / BATCH_DIVISOR
        again = self.clock() + max(pause_s, RETRY_S_MIN)
        for session in sessions:
            if session in self._due:
                self._due[session] = min(self._due[session], again)
                self._review_by(again)

    def in_danger(self) -> list[Leased]:
        """Return the sessions that have less than half of their TTL left."""
        now = self.clock()
        return [
            session
            for session in self._due
            if session.lease_deadline.expires_at - now < session.lease_deadline.ttl_s / 2
        ]

    def remaining_s(self) -> float:
        """Return the seconds until the first of the leases would be lost, if none were renewed."""
        return min((session.lease_deadline.remaining_s for session in self._due), default=math.inf)

    def long_stall_s(self) -> float:
        """Return how many seconds a stall must last to be logged, which depends on the shortest TTL."""
        return min(self._ttls, default=math.inf) / STALL_DIVISOR

    def is_review_due(self) -> bool:
        """Return whether it is time to look for leases that are lost or due."""
        return self.clock() >= self._review_at

    def note_review(self) -> None:
        """Schedule the next review for the next renewal or expiry, but at most `POLL_S` from now."""
        times = (min(due, session.lease_deadline.expires_at) for session, due in self._due.items())
        self._review_at = min(min(times, default=-math.inf), self.clock() + POLL_S)
        # Count again, because a renewal can grant another TTL.
        self._ttls = Counter(session.lease_deadline.ttl_s for session in self._due)

    def pause_s(self) -> float:
        """Return how long the renewal task can sleep until the next review."""
        # Sleep for at least a millisecond, so that rounding cannot cause a busy loop.
        return max(self._review_at - self.clock(), 0.001)

    def _review_by(self, latest: float) -> None:
        self._review_at = min(self._review_at, latest)


class KeepAlive:
    """Renews the leases of all sessions of a client. Renewals that are due at about the same time share a request.

    A background task runs while there are leases to renew, and notifies the sessions that are lost. Code that never
    yields to the event loop keeps that task from running, and finds out about a loss only when it calls the client.
    `shares_loop` is True if the program's own code runs on the same event loop, as with the async client.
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
        """True once the client has begun to close its sessions. No new session may be opened then."""
        self.reports = LossReports(driver, nursery, has_thread=not shares_loop)
        self.revocations = Revocations(driver, nursery)
        self._stalls = Stalls(clock)
        # The watchdog is needed only if the program can block this event loop. It is a real thread that sleeps in real
        # time, so it is also left out under a simulated clock.
        self._watchdog = (
            Watchdog(self._stalls, self._loop.closed_check()) if shares_loop and clock is boot_time else None
        )
        driver.lease_remaining_s = self._renewals.remaining_s
        driver.core.on_restored = self._lose_all

    def add(self, session: Leased) -> None:
        """Start to renew a lease that was just granted."""
        self._note_run()
        if not session.lease_deadline.is_lost:
            session.lease_deadline.stalls = self._stalls
        self._renewals.add(session)
        self._wakeup.set()
        if not self._is_running:
            self._nursery.start_soon(self._run)
            self._is_running = True
            self._watch()

    def discard(self, session: Leased) -> None:
        """Stop renewing a lease."""
        # Record any stall now. The program may close the session right after blocking the loop, before the renewal task
        # gets to run and notice.
        self._note_run()
        self._renewals.discard(session)
        self._wakeup.set()

    def sessions(self) -> list[Leased]:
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
        # S38: the cluster was restored to an earlier state, which may contain the keys of locks that were released
        # since. A surviving session would keep such a key alive, and could take the lock again with the old fencing
        # token. So all sessions end.
        self._renewals.lose_all(why)
        self._wakeup.set()

    def _find_refusals(self) -> None:
        """Record why the cluster is rejecting this client, on the sessions that are close to expiry.

        While the client retries a refused login or connection, its renewals wait instead of failing. The refusal is
        recorded now, so that `SessionLost` can name it.
        """
        if not (sessions := self._renewals.in_danger()):
            return
        core = self._driver.core
        if core.active is None:
            _note_refusal(sessions, core.rotation.error("no member accepts this client"))
        by_lease = {session.lease_deadline.lease: session for session in sessions}
        for one in core._open_calls():
            if one.refusal is not None and not one.is_write and one.code == Method.LEASE_KEEP_ALIVE:
                _note_refusal([by_lease[lease] for lease in one.arguments[0] if lease in by_lease], one.refusal)

    def _review(self) -> None:
        self._find_refusals()
        for session in self._renewals.lost():
            session.end()
            self._renewals.discard(session)
        for sessions in self._renewals.pop_due():
            self._nursery.start_soon(self._renew, sessions, self._clock())
        self._renewals.note_review()

    async def _run(self) -> None:
        try:
            while self._renewals:
                try:
                    self._wakeup = self._loop.event()
                    self._note_run()
                    if self._renewals.is_review_due():
                        self._review()
                    self._watch()
                    pause_s = self._renewals.pause_s()
                    self._note_run(pause_s)
                    with self._loop.within(pause_s):
                        await self._wakeup.wait()
                except Exception:
                    # Nothing else renews the leases, so this task must survive any error, even a `MemoryError`.
                    await self._loop.sleep(RETRY_S_MIN)
        finally:
            self._is_running = False
            if self._watchdog is not None:
                self._watchdog.stop()
            self._note_run(math.inf)
            # Leases remain here only if the client was closed while sessions were still open. End those sessions.
            for session in self._renewals.pop_all():
                session.lease_deadline.lose(CLIENT_CLOSED)
                session.end()

    async def _renew(self, sessions: Sequence[Leased], sent_at: float) -> None:
        try:
            ttl_s = min(session.lease_deadline.ttl_s for session in sessions)
            request = requests.lease_keep_alives([session.lease_deadline.lease for session in sessions], ttl_s)
            reply = await run(self._driver, call(request, timeout=ttl_s))
            self._renewals.answered(sessions, sent_at, reply.answer)
        except Exception as error:
            # A failed renewal does not lose a session: its lease stays valid until its deadline, and the renewal is
            # retried. If the cluster rejected the request, record why, for sessions without a newer renewal.
            _note_refusal([session for session in sessions if session.lease_deadline.renewed_at < sent_at], error)
            self._renewals.failed(sessions)
        self._wakeup.set()
