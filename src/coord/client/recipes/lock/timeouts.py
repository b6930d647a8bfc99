"""The exceptions that a lock raises in an outage. Each is both a `LockUnreachable` and the underlying error.

A handler for the underlying class, such as `ConnectionFailed`, therefore also covers locks. The classes are
written out and not generated at run time, so that another process can unpickle them.
"""

from __future__ import annotations

from typing import Final

from coord import errors
from coord.errors import CoordError, LockUnreachable


class LockConnectionFailed(LockUnreachable, errors.ConnectionFailed):
    """The lock could not be acquired, because no endpoint could be reached."""


class LockUnavailable(LockUnreachable, errors.Unavailable):
    """The lock could not be acquired, because the cluster cannot serve requests at the moment."""


class LockOutcomeUnknown(LockUnreachable, errors.OutcomeUnknown):
    """The lock could not be acquired, because a write got no response and may or may not have been applied."""


class LockBehind(LockUnreachable, errors.Behind):
    """The lock could not be acquired, because the node lags behind a revision that the client has already seen."""


class LockDeadlineExceeded(LockUnreachable, errors.DeadlineExceeded):
    """The lock could not be acquired, because a request timed out."""


class LockResourceExhausted(LockUnreachable, errors.ResourceExhausted):
    """The lock could not be acquired, because the cluster is out of space or overloaded."""


class LockQuotaExceeded(LockUnreachable, errors.QuotaExceeded):
    """The lock could not be acquired, because the storage quota of its key prefix is used up."""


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
    """Convert an outage error into a `LockUnreachable` that keeps the error's class, message and attributes."""
    kind = next(_BY_OUTAGE[base] for base in type(outage).__mro__ if base in _BY_OUTAGE)
    error = kind(str(outage))
    vars(error).update(vars(outage))
    return error
