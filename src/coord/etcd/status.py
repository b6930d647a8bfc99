"""gRPC's status codes, and the mapping from coord's errors to the status and text that etcd would send."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from coord.errors import ApiError, Code, Kind, OutcomeUnknown

ETCD_RELEASE: Final = "3.7.0"
"""The etcd version that this gateway reports to clients. They use it to decide which features they can use."""
OK: Final = 0
CANCELED: Final = 1
UNKNOWN: Final = 2
INVALID_ARGUMENT: Final = 3
DEADLINE_EXCEEDED: Final = 4
NOT_FOUND: Final = 5
RESOURCE_EXHAUSTED: Final = 8
UNIMPLEMENTED: Final = 12
INTERNAL: Final = 13
UNAVAILABLE: Final = 14
_STATUS: Final = {
    # Report these two as UNAVAILABLE. After DEADLINE_EXCEEDED or CANCELLED, etcd's clients retry any call, even a write
    # that may have been applied. After UNAVAILABLE, they do not retry writes.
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
        "etcdserver: request timed out, leader transfer took too long",
        "etcdserver: too many requests",
    )
)
"""etcd sends these errors without a specific gRPC code, that is, as UNKNOWN. The gateway does the same."""

NO_LEADER: Final = "etcdserver: no leader"
_TIMED_OUT: Final = "etcdserver: request timed out"
_UNAVAILABLE_TEXTS: Final = (NO_LEADER, _TIMED_OUT, "etcdserver: server stopped", "etcdserver: unhealthy cluster")
_BEHIND: Final = f"{_TIMED_OUT}, waiting for the applied index took too long"
"""The text that replaces an `etcdserver:` message of an UNAVAILABLE error if it is not in `_UNAVAILABLE_TEXTS`, and is
not about a write with an unknown outcome. It says that the member lacks current data."""
_ETCD_TEXT: Final = re.compile(r"etcdserver: (?:mvcc: )?[^:]+")
"""Matches etcd's own text at the start of an error message. Any explanation that coord adds follows after another
colon."""


class Status(NamedTuple):
    """The final gRPC status of a call.

    etcd's clients recognize an error by its exact `text`, so coord's additional details go into `explanation`.
    """

    code: int
    text: str
    explanation: str = ""


def status_of(error: ApiError) -> Status:
    """Return the status with which etcd reports an error."""
    text = _text_of(error)
    code = UNKNOWN if text in _SENT_AS_UNKNOWN else _STATUS[error.code]
    return Status(code, text, "" if text == error.text else error.text.removeprefix(f"{text}: "))


def _text_of(error: ApiError) -> str:
    found = _ETCD_TEXT.match(error.text)
    if found is None:
        return error.text
    text = found[0]
    if isinstance(error, OutcomeUnknown) and text != _TIMED_OUT:
        # S14: this write may have been applied, so report it as a timeout. From etcd, "no leader" and "leader changed"
        # mean that nothing was written, and clients would send the write again.
        cause = "connection lost" if error.kind is Kind.LINK_BROKE else "previous leader failure"
        return f"{_TIMED_OUT}, possibly due to {cause}"
    if error.code is Code.UNAVAILABLE and not text.startswith(_UNAVAILABLE_TEXTS):
        return _BEHIND
    return text


def needs_leader(metadata: Mapping[str, str]) -> bool:
    """Return True if the call must fail when the member has no leader, as requested by Go's `WithRequireLeader`."""
    return metadata.get("hasleader") == "true"
