"""Rules for the alarms, by which the cluster refuses writes."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

from coord.observe.explain.event import Event, listed, span
from coord.observe.explain.logs import Finding, Logs, RiskyAdvice

QUOTA_ADVICE: Final = (
    "Run 'coord du' to see what fills it. Delete keys that nobody needs and compact, or raise --quota-backend-bytes."
)
CORRUPT_ADVICE: Final = RiskyAdvice(
    "Compare the members with 'coord endpoint hashkv --cluster'. Replace the member that differs from a majority, if "
    "one does. If no majority agrees, first find out which is right. Then run 'coord alarm disarm'."
)
_RAISED: Final = "alarm.state.raised"
_SAME_ALARM_S: Final = 2.0
"""The members log the end of one alarm within this time."""
_REPLAY_S: Final = 0.2


def _is_on(event: Event) -> bool:
    return event.name == _RAISED or bool(event.texts("members"))


def _times(logs: Logs, alarm: str, *names: str) -> Iterator[tuple[list[Event], float, list[str]]]:
    """Yield the events of each time that an alarm was on, its end, and its members."""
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
        # A member that replays its log applies old alarms within a moment.
        if ended_s - run[0].at_s >= _REPLAY_S or any(
            one.name == _RAISED or one.text("role") == "leader" for one in run
        ):
            members = {member for one in run for member in (one.text("member"), *one.texts("members")) if member}
            yield run, ended_s, sorted(map(logs.name, members))


def full_quotas(logs: Logs) -> Iterator[Finding]:
    """`quota_full`. The data is the same on all members, so none of them caused it."""
    for run, ended_s, members in _times(logs, "NOSPACE", "alarm.space.applied"):
        began_s = run[0].at_s
        reasons = [event.text("reason") for event in run if event.name == _RAISED]
        if any(one.kind == "disk_full" for one in logs.causes(members, began_s)):
            continue
        # A client can raise the alarm too, and so does a full disk.
        kind = "alarm"
        cause = f"The alarm NOSPACE was raised for {listed(members)}."
        if reasons:
            kind = "quota_full"
            cause = f"The store of {listed(members)} reached its quota ({reasons[0]})."
        if ended_s < inf and logs.is_unbroken(run):
            cause += f" Writes that need space were refused for {span(ended_s - began_s)}."
        lasting = "The alarm NOSPACE is on, so writes that need space are refused."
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
    """`alarm`, for CORRUPT."""
    for run, ended_s, members in _times(logs, "CORRUPT", "alarm.corruption.applied", "state.check.failed"):
        began_s = run[0].at_s
        cause = f"The alarm CORRUPT was raised for {listed(members)}."
        if any(event.name in (_RAISED, "state.check.failed") for event in run):
            cause += " The members' data differed."
        if ended_s < inf and logs.is_unbroken(run):
            cause += f" Writes were refused for {span(ended_s - began_s)}."
        node = members[0] if len(members) == 1 else None
        advice = "'coord endpoint hashkv --cluster' compares the data."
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
