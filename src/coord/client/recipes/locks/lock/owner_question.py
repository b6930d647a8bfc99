"""Finds out, at the end of a wait, whether somebody has the lock or the cluster is away."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from coord.client.driver import Driver
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.runner.aio import run
from coord.errors import CoordError
from coord.runtime.loop import Nursery

WITHDRAW_S: Final = 0.3
"""S26: a wait that has ended gives the cluster this time to remove its key, and to say who has the lock."""


class OwnerQuestion:
    """Asks who has a name. It is a read, which a slow disk does not delay, and runs beside the removal of a key."""

    def __init__(self, driver: Driver, nursery: Nursery, contender: Contender, tries_once: bool) -> None:
        self._driver = driver
        self._has_ended = driver.loop.event()
        self._owner: str | None = None
        timeout_s = driver.cleanup_timeout_s if tries_once and driver.core.active is not None else WITHDRAW_S
        nursery.start_soon(self._ask, contender, timeout_s)

    async def _ask(self, contender: Contender, timeout_s: float) -> None:
        try:
            with self._driver.loop.within(timeout_s), suppress(CoordError):
                self._owner = await run(self._driver, contender.describe_owner())
        finally:
            self._has_ended.set()

    async def answer(self) -> str | None:
        """Return who has the name, an empty string if nobody is in the way, or None without an answer."""
        await self._has_ended.wait()
        return self._owner
