"""The live status that the running nodes report. It overrides what their logs suggest about the present."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from math import inf
from typing import Final

from attrs import field, frozen

from coord.explain.event import listed
from coord.explain.logs import ENDS, Finding, Logs
from coord.explain.rules.alarms import CORRUPT_ADVICE, QUOTA_ADVICE

_OF_MEMBER: Final = (*ENDS, "member_paused", "start_failed", "unknown")


@frozen
class Present:
    """The cluster's current status, taken from the overview that the web page and `coord top` show.

    `problems` maps every member's name to a phrase that describes its problem, or to an empty string if it is healthy.
    `alarms` has (member, alarm) pairs. `answering` has the members that have just responded.
    """

    at_s: float = field(eq=False)
    summary: str
    has_quorum: bool
    problems: Mapping[str, str]
    alarms: frozenset[tuple[str, str]]
    answering: frozenset[str]

    @property
    def unhealthy(self) -> frozenset[str]:
        """The members that answer, but have a problem."""
        return frozenset(name for name in self.answering if self.problems.get(name))

    def shows(self, finding: Finding) -> bool | None:
        """Return whether the fault in `finding` is still present, or None if the live status cannot tell."""
        if finding.kind == "quorum_lost":
            return not self.has_quorum
        if finding.alarm:
            return any(alarm == finding.alarm and finding.node in (None, name) for name, alarm in self.alarms)
        if finding.is_down and finding.node in self.answering:
            return False
        if finding.node and self.problems.get(finding.node):
            return True
        if finding.witnesses & self.unhealthy:
            # The health of the member that was missed says nothing about its link to the member that missed it.
            return None
        return False if finding.kind in _OF_MEMBER and self.has_quorum and finding.node in self.problems else None


def problem_of(problem: str, detail: str) -> str:
    """Combine the overview's `problem` and `detail` texts for a member into an entry of `Present.problems`."""
    return f"{problem}: {detail.rstrip('.')}" if problem and detail else problem


def present_faults(logs: Logs, now: Present) -> Iterator[Finding]:
    """Yield `not_ready` and `alarm` findings for current problems that no finding from the logs covers."""
    lasting = [one for one in logs.findings if one.ended_s == inf and now.shows(one) is not False]
    for name, problem in sorted(now.problems.items()):
        if problem and not any(name == one.node or name in one.away for one in lasting):
            advice = f"Check that {name} is running and reachable, and read its log."
            yield Finding(
                kind="not_ready",
                node=name,
                began_s=now.at_s,
                ended_s=inf,
                cause=f"{name} {problem}.",
                advice=advice,
                events=[],
            )
    if not now.has_quorum and not any(one.kind == "quorum_lost" for one in lasting):
        advice = "'coord top' shows which members are missing. Bring them back."
        yield Finding(
            kind="not_ready",
            node=None,
            began_s=now.at_s,
            ended_s=inf,
            cause=f"{now.summary}.",
            advice=advice,
            events=[],
        )
    for alarm in sorted({alarm for _, alarm in now.alarms} - {one.alarm for one in lasting}):
        cause = f"The alarm {alarm} is active for {listed(sorted(name for name, one in now.alarms if one == alarm))}."
        advice = QUOTA_ADVICE if alarm == "NOSPACE" else CORRUPT_ADVICE
        yield Finding(
            kind="alarm", node=None, began_s=now.at_s, ended_s=inf, cause=cause, advice=advice, events=[], alarm=alarm
        )
