"""The steps of a recipe: which requests to send, and what to wait for. Pure.

A recipe is a generator. It yields steps, receives their results, and returns its outcome. Each client has its own way
to run steps, so a recipe is written once, and can be tested without a client.
"""

from __future__ import annotations

import math
from collections.abc import Generator, Sequence
from typing import Any, Final, Generic, NamedTuple, TypeVar

from attrs import define, frozen

from coord.client.requests import Request

Answer = TypeVar("Answer")
Outcome = TypeVar("Outcome")
RETRY_S: Final = 0.25
"""The pause before a background task repeats steps that failed. It only prevents a busy loop."""


class StepsTimeout(Exception):
    """The steps did not end in time."""


@define
class CallCluster:
    """Call the cluster. The step results in a `Reply`, or raises what the call raises."""

    request: Request[Any]
    timeout: float | None = None
    """In seconds; None means the client's."""


class CallAll(NamedTuple):
    """Send reads at once. The step results in a list with the `Reply` or the `CoordError` of each."""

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


@frozen
class Pause:
    """Wait before another try."""

    seconds: float


@define
class Reply(Generic[Answer]):
    """The answer to a `CallCluster`."""

    answer: Answer
    was_sent_once: bool
    """S20: if False, the answer may be a recorded one, which describes the past."""


Steps = Generator[CallCluster | CallAll | AwaitChange | Pause, Any, Outcome]


def call(request: Request[Answer], timeout: float | None = None) -> Steps[Reply[Answer]]:
    """Call the cluster, and return an answer of the right type: `reply = yield from call(request)`."""
    reply: Reply[Answer] = yield CallCluster(request, timeout)
    return reply


def ask_once(request: Request[Answer]) -> Steps[Answer]:
    """Call the cluster within the client's timeout."""
    return (yield from call(request)).answer
