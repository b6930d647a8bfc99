"""Rules for the NOSPACE and CORRUPT alarms, which make the cluster refuse writes."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

from coord.explain.event import Event, listed, span
from coord.explain.logs import Finding, Logs, RiskyAdvice

QUOTA_ADVICE: Final = (
    "Run 'coord du' to see what fills the store. Delete keys that nobody needs and compact, or raise "
    "--quota-backend-bytes."
)
CORRUPT_ADVICE: Final = RiskyAdvice(
    "Compare the members with 'coord endpoint hashkv --cluster'. If a member differs from the majority, replace that "
    "member. If no majority agrees, first find out which is right. Then run 'coord alarm disarm'."
)
_RAISED: Final = "alarm.state.raised"
_SAME_ALARM_S: Final = 2.0
"""All members log the clearing of an alarm within this time, so alarm events this close together belong to one
episode."""
_REPLAY_S: Final = 0.2


def _is_on(event: Event) -> bool:
    return event.name == _RAISED or bool(event.texts("members"))


def _times(logs: Logs, alarm: str, *names: str) -> Iterator[tuple[list[Event], float, list[str]]]:
    """For each period in which `alarm` was active, yield its events, its end time and the affected members."""
    times: list[list[Event]] = []
    for event in logs.named(_RAISED, "alarm.state.cleared", *names):
        if event.text("alarm") not in (alarm, ""):
            continue
        if times and (_is_on(times[-1][-1]) or event.at_s < times[-1][-1].at_s + _SAME_ALARM_S):
            times[-1].append(event)
        elif _is_on(event):
            times.append([event])
    for run in times:
        ended_s = inf if _is_on(run[-1]) else run[-1].at_s
        # A member that replays its log raises and clears old alarms again within a moment. So ignore a very short
        # alarm, unless a leader logged it.
        if ended_s - run[0].at_s >= _REPLAY_S or any(
            one.name == _RAISED or one.text("role") == "leader" for one in run
        ):
            members = {member for one in run for member in (one.text("member"), *one.texts("members")) if member}
            yield run, ended_s, sorted(map(logs.name, members))


def full_quotas(logs: Logs) -> Iterator[Finding]:
    """Yield a `quota_full` finding for each NOSPACE alarm, or a plain `alarm` if its reason is not logged.

    An alarm that a `disk_full` finding explains is skipped. The finding blames no particular member, because all
    members hold the same data.
    """
    for run, ended_s, members in _times(logs, "NOSPACE", "alarm.space.applied"):
        began_s = run[0].at_s
        reasons = [event.text("reason") for event in run if event.name == _RAISED]
        if any(one.kind == "disk_full" for one in logs.causes(members, began_s)):
            continue
        # A client or a full disk can raise NOSPACE too, so blame the quota only if the leader logged a reason.
        kind = "alarm"
        cause = f"The alarm NOSPACE was raised for {listed(members)}."
        if reasons:
            kind = "quota_full"
            cause = f"The store of {listed(members)} reached its quota ({reasons[0]})."
        if ended_s < inf and logs.is_unbroken(run):
            cause += f" Writes that need space were refused for {span(ended_s - began_s)}."
        lasting = "The NOSPACE alarm is still active, so writes that need space are refused."
        yield Finding(
            kind=kind,
            node=None,
            began_s=began_s,
            ended_s=ended_s,
            cause=cause,
            advice=QUOTA_ADVICE,
            events=run,
            lasting=lasting,
            alarm="NOSPACE",
        )


def corruptions(logs: Logs) -> Iterator[Finding]:
    """Yield an `alarm` finding for each period in which the CORRUPT alarm was active."""
    for run, ended_s, members in _times(logs, "CORRUPT", "alarm.corruption.applied", "state.check.failed"):
        began_s = run[0].at_s
        cause = f"The alarm CORRUPT was raised for {listed(members)}."
        if any(event.name in (_RAISED, "state.check.failed") for event in run):
            cause += " The members' data differed."
        if ended_s < inf and logs.is_unbroken(run):
            cause += f" Writes were refused for {span(ended_s - began_s)}."
        node = members[0] if len(members) == 1 else None
        advice = "Compare the members' data with 'coord endpoint hashkv --cluster'."
        yield Finding(
            kind="alarm",
            node=node,
            began_s=began_s,
            ended_s=ended_s,
            cause=cause,
            advice=advice,
            events=run,
            lasting="Writes are refused.",
            remedy=CORRUPT_ADVICE,
            alarm="CORRUPT",
        )
