"""Runs the steps of recipes for a thread."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

from attrs import frozen

from coord.client.driver import Driver
from coord.client.recipes.outages import PAUSE_S, LimitWait
from coord.client.recipes.runner.aio import run
from coord.client.recipes.runner.steps import Answer, Outcome, Steps, StepsTimeout
from coord.client.requests import Request
from coord.client.sync.driver import BlockingDriver
from coord.client.sync.portal import Failed

POLL_S: Final = 1.0
"""A thread cannot be cancelled. So while it waits, it checks this often whether it should go on."""


@frozen
class Runner:
    """Runs steps on the client's thread while the caller waits. It gives up once `should_stop` returns True."""

    driver: BlockingDriver
    should_stop: Callable[[], bool] = lambda: False

    def run(self, steps: Steps[Outcome], until: float = math.inf) -> Outcome:
        """Run a recipe to its end, and return its outcome.

        Raises what the recipe raises. Raises `StepsTimeout` at `until` on the monotonic clock, or at most `POLL_S`
        after `should_stop` has become true.
        """
        self._raise_if_stopped()
        if time.monotonic() >= until:
            raise StepsTimeout
        try:
            outcome: Outcome = self.driver.run(_run, steps, until, poll=self._raise_if_stopped)
            return outcome
        except Failed as failed:
            raise failed.error from failed.error.__cause__

    def _raise_if_stopped(self) -> None:
        if self.should_stop():
            raise StepsTimeout


def send_through_limit(driver: BlockingDriver, request: Request[Answer], timeout: float | None) -> Answer:
    """Like `send_wrapped`, but wait at a limit of the user."""
    at_limit = LimitWait(time.monotonic() + driver.seconds(timeout))
    while True:
        try:
            return driver.send_wrapped(request, timeout)
        except Failed as failed:
            if not at_limit.goes_on(failed.error, time.monotonic()):
                raise
        time.sleep(PAUSE_S)


async def _run(driver: Driver, steps: Steps[Outcome], until: float) -> Outcome:
    with driver.loop.scope(deadline=until):
        return await run(driver, steps)
    raise StepsTimeout
