"""The errors of an outage that are a `LockUnreachable` too. Programs for 0.6 and before catch the outage's own class.

The classes are written out, because another process could not unpickle one that was made at run time with both bases.
"""

from __future__ import annotations

import math
from time import monotonic
from typing import Final

from coord import errors
from coord.client.program.log import show
from coord.errors import CoordError, LockUnreachable

_WARNING_PAUSE_S: Final = 60.0
_next_warning_at = -math.inf


class LockConnectionFailed(LockUnreachable, errors.ConnectionFailed):
    """No endpoint was reached."""


class LockUnavailable(LockUnreachable, errors.Unavailable):
    """The cluster cannot serve at the moment."""


class LockOutcomeUnknown(LockUnreachable, errors.OutcomeUnknown):
    """A write has got no answer."""


class LockBehind(LockUnreachable, errors.Behind):
    """The node is behind the client."""


class LockDeadlineExceeded(LockUnreachable, errors.DeadlineExceeded):
    """A call has got no answer."""


class LockResourceExhausted(LockUnreachable, errors.ResourceExhausted):
    """The cluster is full or busy."""


class LockQuotaExceeded(LockUnreachable, errors.QuotaExceeded):
    """The lock's prefix is full."""


_BY_OUTAGE: Final[dict[type, type[LockUnreachable]]] = {
    errors.ConnectionFailed: LockConnectionFailed,
    errors.Unavailable: LockUnavailable,
    errors.OutcomeUnknown: LockOutcomeUnknown,
    errors.Behind: LockBehind,
    errors.DeadlineExceeded: LockDeadlineExceeded,
    errors.ResourceExhausted: LockResourceExhausted,
    errors.QuotaExceeded: LockQuotaExceeded,
}


def as_unreachable(outage: CoordError) -> LockUnreachable:
    """Return a `LockUnreachable` with the class, the message and the attributes of an outage's error."""
    kind = next(_BY_OUTAGE[base] for base in type(outage).__mro__ if base in _BY_OUTAGE)
    error = kind(str(outage))
    vars(error).update(vars(outage))
    return error


def warn_of_unreachable(error: BaseException) -> None:
    """Warn at most once a minute. A program that catches `LockTimeout` would else skip its work in silence."""
    global _next_warning_at  # noqa: PLW0603  # for the whole process, which may open a client for each task
    if (now := monotonic()) >= _next_warning_at:
        _next_warning_at = now + _WARNING_PAUSE_S
        show(f"a lock is unreachable, so it may be free: {error}")
