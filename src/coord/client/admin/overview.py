"""The request for the overview of a cluster, and its response."""

from __future__ import annotations

from typing import Any

from attrs import field, frozen

from coord.client.requests import Request
from coord.client.responses import Header
from coord.protocol.ops import Method


def _by_name(pairs: Any) -> dict[str, int]:
    return dict(pairs)


@frozen
class MemberOverview:
    """A member, as the node that was asked sees it. None stands for a number that is not known, or not allowed."""

    id: int
    name: str
    client_urls: list[str]
    role: str
    """`leader`, `follower`, `candidate`, `learner` or `unknown`."""
    is_reachable: bool
    problem: str
    """Such as "does not answer". It is empty if the member does its part."""
    detail: str
    """Why it gave no numbers, or why it is not ready."""
    lag: int | None
    """Committed entries that it has not applied."""
    sync_us: int | None
    """The mean time of its latest syncs of the log."""
    requests_per_s: int | None
    size_bytes: int | None
    quota_bytes: int | None
    release: str | None
    quorum_round_trip_us: int | None = None
    """Its least recent round trip to its nearest quorum. Each write would wait so long if this member led."""
    round_trips_us: dict[str, int] = field(factory=dict, converter=_by_name)
    """Its least recent round trip to each member with which it has a link, by name."""


@frozen
class Series:
    """The last 15 minutes, with the oldest value first. None stands for a step without a value.

    Requests are summed over the members. The others are those of the worst member.
    """

    step_s: int
    requests_per_s: list[int | None]
    sync_us: list[int | None]
    lag: list[int | None]
    size_bytes: list[int | None]


@frozen
class OverviewResponse:
    """How the cluster is, as the member `node` sees it."""

    header: Header
    state: str
    """`healthy`, `degraded` or `unavailable`."""
    summary: str
    """The state in words, such as "Healthy: one more member may fail"."""
    may_fail: int
    """How many voters can stop before the quorum is lost. It is below 0 without a quorum."""
    node: str
    members: list[MemberOverview]
    alarms: list[tuple[str, str]]
    """Each with the name of its member first."""
    warnings: list[tuple[str, str]]
    """Each with the name of its member first: certificates that expire, backups that fail."""
    backup_age_s: int | None
    """The age of the newest scheduled backup of any member."""
    requests_per_s: int | None
    """None without the role `root`."""
    series: Series | None


def request(with_series: bool) -> Request[OverviewResponse]:
    """Ask one node how all members are."""
    return Request(False, Method.OVERVIEW, [bool(with_series)], _response)


def _response(header: Header, wire: Any) -> OverviewResponse:
    state, summary, may_fail, node, members, alarms, warnings, backup_age_s, requests_per_s, series = wire[:10]
    return OverviewResponse(
        header,
        state,
        summary,
        may_fail,
        node,
        [MemberOverview(*row[:15]) for row in members],
        [(row[0], row[1]) for row in alarms],
        [(row[0], row[1]) for row in warnings],
        backup_age_s,
        requests_per_s,
        series and Series(*series[:5]),
    )
