"""Helpers for recipes that wait through outages: which errors are retried, and how the wait is logged (S45)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from coord import errors
from coord.client.core.client_core import ClientCore
from coord.client.core.retry import is_at_limit, is_full, is_outage
from coord.client.log import LOG
from coord.client.requests import Request
from coord.client.steps import Pause, Steps, call
from coord.limits import USER_WAIT_S_MAX

WAIT_LOG: Final = LOG.getChild("waits")
PAUSE_S: Final = 0.5
"""The pause between two attempts during an outage. It is not shorter because each attempt may cost the cluster a Raft
entry, and not longer so that the end of the outage is noticed soon."""


def why_unanswered(core: ClientCore) -> str:
    """Return a text that explains why a pending request has had no response yet.

    A wait for a lock can time out before its request fails, and its error must not look like contention then.
    """
    if core.active is None:
        return core.rotation.why_not_ready or f"no endpoint can be reached: {core.rotation.explain()}"
    return "the cluster has not answered"


def report_wait(name: str, error: BaseException, before: BaseException | None) -> None:
    """Warn that `name` is waiting for the cluster, unless the previous error, `before`, had the same type."""
    if type(error) is not type(before):
        WAIT_LOG.warning("%s is waiting for the cluster: %s", name, error)


class LimitWait:
    """Decides whether to retry a request that a per-user limit rejected (S53).

    Such a request is retried until its timeout, just as it would be during an outage.
    """

    def __init__(self, deadline: float) -> None:
        self.deadline = deadline
        self._refusal: BaseException | None = None

    def goes_on(self, error: BaseException, now: float) -> bool:
        """Return whether to retry after `PAUSE_S`: `error` came from a per-user limit, and enough time is left."""
        if not is_at_limit(error) or now + PAUSE_S + USER_WAIT_S_MAX >= self.deadline:
            return False
        report_wait("a call", error, self._refusal)
        self._refusal = error
        return True


@contextmanager
def polling_at_limit() -> Iterator[None]:
    """Suppress and log the error if a per-user limit rejects the watch that the block creates.

    The view then works without a watch, by polling.
    """
    try:
        yield
    except errors.ResourceExhausted as error:
        if not is_at_limit(error):
            raise
        WAIT_LOG.warning(
            "a view cannot open its watch because of a per-user limit, so it polls the keys until a watch is accepted: "
            "%s",
            error,
        )


def _is_transient(error: BaseException) -> bool:
    return isinstance(error, errors.SessionLost | errors.OwnershipLost | errors.LockUnreachable) or is_outage(error)


def raise_unless_transient(name: str, error: BaseException, before: BaseException | None) -> BaseException:
    """Log and return `error` if it is an outage or a lost session or lock, so that the caller can start over.

    Raise any other error. `name` says who starts over, and `before` is its previous error, to avoid repeated warnings.
    """
    while isinstance(error, BaseExceptionGroup):
        if (rest := error.split(_is_transient)[1]) is not None:
            raise rest from rest.__cause__
        error = error.exceptions[0]
    if not _is_transient(error):
        raise error
    LOG.info("%s is starting over after an error: %s", name, error)
    if is_outage(error):
        report_wait(name, error, before)
    return error


def read_with_retry[Answer](
    request: Request[Answer], check: Callable[[], None] = lambda: None, *, waits_for_space: bool = True
) -> Steps[Answer]:
    """Send a request that is safe to repeat, and retry it through any outage or rate limit.

    `check` is called before each attempt, and may raise to stop the retries. Without `waits_for_space`, the refusal of
    a full store or quota is raised.
    """
    while True:
        check()
        try:
            return (yield from call(request)).answer
        except errors.Unavailable, errors.OutcomeUnknown, errors.DeadlineExceeded, errors.ConnectionFailed:
            continue
        except errors.ResourceExhausted as error:
            if not is_outage(error) or (is_full(error) and not waits_for_space):
                raise
        yield Pause(PAUSE_S)
