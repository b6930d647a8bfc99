"""Lets `lock`, `elect` and `register` wait for a cluster that is away, slow or full, and say so (S45)."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import TypeVar

from coord.cli.stdio import show_message
from coord.client.profile_file import PROFILE_LOG
from coord.client.recipes.outages import PAUSE_S, WAIT_LOG, is_outage, report_wait
from coord.client.recipes.session.sync import BlockingSession
from coord.client.sync.client import BlockingClient
from coord.errors import CoordError, SessionLost

Held = TypeVar("Held")


class Warnings(logging.Handler):
    """Shows the client's log as a command's warnings."""

    def emit(self, record: logging.LogRecord) -> None:
        """Show one line, with the text of an error in place of its traceback."""
        cause = f": {record.exc_info[1]}" if record.exc_info else ""
        show_message(f"Warning: {record.getMessage()}{cause}")


@contextmanager
def showing_warnings(log: logging.Logger) -> Iterator[None]:
    """Show the warnings of a log during the block."""
    log.addHandler(warnings := Warnings())
    try:
        yield
    finally:
        log.removeHandler(warnings)


@contextmanager
def holding(
    client: BlockingClient,
    ttl_s: int,
    recipe: Callable[[BlockingSession, float | None], AbstractContextManager[Held]],
    wait_s: float | None = None,
) -> Iterator[tuple[BlockingSession, Held]]:
    """Enter a session, and under it `recipe`, which gets what is left of `wait_s`. Try again after an outage."""
    deadline = time.monotonic() + (math.inf if wait_s is None else wait_s)
    outage = None
    with showing_warnings(WAIT_LOG), showing_warnings(PROFILE_LOG), ExitStack() as attempt:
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
