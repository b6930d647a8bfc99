"""Which leases to renew when, and which of them together. Pure: the clock is an argument."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final, Protocol

from attrs import define, field

from coord.client import requests
from coord.client.clock import Clock
from coord.client.core.counters import Counters
from coord.client.driver import Driver
from coord.client.log import LOG
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.runner.aio import run
from coord.client.recipes.runner.steps import call
from coord.runtime.loop import Nursery

TTL_S_DEFAULT: Final = 10
RENEWALS: Final = 3
"""How often a lease is renewed per TTL."""
SHARING: Final = 12
"""A renewal takes along the leases that are due within this share of their TTL."""
LEASES_PER_REQUEST: Final = 1_000
RETRY_S_MIN: Final = 0.05
POLL_S: Final = 1.0
"""The deadlines are checked at least this often (S24). While the machine is suspended, a program's timers may stand
still, but the clock for leases goes on.
"""


class Lessee(Protocol):
    """A session whose lease is kept alive."""

    @property
    def lease_deadline(self) -> LeaseDeadline:
        """The lease."""

    def end(self) -> None:
        """Take note that the lease is lost."""


@define(eq=False)
class Renewals:
    """The leases of a client's sessions, each with the time of its next renewal."""

    clock: Clock
    counters: Counters = field(factory=Counters)
    _due: dict[Lessee, float] = field(factory=dict)

    def __bool__(self) -> bool:
        return bool(self._due)

    def add(self, lessee: Lessee) -> None:
        """Start to keep a lease that was just granted."""
        self._due[lessee] = self.clock() + lessee.lease_deadline.ttl_s / RENEWALS

    def discard(self, lessee: Lessee) -> None:
        """Stop keeping a lease."""
        self._due.pop(lessee, None)

    def take_all(self) -> list[Lessee]:
        """Stop keeping all leases, and return their sessions."""
        lessee, self._due = list(self._due), {}
        return lessee

    def lose_all(self, why: str) -> None:
        """Mark all leases as lost."""
        for lessee in self._due:
            lessee.lease_deadline.lose(why)

    def lost(self) -> list[Lessee]:
        """Return the sessions that are lost; the caller tells them, and discards them."""
        lost = [lessee for lessee in self._due if lessee.lease_deadline.is_lost]
        for lessee in lost:
            self.counters.sessions_lost += 1
            LOG.warning("session %x is lost: %s", lessee.lease_deadline.lease, lessee.lease_deadline.why_lost)
        return lost

    def take_due(self) -> list[list[Lessee]]:
        """Return the leases to renew now, in a list for each request."""
        now = self.clock()
        if not any(due <= now for due in self._due.values()):
            return []
        sharing = [lessee for lessee, due in self._due.items() if due <= now + lessee.lease_deadline.ttl_s / SHARING]
        for lessee in sharing:
            if lessee.lease_deadline.remaining_s < lessee.lease_deadline.ttl_s / 2:
                self.counters.sessions_in_danger += 1
                LOG.warning(
                    "session %x is in danger: lost in %.1f s",
                    lessee.lease_deadline.lease,
                    lessee.lease_deadline.remaining_s,
                )
            # The next renewal is sent on time, even if this one gets stuck.
            self._due[lessee] = now + lessee.lease_deadline.ttl_s / RENEWALS
        return [sharing[start : start + LEASES_PER_REQUEST] for start in range(0, len(sharing), LEASES_PER_REQUEST)]

    def answered(self, some: Collection[Lessee], sent_at: float, answer: Iterable[tuple[int, int]]) -> None:
        """Take the answer to a renewal. Leases that are not in it are due again soon."""
        granted = dict(answer)
        for lessee in some:
            if (ttl_s := granted.get(lessee.lease_deadline.lease)) is not None:
                lessee.lease_deadline.acknowledged(sent_at, ttl_s)
        if left := [lessee for lessee in some if lessee.lease_deadline.lease not in granted]:
            self.failed(left)

    def failed(self, some: Collection[Lessee]) -> None:
        """Note that a request failed: its leases are due again soon."""
        pause_s = min(lessee.lease_deadline.ttl_s for lessee in some) / RENEWALS / SHARING
        again = self.clock() + max(pause_s, RETRY_S_MIN)
        for lessee in some:
            if lessee in self._due:
                self._due[lessee] = min(self._due[lessee], again)

    def remaining_s(self) -> float:
        """Seconds until the first lease would be lost."""
        return min((lessee.lease_deadline.expires_at for lessee in self._due), default=0.0) - self.clock()

    def pause_s(self) -> float:
        """Seconds until there is something to do."""
        first = min((min(due, lessee.lease_deadline.expires_at) for lessee, due in self._due.items()), default=0.0)
        # At least a millisecond, so that rounding cannot cause a busy loop.
        return min(max(first - self.clock(), 0.001), POLL_S)


class KeepAlive:
    """Renews the leases of all sessions of a client. Renewals that are due at about the same time share a request.

    Its task runs while there are leases to keep. A body that never yields to other tasks learns of a loss only from its
    own calls.
    """

    def __init__(self, driver: Driver, nursery: Nursery, clock: Clock) -> None:
        self._driver = driver
        self._loop = driver.loop
        self._nursery = nursery
        self._clock = clock
        self._renewals = Renewals(clock, driver.core.counters)
        self._news = self._loop.event()
        self._is_running = False
        driver.core.on_restored = self._lose_all

    def add(self, lessee: Lessee) -> None:
        """Start to keep a lease that was just granted."""
        self._renewals.add(lessee)
        self._news.set()
        if not self._is_running:
            self._nursery.start_soon(self._run)
            self._is_running = True

    def discard(self, lessee: Lessee) -> None:
        """Stop keeping a lease."""
        self._renewals.discard(lessee)
        self._news.set()

    def _lose_all(self) -> None:
        # S38: a backup has the keys of its moment. A session would renew a lock that it has released since, and take
        # it again with the old fence.
        self._renewals.lose_all("the cluster was restored from a backup")
        self._news.set()

    async def _run(self) -> None:
        try:
            while self._renewals:
                try:
                    self._news = self._loop.event()
                    for lessee in self._renewals.lost():
                        lessee.end()
                        self._renewals.discard(lessee)
                    for some in self._renewals.take_due():
                        self._nursery.start_soon(self._renew, some, self._clock())
                    with self._loop.within(self._renewals.pause_s()):
                        await self._news.wait()
                except Exception:
                    # Nobody else renews the leases, so no error may end this task, not even a lack of memory.
                    await self._loop.sleep(RETRY_S_MIN)
        finally:
            self._is_running = False
            # There are leases left only if the client was closed before its sessions.
            for lessee in self._renewals.take_all():
                lessee.lease_deadline.lose("the client was closed")
                lessee.end()

    async def _renew(self, some: Sequence[Lessee], sent_at: float) -> None:
        try:
            ttl_s = min(lessee.lease_deadline.ttl_s for lessee in some)
            request = requests.lease_keep_alives([lessee.lease_deadline.lease for lessee in some], ttl_s)
            reply = await run(self._driver, call(request, timeout=ttl_s))
            self._renewals.answered(some, sent_at, reply.answer)
        except Exception:
            # Without a valid answer, the leases live until their deadlines.
            self._renewals.failed(some)
        self._news.set()
