"""Observes the values and exceptions with which an event loop resumes a coroutine, even those that it swallows."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from types import coroutine
from typing import Any


@coroutine
def reporting_resumes(work: Awaitable[object], report: Callable[[object], None]) -> Generator[Any, Any]:
    """Await `work`, and call `report` with the value or exception each time the event loop resumes it."""
    steps = _awaited(work)
    resume: Callable[[Any], Any] = steps.send
    given: object = None
    while True:
        try:
            request = resume(given)
        except StopIteration:
            return
        try:
            resume, given = steps.send, (yield request)
        except BaseException as error:
            resume = steps.throw
            given = error
        report(given)


async def _awaited(work: Awaitable[object]) -> None:
    await work
