"""The steps of a recipe: which requests to send, and what to wait for. Pure.

A recipe is a generator. It yields steps, receives their results, and returns its outcome. Each client has its own way
to run steps, so a recipe is written once, and can be tested without a client.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Sequence
from typing import Any, Final, NamedTuple

from attrs import define, frozen

from coord.client.requests import Request

RETRY_S: Final = 0.25
"""The pause before a background task retries a recipe that failed. Its only purpose is to prevent a busy loop."""


class StepsTimeout(Exception):
    """Raised when a recipe does not finish within its timeout."""


@define
class CallCluster:
    """A step that sends one request. The recipe gets a `Reply` back, or the call's error is raised inside it."""

    request: Request[Any]
    timeout: float | None = None
    """The timeout of this call in seconds; None means the client's default timeout."""


class CallAll(NamedTuple):
    """A step that sends several reads concurrently. The recipe gets a list with the `Reply` or `CoordError` of each."""

    requests: Sequence[Request[Any]]


@frozen
class AwaitChange:
    """Wait until a key or a key range changes, from revision `since` on.

    It may also end without a change, for example after a lost connection. So read the current state afterwards.
    """

    key: bytes
    since: int
    range_end: bytes = b""
    only_deletes: bool = False
    timeout_s: float = math.inf
    or_else: AwaitChange | None = None
    """A further change that ends the wait too. It costs a further watch."""

    def changes(self) -> list[AwaitChange]:
        """Return all changes that end the wait."""
        return [self] if self.or_else is None else [self, *self.or_else.changes()]


@frozen
class Pause:
    """A step that makes a recipe sleep for `seconds`, usually before it retries a request."""

    seconds: float


class AwaitWake:
    """A step that makes a recipe sleep until another recipe of the same client calls `wake`."""

    wake: Callable[[], object] = bool
    """The runner sets this function when the sleep begins. A call before or after the sleep does nothing."""


@define
class Reply[Answer]:
    """The result that a recipe gets for a request that it yielded; `answer` is the parsed response."""

    answer: Answer
    was_sent_once: bool
    """False if the request was retried. The answer may then be the stored result of an earlier attempt, and outdated
    (S20)."""


type Steps[Outcome] = Generator[CallCluster | CallAll | AwaitChange | AwaitWake | Pause, Any, Outcome]


def call[Answer](request: Request[Answer], timeout: float | None = None) -> Steps[Reply[Answer]]:
    """Call the cluster, and return an answer of the right type: `reply = yield from call(request)`."""
    reply: Reply[Answer] = yield CallCluster(request, timeout)
    return reply


def ask_once[Answer](request: Request[Answer]) -> Steps[Answer]:
    """Make one call from a recipe, with the client's default timeout, and return its parsed answer."""
    return (yield from call(request)).answer
