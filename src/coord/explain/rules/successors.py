"""Rules for when an old cluster and the restored or recovered cluster that replaces it meet (S49)."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from math import inf
from typing import Final

from attrs import evolve

from coord.explain.event import Event, listed
from coord.explain.logs import Finding, Logs, RiskyAdvice, runs
from coord.explain.rules.downtimes import STOPS, Downtime
from coord.reasons import ReasonCode

_MET: Final = "cluster.successor.met"
_STOPPED: Final = "node.cluster.stopped"
_RESTORED: Final = "raft.state.restored"
_REFUSALS: Final = ("peer.hello.refused", "peer.link.refused")
_KINDS: Final = ("cluster_met", "cluster_stopped")
_STOP_S: Final = 1.5
"""When a member shuts down because another cluster has replaced its own, as after a restore, the log lines about that
are at most this far apart."""
_REPEAT_S: Final = 70.0
"""While an old cluster and its restored or recovered replacement keep contacting each other, their nodes log that again
within this time. Such events that are further apart belong to separate incidents."""


def stopped_members(logs: Logs) -> Iterator[Finding]:
    """Yield a `cluster_stopped` finding when members stop serving in favor of another cluster.

    That can be the older cluster, as after a mistaken recovery, so the text must not say which replaced which. Members
    that stop for the same cluster at about the same time share one finding.
    """
    stops = logs.named(_STOPPED)
    for chosen in sorted({one.text("chosen") for one in stops}):
        for run in runs([one for one in stops if one.text("chosen") == chosen], _REPEAT_S, by_node=False):
            names = frozenset(one.node for one in run)
            back = logs.named("node.cluster.resumed", since_s=run[-1].at_s)[:1]
            cause = (
                f"{listed(sorted(names))} stopped serving, because cluster {chosen} was chosen to serve instead of "
                "this cluster."
            )
            cause += " Later, this cluster was chosen to serve again." if back else ""
            ended_s = back[0].at_s if back else inf
            events = [*_meetings(logs, run[0].at_s - _REPEAT_S, ended_s), *run, *back]
            remedy = RiskyAdvice(f"{run[-1].node} says: {run[-1].text('remedy')}.")
            yield Finding(
                kind="cluster_stopped",
                node=None,
                began_s=run[0].at_s,
                ended_s=ended_s,
                cause=cause,
                advice="",
                events=events,
                members=names,
                away=names,
                lasting="The logs do not show this cluster being chosen to serve again.",
                remedy=remedy,
            )


def other_clusters(logs: Logs) -> Iterator[Finding]:
    """Yield a `cluster_met` finding when this cluster met its predecessor or successor, and kept serving."""
    told = {event for finding in logs.findings for event in finding.events}
    for run in runs([one for one in _meetings(logs, -inf, inf) if one not in told], _REPEAT_S, by_node=False):
        met = [one for one in run if one.name == _MET]
        stopped = sorted({logs.other(one) for one in run if one.text("code") == "stopped"})
        if not met and not stopped:
            # Nothing shows that the peers in these refused connections belong to a cluster that replaced this one, or
            # that this one replaced. They may belong to an unrelated cluster.
            continue
        cause = advice = ""
        if met:
            old = met[0].text("old")
            new = met[0].text("new")
            urls = listed(one.text("url") for one in met)
            cause = (
                f"A recovery or a restore created cluster {new} to replace cluster {old}. The two clusters came into "
                f"contact at {urls}. "
            )
            advice = "Run 'coord endpoint health' on all hosts to check that only one of the two clusters is serving. "
            advice += "If both are, run 'systemctl stop coord' on all hosts of the cluster that you are abandoning."
        if stopped:
            cause += f"{listed(stopped)} stopped serving in favor of another cluster."
            advice += " The log of a stopped member explains how to make it rejoin."
        began_s = min(one.at_s - one.seconds("lasted_ms") for one in run)
        ended_s = max(logs.end_of([one]) for one in run)
        yield Finding(
            kind="cluster_met",
            node=None,
            began_s=began_s,
            ended_s=ended_s,
            cause=cause.strip(),
            advice=advice,
            events=run,
        )


def drop_retold(clusters: Sequence[Logs]) -> None:
    """Remove duplicate `cluster_met` findings, which arise because both clusters log their meeting.

    The more informative finding is kept: a `cluster_stopped` finding, or else the one that lasted longer.
    """
    found = [(logs, one) for logs in clusters for one in logs.findings if one.kind in _KINDS]
    found.sort(key=lambda item: (item[1].kind == "cluster_stopped", item[1].ended_s - item[1].began_s, item[0].cluster))
    for place, (logs, one) in enumerate(found):
        if one.kind == "cluster_met" and any(
            _tells(other, one, logs) for by, other in found[place + 1 :] if by is not logs
        ):
            logs.findings.remove(one)


def _pair(finding: Finding) -> set[str]:
    """Return the ids of the clusters that a finding names."""
    return {one.text(field) for one in finding.events for field in ("old", "new", "stopped", "chosen")} - {""}


def _tells(other: Finding, met: Finding, logs: Logs) -> bool:
    """Return whether the other cluster's finding `other` already covers the meeting in `met`.

    It does not if `met` involves a member that `other` does not list as stopped, because that member may still be
    serving.
    """
    is_near = other.began_s - _REPEAT_S <= met.ended_s and met.began_s <= other.ended_s + _REPEAT_S
    names = {logs.other(one) for one in met.events if one.name in _REFUSALS}
    return is_near and logs.cluster in _pair(other) >= _pair(met) and (not other.members or names <= other.members)


def is_stopped(logs: Logs, members: Collection[str], at_s: float) -> bool:
    """Return whether one of `members` had stopped, at about `at_s`, because another cluster replaced its own."""
    shutdowns = logs.named(STOPS[0], since_s=at_s - _STOP_S, until_s=at_s + _STOP_S)
    is_told = any(one.node in members and one.reason_code == ReasonCode.CLUSTER_STOPPED for one in shutdowns)
    return is_told or any(one.kind == "cluster_stopped" for one in logs.causes(members, at_s))


def first_stop_s(logs: Logs, since_s: float) -> float:
    """Return when a member first stopped in favour of another cluster after `since_s`, or infinity."""
    shutdowns = logs.named(STOPS[0], since_s=since_s)
    return next((one.at_s for one in shutdowns if one.reason_code == ReasonCode.CLUSTER_STOPPED), inf)


def answers_without_serving(logs: Logs, member: str, since_s: float) -> bool:
    """Return whether a member has since answered that it has stopped, or that it belongs to another cluster."""
    return any(one.name in _REFUSALS and logs.other(one) == member for one in _meetings(logs, since_s, inf))


def without_stops(logs: Logs, downs: Iterable[Downtime]) -> Iterator[Downtime]:
    """Filter out the downtimes that only reflect a member stopping in favour of another cluster.

    Such a node shuts down and starts again in a stopped state, which is not a fault. A restart after which it tries to
    serve again is kept.
    """
    for down in downs:
        signs = [one for one in down.signs if not is_stopped(logs, [down.member], one.at_s)]
        start = down.start
        if signs or (start and (not is_stopped(logs, [down.member], start.at_s) or _meant_to_serve(logs, start))):
            yield evolve(down, signs=signs)


def _meant_to_serve(logs: Logs, start: Event) -> bool:
    """Return whether the process that began with `start` went on to restore its Raft state in order to serve.

    A member that has stopped in favour of another cluster does not open its Raft log.
    """
    steps = logs.named(_RESTORED, _STOPPED, since_s=start.at_s)
    return next((one.name for one in steps if one.node == start.node and one.seq > start.seq), "") == _RESTORED


def _meetings(logs: Logs, since_s: float, until_s: float) -> list[Event]:
    events = logs.named(_MET, *_REFUSALS, since_s=since_s, until_s=until_s)
    return [one for one in events if one.name == _MET or one.text("code") in ("other-cluster", "stopped")]
