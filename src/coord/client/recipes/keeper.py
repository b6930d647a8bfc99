"""Keeps the leases of a client's sessions alive, and tells sessions that their lease is lost."""

from __future__ import annotations

from collections.abc import Sequence

from coord.client import verbs
from coord.client.clock import Clock
from coord.client.driver import Driver
from coord.client.recipes.renewals import RETRY_S_MIN, Kept, Renewals
from coord.client.recipes.running import run
from coord.client.recipes.steps import ask
from coord.transport.loop import Nursery


class Keeper:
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

    def add(self, kept: Kept) -> None:
        """Start to keep a lease that was just granted."""
        self._renewals.add(kept)
        self._news.set()
        if not self._is_running:
            self._nursery.start_soon(self._run)
            self._is_running = True

    def discard(self, kept: Kept) -> None:
        """Stop keeping a lease."""
        self._renewals.discard(kept)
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
                    for kept in self._renewals.lost():
                        kept.end()
                        self._renewals.discard(kept)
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
            for kept in self._renewals.take_all():
                kept.tenure.lose("the client was closed")
                kept.end()

    async def _renew(self, some: Sequence[Kept], sent_at: float) -> None:
        try:
            ttl_s = min(kept.tenure.ttl_s for kept in some)
            verb = verbs.lease_keep_alives([kept.tenure.lease for kept in some], ttl_s)
            reply = await run(self._driver, ask(verb, timeout=ttl_s))
            self._renewals.answered(some, sent_at, reply.answer)
        except Exception:
            # Without a valid answer, the leases live until their deadlines.
            self._renewals.failed(some)
        self._news.set()
