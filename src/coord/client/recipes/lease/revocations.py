"""Revokes the leases of sessions that were closed during an outage, once the cluster is back.

A cluster that comes back gives each lease a new TTL. The keys of a closed session would block its locks for that long,
also for the client that has closed it.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from coord.client import requests
from coord.client.core.retry import is_outage
from coord.client.driver import Driver
from coord.client.steps import RETRY_S
from coord.loops.loop import Nursery
from coord.types import LeaseId

LEASES_MAX: Final = 10_000
"""A client keeps at most this many leases to revoke. Any further ones are left to expire."""
CALLS_MAX: Final = 64
"""How many leases are revoked at a time, so that they leave room for the program's calls when the cluster is back."""


class Revocations:
    """The leases that a client still has to revoke. One task works on them, until the client is closed."""

    def __init__(self, driver: Driver, nursery: Nursery) -> None:
        self._driver = driver
        self._nursery = nursery
        self._leases: dict[LeaseId, None] = {}
        self._is_running = False

    def add(self, lease: LeaseId) -> None:
        """Revoke a lease in the background."""
        if self._driver.is_closed or len(self._leases) >= LEASES_MAX:
            return
        self._leases[lease] = None
        if not self._is_running:
            self._nursery.start_soon(self._run)
            self._is_running = True

    async def _run(self) -> None:
        while self._leases:
            # Notice the closing of the client here. A nursery of the blocking client ends without an error if only its
            # child tasks were cancelled, and this loop would start them again forever.
            await self._driver.loop.checkpoint()
            async with self._driver.loop.nursery() as nursery:
                for lease in tuple(islice(self._leases, CALLS_MAX)):
                    nursery.start_soon(self._revoke, lease)
        self._is_running = False

    async def _revoke(self, lease: LeaseId) -> None:
        # The call can only reach the cluster that granted the lease, or its successor (S49). If a successor has a lease
        # with this id, it is this lease from a backup, and its keys are just as dead (S38).
        try:
            await self._driver.send(requests.lease_revoke(lease), None)
        except Exception as error:
            # No error may escape from this background task, because it would take down the client.
            if is_outage(error):
                await self._driver.loop.sleep(RETRY_S)
                return
        del self._leases[lease]
