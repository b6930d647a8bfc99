"""Merges the `slow_disk` findings into one if the disks of all voters with a log were slow at the same time.

In that case no single member is to blame, and moving the leadership would not help.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from coord.explain.event import listed
from coord.explain.logs import Finding, Logs, joined

_SHARE_MIN: Final = 0.25
"""Slow-disk findings are merged only if their common period is at least this fraction of each one's duration. So a disk
that hangs for a day keeps its own incident, even if all disks were briefly slow during that day."""
_ADVICE: Final = "Check what these disks share: a host, a storage system, an IOPS limit, or a job such as a backup."


def with_disks_joined(logs: Logs, findings: Sequence[Finding]) -> list[Finding]:
    """Return the findings, with the `slow_disk` findings merged where all voters' disks were slow together.

    Only the voters for which a log was provided are considered. `findings` must be sorted by time.
    """
    latest: dict[str, Finding] = {}
    instead: dict[Finding, Finding] = {}
    for finding in findings:
        if finding.kind == "slow_disk":
            latest[finding.node or ""] = finding
            names = logs.voters(finding.began_s) & logs.nodes
            slow = [latest[name] for name in sorted(names) if name in latest]
            if len(slow) == len(names) > 1 and _are_together(slow):
                instead |= dict.fromkeys(slow, _join(logs, slow))
                latest.clear()
    return list(dict.fromkeys(instead.get(one, one) for one in findings))


def _are_together(slow: list[Finding]) -> bool:
    times = [(one.began_s, min(one.ended_s, max(event.at_s for event in one.events))) for one in slow]
    shared_s = min(ended_s for _, ended_s in times) - max(began_s for began_s, _ in times)
    return all(shared_s >= _SHARE_MIN * (ended_s - began_s) for began_s, ended_s in times)


def _join(logs: Logs, slow: list[Finding]) -> Finding:
    names = frozenset(one.node or "" for one in slow)
    began_s = min(one.began_s for one in slow)
    whose = listed(sorted(names))
    whose = f"all members, {whose}," if names == logs.voters(began_s) else whose
    cause = " ".join([f"The disks of {whose} were slow at the same time.", *(one.cause for one in slow)])
    return Finding(
        kind="slow_disk",
        node=None,
        began_s=began_s,
        ended_s=max(one.ended_s for one in slow),
        cause=cause,
        advice=_ADVICE,
        events=[event for one in slow for event in one.events],
        members=names,
        away=frozenset(name for one in slow for name in one.away),
        costs=[cost for one in slow for cost in one.costs],
        elections=[event for one in slow for event in one.elections],
        lasting="A write is still hanging." if any(one.lasting for one in slow) else "",
        times=joined(interval for one in slow for interval in one.intervals),
    )
