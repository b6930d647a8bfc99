"""Rules for a cluster that meets the one that replaces it, or the one that it was made to replace (S49)."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

from coord.observe.explain.event import Event, listed
from coord.observe.explain.logs import Finding, Logs, RiskyAdvice, runs

_MET: Final = "cluster.successor.met"
_STOPPED: Final = "node.cluster.stopped"
_REFUSALS: Final = ("peer.hello.refused", "peer.link.refused")
_REPEAT_S: Final = 70.0
"""Each of these events is logged again within this time, while its cause lasts."""


def stopped_members(logs: Logs) -> Iterator[Finding]:
    """`cluster_stopped`, once for all members that stop for the same other cluster."""
    stops = logs.named(_STOPPED)
    for chosen in sorted({one.text("chosen") for one in stops}):
        for run in runs([one for one in stops if one.text("chosen") == chosen], _REPEAT_S, by_node=False):
            names = frozenset(one.node for one in run)
            back = logs.named("node.cluster.resumed", since_s=run[-1].at_s)[:1]
            cause = f"{listed(sorted(names))} stopped serving, because cluster {chosen} serves in place of this one."
            cause += " Then this cluster was chosen again." if back else ""
            ended_s = back[0].at_s if back else inf
            events = [*_meetings(logs, run[0].at_s - _REPEAT_S, ended_s), *run, *back]
            remedy = RiskyAdvice(f"{run[-1].node} says: {run[-1].text('remedy')}.")
            yield Finding("cluster_stopped", None, run[0].at_s, ended_s, cause, "", events, names, names,
                          lasting="No later choice is logged.", remedy=remedy)  # fmt: skip


def other_clusters(logs: Logs) -> Iterator[Finding]:
    """`cluster_met`, in the logs of the cluster that goes on, or of two that both do."""
    told = {event for finding in logs.findings for event in finding.events}
    for run in runs([one for one in _meetings(logs, -inf, inf) if one not in told], _REPEAT_S, by_node=False):
        met = [one for one in run if one.name == _MET]
        stopped = sorted({logs.other(one) for one in run if one.text("code") == "stopped"})
        if not met and not stopped:
            continue  # the refusals may be those of any other cluster
        cause = advice = ""
        if met:
            old, new, urls = met[0].text("old"), met[0].text("new"), listed(one.text("url") for one in met)
            cause = f"A recovery or a restore made cluster {new} to replace cluster {old}. The two met at {urls}. "
            advice = "Check with 'coord endpoint health' at all hosts that only one of the two serves."
        if stopped:
            cause += f"{listed(stopped)} stopped serving for another cluster."
            advice += " The log of a stopped member says how it rejoins."
        ended_s = max(logs.end_of([one]) for one in run)
        yield Finding("cluster_met", None, run[0].at_s, ended_s, cause.strip(), advice, run)


def has_stopped(logs: Logs, down: Finding) -> bool:
    """Return whether a member was down because its cluster had stopped. Its node then ends, and starts over."""
    return any(one.kind == "cluster_stopped" for one in logs.causes(down.members, down.began_s))


def _meetings(logs: Logs, since_s: float, until_s: float) -> list[Event]:
    events = logs.named(_MET, *_REFUSALS, since_s=since_s, until_s=until_s)
    return [one for one in events if one.name == _MET or one.text("code") in ("other-cluster", "stopped")]
