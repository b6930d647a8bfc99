"""Judges the health of a cluster from its members' reports, and summarizes it in a sentence. It does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from attrs import frozen

from coord.errors import Kind
from coord.node.inspect.report import Follower, Report
from coord.raft.types import Configuration

HEALTHY: Final = "healthy"
DEGRADED: Final = "degraded"
UNAVAILABLE: Final = "unavailable"
LEADER: Final = "leader"

_NUMBERS: Final = ("no", "one", "two", "three", "four")


@frozen
class Heard:
    """What the node that serves the overview has learned about one member.

    A member that refuses the request is reachable, but has no report.
    """

    member: int
    name: str
    is_reachable: bool
    report: Report | None = None
    silence: str = ""
    """The reason why this member gave no report, if it gave none."""


@frozen
class MemberHealth:
    """The health of one member.

    `problem` is empty if the member works normally. `lag` is the number of committed entries that it has not applied.
    """

    role: str
    lag: int | None
    problem: str


@frozen
class Health:
    """The health of the cluster.

    `may_fail` is the number of further voters that can fail without losing the quorum. It is negative if there is no
    quorum.
    """

    state: str
    summary: str
    may_fail: int
    members: Mapping[int, MemberHealth]


def judge(own_name: str, members: Sequence[Heard], configuration: Configuration, alarms: Collection[str]) -> Health:
    """Return the health of the cluster, as the member `own_name` sees it."""
    reports = {one.member: one.report for one in members if one.report is not None}
    # Take the leader from the report with the highest term, because a leader that was cut off may not know yet that
    # there is a newer term.
    leader = max(((report.term, report.leader) for report in reports.values()), default=(0, 0))[1]
    leading = reports.get(leader)
    followers = {one.member: one for one in leading.followers} if leading is not None else {}
    committed = max((report.committed for report in reports.values()), default=0)
    judged = {
        one.member: MemberHealth(
            _role(one, leader, configuration),
            _lag(one.report, followers.get(one.member), leading.committed if leading else committed),
            _problem(one, leader, followers.get(one.member), configuration),
        )
        for one in members
    }
    working = {member for member, one in judged.items() if not one.problem}
    reached = {one.member for one in members if one.is_reachable} - configuration.blank
    may_fail = _spare(configuration, working)
    troubles = [f"{one.name} {problem}" for one in members if (problem := judged[one.member].problem)]
    troubles += [f"the {alarm} alarm is active" for alarm in sorted(alarms)]
    if any(text.startswith(Kind.SPLIT_BRAIN) for report in reports.values() for text in report.warnings):
        troubles.append(Kind.SPLIT_BRAIN)
    if not configuration.voters:
        state = UNAVAILABLE
        summary = f"Not joined: {own_name} is waiting for the leader"
    elif may_fail < 0 and _spare(configuration, reached) < 0:
        voters = configuration.all_voters
        state = UNAVAILABLE
        summary = f"No quorum: {own_name} can reach only {len(reached & voters)} of {len(voters)} voters"
    elif not leader:
        # Say that an election is under way only if a quorum has reported. The members that gave no report may still
        # have a leader, in which case a candidate's pre-vote elects nobody.
        has_candidate = any(report.role == "candidate" for report in reports.values())
        is_electing = has_candidate and _spare(configuration, set(reports)) >= 0
        why = "an election is under way" if is_electing else f"{own_name} has not heard from one"
        state = UNAVAILABLE
        summary = f"No leader: {why}"
    elif may_fail < 0 or "CORRUPT" in alarms:
        state = UNAVAILABLE
        summary = f"Unavailable: {', '.join(troubles)}"
    elif troubles:
        state = DEGRADED
        summary = f"Degraded: {', '.join(troubles)}; {_tolerance(may_fail, is_degraded=True)}"
    else:
        state = HEALTHY
        summary = f"Healthy{':' if may_fail else ', but'} {_tolerance(may_fail, is_degraded=False)}"
    return Health(state, summary, may_fail, judged)


def _spare(configuration: Configuration, members: set[int]) -> int:
    return min(len(side & members) - (len(side) // 2 + 1) for side in configuration.sides())


def _tolerance(count: int, *, is_degraded: bool) -> str:
    if not count:
        return f"the cluster cannot tolerate {'another' if is_degraded else 'any'} member failure"
    number = _NUMBERS[count] if count < len(_NUMBERS) else count
    return f"the cluster can tolerate {number}{' more' if is_degraded else ''} member failure{'s' if count > 1 else ''}"


def _role(one: Heard, leader: int, configuration: Configuration) -> str:
    if one.member in configuration.learners:
        return "learner"
    if one.report is not None:
        return "follower" if one.report.role == LEADER and one.member != leader else one.report.role
    if not one.is_reachable:
        return "unknown"
    return LEADER if one.member == leader else "follower"


def _lag(report: Report | None, follower: Follower | None, committed: int) -> int | None:
    """Return how many committed entries a member lags behind, or None if that is unknown.

    The leader's view of the follower is preferred. The members' own reports are made at slightly different times, and
    under load that difference would look like lag.
    """
    if follower is not None and follower.match:
        return max(0, committed - follower.match, report.committed - report.applied if report else 0)
    if report is None:
        return None
    return max(0, committed - report.applied)


def _problem(one: Heard, leader: int, follower: Follower | None, configuration: Configuration) -> str:
    """Return what is wrong with a member, as a phrase to follow its name, or an empty string.

    Whether the leader hears the member takes precedence over whether this node can reach it.
    """
    if follower is not None and not follower.is_heard:
        return "is cut off from the leader" if one.is_reachable else "does not answer"
    if follower is None and not one.is_reachable:
        return "does not answer"
    if one.member in configuration.blank:
        return "has not joined yet"
    # Report "not ready" only if there is a leader. Without one, no member is ready, and that is not the member's fault.
    return "is not ready" if leader and one.report is not None and one.report.problem else ""
