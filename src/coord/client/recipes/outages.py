"""Which errors a wait without a limit outlasts, and how it says what it waits for (S45)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from coord import errors
from coord.client.core.client_core import ClientCore
from coord.client.core.retry import is_at_limit, is_outage
from coord.client.program.log import LOG
from coord.client.requests import Request
from coord.client.steps import Answer, Pause, Steps, call
from coord.limits import USER_WAIT_S_MAX

WAIT_LOG: Final = LOG.getChild("waits")
PAUSE_S: Final = 0.5
"""Between two tries. Each may cost the cluster an entry, and the end of an outage should be noticed soon."""


def why_unanswered(core: ClientCore) -> str:
    """Say why a call has no answer. A wait can end before the call fails, and must not look like contention then."""
    if core.active is None:
        return core.rotation.why_not_ready or f"no endpoint can be reached: {core.rotation.explain()}"
    return "the cluster has not answered"


def report_wait(name: str, error: BaseException, before: BaseException | None) -> None:
    """Log what `name` waits for, unless the try `before` has failed in the same way."""
    if type(error) is not type(before):
        WAIT_LOG.warning("%s waits for the cluster: %s", name, error)


class LimitWait:
    """Lets a call with a timeout wait at a limit of its user for as long as it would wait in an outage (S53)."""

    def __init__(self, deadline: float) -> None:
        self.deadline = deadline
        self._refusal: BaseException | None = None

    def goes_on(self, error: BaseException, now: float) -> bool:
        """Return whether the call is to be made again after `PAUSE_S`."""
        if not is_at_limit(error) or now + PAUSE_S + USER_WAIT_S_MAX >= self.deadline:
            return False
        report_wait("a call", error, self._refusal)
        self._refusal = error
        return True


@contextmanager
def polling_at_limit() -> Iterator[None]:
    """Go on without the watch that the block creates, if a limit of the user refuses it."""
    try:
        yield
    except errors.ResourceExhausted as error:
        if not is_at_limit(error):
            raise
        WAIT_LOG.warning("a view has no watch, and reads again and again until it gets one: %s", error)


def _is_transient(error: BaseException) -> bool:
    return isinstance(error, errors.SessionLost | errors.OwnershipLost | errors.LockUnreachable) or is_outage(error)


def raise_unless_transient(name: str, error: BaseException, before: BaseException | None) -> BaseException:
    """Log and return a loss or an outage, after which `name` begins again. Raise any other error."""
    while isinstance(error, BaseExceptionGroup):
        if (rest := error.split(_is_transient)[1]) is not None:
            raise rest from rest.__cause__
        error = error.exceptions[0]
    if not _is_transient(error):
        raise error
    LOG.info("%s begins again: %s", name, error)
    if is_outage(error):
        report_wait(name, error, before)
    return error


def read_with_retry(request: Request[Answer], check: Callable[[], None] = lambda: None) -> Steps[Answer]:
    """Read, and retry through any outage or limit. `check` is called before each try, and may raise."""
    while True:
        check()
        try:
            return (yield from call(request)).answer
        except (errors.Unavailable, errors.DeadlineExceeded, errors.ConnectionFailed):
            continue
        except errors.ResourceExhausted as error:
            if not is_outage(error):
                raise
        yield Pause(PAUSE_S)
