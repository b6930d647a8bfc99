"""A release that does not wait for the cluster. Both clients run it on their event loop."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from coord.client.driver import Driver
from coord.client.recipes.locks.lease.claims import remove_key
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.runner.aio import run
from coord.client.recipes.runner.steps import RETRY_S
from coord.client.requests import Request
from coord.errors import ClientClosed, FenceLost
from coord.runtime.loop import Nursery


def send_release(driver: Driver, nursery: Nursery, contender: Contender, delete: Request[Any]) -> None:
    """Send the delete from `Contender.release`. It needs a task only if it fails."""

    def on_error(error: Exception) -> None:
        # After `FenceLost` the key is gone, or is a newer one.
        if not isinstance(error, FenceLost | ClientClosed):
            nursery.start_soon(_retry, driver, contender, delete)

    with suppress(ClientClosed):
        driver.post(delete, on_error)


async def _retry(driver: Driver, contender: Contender, delete: Request[Any]) -> None:
    """S26: whatever fails, the key must go. Otherwise it would hold the lock for as long as the session lives."""
    lease_deadline = contender.lease_deadline
    while not lease_deadline.is_lost:
        try:
            await run(driver, remove_key(contender.key, lease_deadline.lease, delete.fence))
        except (FenceLost, ClientClosed):
            return
        except Exception:
            await driver.loop.sleep(RETRY_S)
        else:
            return
