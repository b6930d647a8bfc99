"""The request for the overview of a cluster, and its response."""

from __future__ import annotations

from typing import Any

from attrs import field, frozen

from coord.client.requests import Request
from coord.client.responses import Header
from coord.protocol.fields import from_items
from coord.protocol.ops import Method


def _by_name(pairs: Any) -> dict[str, int]:
    return dict(pairs)


@frozen
class MemberOverview:
    """The state of one member, as seen by the node that answered.

    A figure is None if it is unknown or hidden from the user.
    """

    id: int
    name: str
    client_urls: list[str]
    role: str
    """`leader`, `follower`, `candidate`, `learner` or `unknown`."""
    is_reachable: bool
    problem: str
    """What is wrong with the member, such as "does not answer"; empty if it is healthy."""
    detail: str
    """Why the member reported no figures, or why it is not ready."""
    lag: int | None
    """The number of committed log entries that the member has not applied yet."""
    sync_us: int | None
    """The mean duration of the member's recent syncs of its write-ahead log, in microseconds."""
    requests_per_s: int | None
    size_bytes: int | None
    quota_bytes: int | None
    release: str | None
    quorum_round_trip_us: int | None = None
    """The shortest recently measured round trip from this member to its nearest quorum.

    Each write would wait this long if this member were the leader."""
    round_trips_us: dict[str, int] = field(factory=dict, converter=_by_name)
    """The shortest recently measured round trip from this member to each connected member, by name."""


@frozen
class Series:
    """Time series of the last 15 minutes, with the oldest value first. None stands for a step without a value.

    The request rate is summed over the members. The other series show the worst member at each step.
    """

    step_s: int
    requests_per_s: list[int | None]
    sync_us: list[int | None]
    lag: list[int | None]
    size_bytes: list[int | None]


@frozen
class OverviewResponse:
    """The health of the cluster, as the member `node` sees it."""

    header: Header
    state: str
    """`healthy`, `degraded` or `unavailable`."""
    summary: str
    """The state in words, such as "Healthy: the cluster can tolerate one member failure"."""
    may_fail: int
    """How many voters can stop before the quorum is lost. It is below 0 without a quorum."""
    node: str
    members: list[MemberOverview]
    alarms: list[tuple[str, str]]
    """The active alarms, as pairs of member name and alarm."""
    warnings: list[tuple[str, str]]
    """Warnings such as expiring certificates and failing backups, as pairs of member name and text."""
    backup_age_s: int | None
    """The age of the newest scheduled backup of any member."""
    requests_per_s: int | None
    """The request rate of the whole cluster; None if the user lacks the role `root`."""
    series: Series | None


def request(with_series: bool) -> Request[OverviewResponse]:
    """Ask one node for the health of all members."""
    return Request(Method.OVERVIEW, [bool(with_series)], _response)


def _response(header: Header, wire: Any) -> OverviewResponse:
    state, summary, may_fail, node, members, alarms, warnings, backup_age_s, requests_per_s, series, *_ = wire
    return OverviewResponse(
        header,
        state,
        summary,
        may_fail,
        node,
        [from_items(MemberOverview, *row) for row in members],
        [(member, alarm) for member, alarm, *_ in alarms],
        [(member, text) for member, text, *_ in warnings],
        backup_age_s,
        requests_per_s,
        series and from_items(Series, *series),
    )
