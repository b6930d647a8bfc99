"""The report that one member gives about itself for the cluster overview. This module does no I/O.

Its wire format is `member-report-result` in coord.cddl.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from coord.errors import DecodeError
from coord.node.inspect.samples import Sample
from coord.node.peers.round_trips import RoundTrips
from coord.protocol.fields import BOOL, INT, LIST, TEXT, UINT, Field, read_fields


class Follower(NamedTuple):
    """What the leader knows of another member. `match` is the last entry that it has acknowledged, or 0."""

    member: int
    match: int
    is_heard: bool


class Report(NamedTuple):
    """One member's report on its own state.

    `problem` says why the member is not ready, or is empty. `requests_per_s`, `sync_us` and `samples` are filled in
    only for callers with the role `root`.
    """

    role: str
    term: int
    leader: int
    committed: int
    applied: int
    problem: str
    release: str
    size_bytes: int
    quota_bytes: int
    backup_age_s: int
    alarms: list[list[int]]
    warnings: list[str]
    followers: list[Follower]
    requests_per_s: int
    sync_us: int
    samples: list[Any]
    now_ms: int
    flush_ms: int
    """The duration of the slowest recent flush of the store, including one that is still running."""
    round_trips_us: Sequence[Sequence[int]]
    """A `[member, microseconds]` pair for each connected member, with the shortest of the recent round trips to it."""


def _fields(names: tuple[str, ...], *kinds: Any) -> tuple[Field, ...]:
    return tuple(Field(name, kind) for name, kind in zip(names, kinds, strict=True))


_REPORT: Final = _fields(
    Report._fields, TEXT, *[UINT] * 4, TEXT, TEXT, UINT, INT, INT, *[LIST] * 3, UINT, UINT, LIST, UINT, UINT, LIST
)
_FOLLOWER: Final = _fields(Follower._fields, UINT, UINT, BOOL)
_ALARM: Final = _fields(("member", "alarm"), UINT, UINT)
_ROUND_TRIP: Final = _fields(("member", "round_trip_us"), UINT, UINT)
_SAMPLE: Final = _fields(Sample._fields, *[UINT] * 5)


def read_report(items: Any) -> Report:
    """Return the report that a member has sent. Raises `DecodeError`."""
    report = Report(*read_fields("a report", items, _REPORT))
    if not all(type(text) is str for text in report.warnings):
        raise DecodeError("the warnings in a member's status report must be strings")
    return report._replace(
        alarms=[read_fields("an alarm", row, _ALARM) for row in report.alarms],
        followers=[Follower(*read_fields("a follower", row, _FOLLOWER)) for row in report.followers],
        samples=[Sample(*read_fields("a sample", row, _SAMPLE)) for row in report.samples],
        round_trips_us=[read_fields("a round trip", row, _ROUND_TRIP) for row in report.round_trips_us],
    )


def round_trips_of(reports: Mapping[int, Report]) -> RoundTrips:
    """Return the round-trip times in seconds from these reports, by reporting member and then by peer."""
    return {member: {other: us / 1e6 for other, us in report.round_trips_us} for member, report in reports.items()}
