"""Turns a rule's finding into the incident that the user reads.

This is the only place that decides whether to say that a fault is still ongoing, and how to present advice that can
lose data.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from math import inf
from typing import Final

from coord.explain.event import listed
from coord.explain.evidence import evidence
from coord.explain.incident import Incident
from coord.explain.logs import Finding, Logs, RiskyAdvice
from coord.explain.present import Present
from coord.observe.events import CATALOGUE

_LOSES_DATA: Final = re.compile(
    r"coord recover|member remove|snapshot restore|restore a backup|delete pvc|replace (it\b|them\b|the others)"
    r"|\b(remove|replace) (the|this|that) member|\b(delete|empty|remove|wipe) [\w '-]{0,20}dir",
    re.IGNORECASE,
)
"""Matches advice that can lose data. It is needed only for text that an incident quotes from log events, because rules
mark their own risky advice with the type `RiskyAdvice`."""
_ADDRESS: Final = re.compile(r"(?:^|; )(\S+:\d+)\b")
"""Nodes log the addresses of a failed dial only in its error, each at the start of its own part."""
_UNREACHED: Final = ("partition", "one_way_link", "unknown")
"""The kinds of faults that a wrong address can cause. Any other absence gets the address only while it lasts."""
_AWAITED: Final = ("member_added", "not_ready")
_CHECK: Final = "First check with 'coord top' or 'coord endpoint status --cluster' that the problem still exists."
_UNKNOWN_END: Final = "Some log lines are missing, so the logs do not show whether this is over."
_RECOVER: Final = "Run 'coord recover' only if those members are lost for good."


def incident_of(logs: Logs, finding: Finding, now: Present | None) -> Incident:
    """Convert a finding to an incident. `now` is the live status, or None if the logs were read from files."""
    ended_s = finding.ended_s
    state = ""
    advice = finding.advice
    holds = now.shows(finding) if now is not None and ended_s == inf else None
    if now is not None and holds is False:
        ended_s = now.at_s
        state = "It is over now."
    elif ended_s == inf and finding.began_s <= logs.replaced_s < inf:
        ended_s = logs.replaced_s
        # The members whose logs were not read may still serve, so the restored cluster need not have replaced this one.
        state = "A restored cluster then began to serve at an address of this cluster."
    elif ended_s == inf and (holds or not finding.events or logs.would_show_end(finding)):
        state = finding.lasting
        advice = finding.remedy or advice
        if finding.is_beyond_repair and (now is None or not finding.away & now.answering):
            advice = RiskyAdvice(f"{advice} {_RECOVER}")
    elif ended_s == inf and finding.lasting:
        state = _UNKNOWN_END
    summary = " ".join(filter(None, [finding.cause, finding.length, state, *_costs(logs, finding)]))
    if finding.kind in _UNREACHED or (ended_s == inf and (finding.away or finding.kind in _AWAITED)):
        summary = " ".join([summary, *_addresses(logs, finding, summary)])
    is_risky = isinstance(advice, RiskyAdvice) or _quotes_risky_advice(finding, f"{summary} {advice}")
    if state == _UNKNOWN_END or (is_risky and not holds):
        advice = f"{_CHECK} {advice}"
    lines = evidence(logs, finding.events + finding.elections)
    intervals = tuple(_interval(one.began_s, min(one.ended_s, ended_s)) for one in finding.intervals)
    whole = _interval(finding.began_s, ended_s)
    advice = advice.strip()
    return Incident(finding.kind, finding.node, *whole, summary, advice, lines, logs.cluster, intervals, finding.facts)


def _addresses(logs: Logs, finding: Finding, summary: str) -> Iterator[str]:
    """Yield the address at which each member of a finding was last dialed in vain, unless `summary` has that."""
    names = finding.members | finding.away | {finding.node}
    dials = (one for one in logs.named("peer.link.failed", until_s=finding.ended_s) if logs.other(one) in names)
    tried = {
        logs.other(one): urls
        for one in dials
        if logs.end_of([one]) >= finding.began_s and (urls := _ADDRESS.findall(one.text("error")))
    }
    for name, urls in sorted(tried.items()):
        if not all(url in summary for url in urls):
            yield f"A connection to {name} was tried at {listed(urls)}, and failed."


def _interval(began_s: float, ended_s: float) -> tuple[float, float | None]:
    return max(began_s, 0), None if ended_s == inf else max(ended_s, began_s, 0)


def _quotes_risky_advice(finding: Finding, said: str) -> bool:
    """Return whether the text `said` has data-losing advice that is quoted from one of the finding's events.

    Such a quote can come from a field of the event, or from its description in the catalogue.
    """
    return any(
        found[0] in str(quoted)
        for found in _LOSES_DATA.finditer(said)
        for event in finding.events
        for quoted in (*event.line.values(), event.name in CATALOGUE and CATALOGUE[event.name].meaning)
    )


def _costs(logs: Logs, finding: Finding) -> list[str]:
    if len(finding.costs) > 1:
        return [finding.costs[0], f"The leader changed {len(finding.costs)} times in all."]
    if finding.costs or not finding.away or not finding.kind.startswith(("member_", "partition", "one_way")):
        return finding.costs
    said = {_without_new_leader(logs, finding, *one) for one in finding.intervals}
    return list(said) if len(said) == 1 else []


def _without_new_leader(logs: Logs, finding: Finding, began_s: float, ended_s: float) -> str:
    # For a restart, look one second further back, because a leader transfers its leadership just before it stops.
    since_s = began_s - (finding.kind == "member_restarted")
    witnesses = [one for one in logs.voters(began_s) - finding.away if logs.coverage.is_whole(one, since_s, ended_s)]
    # `witnesses` are the voters whose logs would show a change of leader during the fault. The log of a member that
    # died counts as complete too, but shows nothing until its next start. So keep only the voters that were actually
    # running.
    witnesses = [
        one
        for one in witnesses
        if logs.coverage.ran_until(one, began_s) >= min(ended_s, began_s + 5, logs.coverage.last_s(one))
    ]
    is_leaderless = any(one.kind == "quorum_lost" for one in logs.causes(finding.members, began_s))
    if is_leaderless or finding.is_unwitnessed or not witnesses:
        return ""
    near = logs.named("raft.leader.lost", "raft.leader.found", "raft.election.won", "raft.quorum.lost",
                      since_s=began_s, until_s=min(began_s + 5, ended_s))  # fmt: skip
    news = [one.name for one in near if one.node in witnesses]
    if not news:
        return "The leader did not change."
    return "The logs show no new leader." if ended_s == inf and set(news) == {"raft.leader.lost"} else ""
