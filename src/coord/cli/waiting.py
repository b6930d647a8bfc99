"""Lets `lock`, `elect` and `register` wait for a cluster that is away, slow or full, and say so (S45)."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import TypeVar

from coord.cli.stdio import show_message
from coord.client.recipes.outages import PAUSE_S, WAIT_LOG, is_outage, report_wait
from coord.client.recipes.session.sync import BlockingSession
from coord.client.sync.client import BlockingClient
from coord.errors import CoordError, SessionLost

Held = TypeVar("Held")


class _Warnings(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        show_message(f"Warning: {record.getMessage()}")


@contextmanager
def holding(
    client: BlockingClient,
    ttl_s: int,
    recipe: Callable[[BlockingSession, float | None], AbstractContextManager[Held]],
    wait_s: float | None = None,
) -> Iterator[tuple[BlockingSession, Held]]:
    """Enter a session, and under it `recipe`, which gets what is left of `wait_s`. Try again after an outage."""
    deadline = time.monotonic() + (math.inf if wait_s is None else wait_s)
    warnings, outage = _Warnings(), None
    with ExitStack() as stack, ExitStack() as attempt:
        WAIT_LOG.addHandler(warnings)
        stack.callback(WAIT_LOG.removeHandler, warnings)
        while True:
            try:
                session = attempt.enter_context(client.session(ttl_s))
                held = attempt.enter_context(recipe(session, wait_s))
                break
            except CoordError as error:
                # With a --dial-timeout, the caller has said how long the first connection may take.
                is_absent = math.isinf(client._driver.refused_timeout) and not client._driver.core.cluster_id
                if is_absent or not may_pass(error) or time.monotonic() + PAUSE_S >= deadline:
                    raise
                report_wait("this command", error, outage)
                outage = error
            attempt.close()
            time.sleep(PAUSE_S)
            if wait_s is not None:
                wait_s = max(round(deadline - time.monotonic(), 1), 0.0)
        yield session, held


def may_pass(error: CoordError) -> bool:
    """Return whether waiting can help."""
    return is_outage(error) or isinstance(error, SessionLost)
