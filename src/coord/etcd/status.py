"""gRPC's status codes, and the status that etcd gives each error."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from coord.errors import ApiError, Code, Kind, OutcomeUnknown

ETCD_RELEASE: Final = "3.7.0"
"""The release of etcd whose API is served. Clients use it to choose their requests."""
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
        "etcdserver: request timed out, leader transfer took too long",
        "etcdserver: too many requests",
    )
)
"""etcd sends no code with these."""

NO_LEADER: Final = "etcdserver: no leader"
_TIMED_OUT: Final = "etcdserver: request timed out"
_UNAVAILABLE_TEXTS: Final = (NO_LEADER, _TIMED_OUT, "etcdserver: server stopped", "etcdserver: unhealthy cluster")
_BEHIND: Final = f"{_TIMED_OUT}, waiting for the applied index took too long"
"""For each other reason why a member cannot serve: it lacks current data."""
_ETCD_TEXT: Final = re.compile(r"etcdserver: (?:mvcc: )?[^:]+")
"""coord's explanation follows after a colon."""


class Status(NamedTuple):
    """The end of a call. Clients know an error by its exact `text`, so coord's own words go into `explanation`."""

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
        # S14: from etcd, "no leader" and "leader changed" mean that nothing was written. Callers then write again.
        cause = "connection lost" if error.kind is Kind.LINK_BROKE else "previous leader failure"
        return f"{_TIMED_OUT}, possibly due to {cause}"
    if error.code is Code.UNAVAILABLE and not text.startswith(_UNAVAILABLE_TEXTS):
        return _BEHIND
    return text


def needs_leader(metadata: Mapping[str, str]) -> bool:
    """Return True if a caller wants an error instead of a member without a leader. Go's `WithRequireLeader` asks so."""
    return metadata.get("hasleader") == "true"
