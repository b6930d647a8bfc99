"""gRPC's status codes, and the status that etcd gives each error."""

from __future__ import annotations

from typing import Final

from coord.errors import ApiError, Code

ETCD_RELEASE: Final = "3.6.0"
"""The release of etcd whose API is served. Clients use it to choose their requests."""
OK: Final = 0
UNKNOWN: Final = 2
INVALID_ARGUMENT: Final = 3
NOT_FOUND: Final = 5
RESOURCE_EXHAUSTED: Final = 8
UNIMPLEMENTED: Final = 12
INTERNAL: Final = 13
UNAVAILABLE: Final = 14
_STATUS: Final = {
    # etcd's clients repeat any call, even a write, if the status is DEADLINE_EXCEEDED or CANCELLED. UNAVAILABLE
    # prevents that for writes.
    Code.CANCELED: UNAVAILABLE,
    Code.DEADLINE_EXCEEDED: UNAVAILABLE,
    Code.UNKNOWN: UNKNOWN,
    Code.INVALID_ARGUMENT: INVALID_ARGUMENT,
    Code.NOT_FOUND: NOT_FOUND,
    Code.PERMISSION_DENIED: 7,
    Code.RESOURCE_EXHAUSTED: RESOURCE_EXHAUSTED,
    Code.FAILED_PRECONDITION: 9,
    Code.ABORTED: 10,
    Code.OUT_OF_RANGE: 11,
    Code.UNIMPLEMENTED: UNIMPLEMENTED,
    Code.INTERNAL: INTERNAL,
    Code.UNAVAILABLE: UNAVAILABLE,
    Code.DATA_LOSS: 15,
    Code.UNAUTHENTICATED: 16,
}
_SENT_AS_UNKNOWN: Final = frozenset(
    (
        "etcdserver: re-configuration failed due to not enough started members",
        "etcdserver: too many requests",
    )
)
"""etcd defines a code for these, but does not send it."""

_COMPARED: Final = (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED)
"""Clients compare the texts of these errors, and log in again. So what coord adds to etcd's text is left out."""


def status_of(error: ApiError) -> tuple[int, str]:
    """Return the gRPC status and message for an error."""
    if error.code in _COMPARED:
        return _STATUS[error.code], ": ".join(error.text.split(": ")[:2])
    return UNKNOWN if error.text in _SENT_AS_UNKNOWN else _STATUS[error.code], error.text
