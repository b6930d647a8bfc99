"""The times in which no write can have succeeded, because half of the voters were down or followed no leader.

Faults that overlap only suggest such a time. Each span here rests on a line that begins it, and on a whole log.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from math import inf
from typing import Final, NamedTuple

from coord.observe.explain.event import DOWNTIME
from coord.observe.explain.logs import Finding, Logs
from coord.observe.explain.rules.downtimes import GONE, STALLS, has_booted
from coord.observe.explain.rules.outages import LEADER_KNOWN, PROMPT_S, TIMEOUT_S, unheard_since_s
from coord.reasons import ReasonCode

_DIAL_S: Final = 5.0
"""A dial has failed within this time."""
_JOINED_S: Final = 0.02
"""Two lines about one moment are so far apart."""


class Absence(NamedTuple):
    """A member took no part in commits."""

    member: str
    began_s: float
    ended_s: float


def known_until_s(logs: Logs, node: str, at_s: float) -> float:
    """Return up to when the log of a node would show a new leader.

    A power cut takes the lines that were not synced, and leaves no gap in the numbers. Only the next boot shows that.
    """
    next_run_s = logs.coverage.run_at(node, at_s)[1]
    told = logs.named(DOWNTIME, since_s=next_run_s, until_s=logs.coverage.ran_until(node, next_run_s))
    if has_booted([one for one in told if one.node == node], at_s):
        return min(logs.coverage.ran_until(node, at_s), logs.coverage.whole_until(node, at_s))
    return logs.coverage.whole_until(node, at_s)


def _without_leader(logs: Logs) -> Iterator[Absence]:
    found_s: dict[str, float] = {}
    for event in reversed(logs.named("raft.leader.lost", "raft.state.restored", *LEADER_KNOWN)):
        node = event.node
        at_s = event.at_s
        if event.name in LEADER_KNOWN:
            found_s[node] = at_s
        elif event.text("leader") or event.texts("voters"):  # a member that joins has no vote yet
            known_s = max(at_s, known_until_s(logs, node, at_s))
            yield Absence(node, unheard_since_s(event), min(found_s.get(node, inf), known_s))


def _complaints(logs: Logs) -> Iterator[Absence]:
    """These are logged at the level warn too."""
    for event in logs.named("cluster.leader.missing"):
        # A member whose reads are not confirmed may still acknowledge entries.
        if event.reason_code != ReasonCode.READ_UNCONFIRMED:
            yield Absence(event.node, event.at_s - event.seconds(), event.at_s)


def _has_no_process(finding: Finding) -> bool:
    if finding.kind == "member_paused":
        return not any(event.name in STALLS for event in finding.events)
    return finding.is_down or (finding.kind in ("start_failed", "disk_lost") and bool(finding.away))


def known_down(logs: Logs, finding: Finding) -> Iterator[Absence]:
    """Yield the parts of a finding in which its member's own log, or its port, shows that it did not run."""
    if finding.kind == "unknown":
        return  # it may have been removed
    name = finding.node or ""
    began_s = finding.began_s
    # Whatever its witnesses have missed, a member that has started or follows a leader has a process.
    later = logs.named("raft.state.restored", since_s=began_s - PROMPT_S, until_s=finding.ended_s)
    later += logs.named(*LEADER_KNOWN, since_s=began_s + 1, until_s=finding.ended_s)
    ended_s = min([finding.ended_s, *(one.at_s for one in later if one.node == name)])
    # While its links are only silent, it may still run behind a cut.
    signs_s = (one.at_s - (one.seconds() if one.name in STALLS else 0) for one in finding.events)
    since_s = max(began_s, min(signs_s))
    known_s = known_until_s(logs, name, since_s) if finding.is_unwitnessed else inf
    yield Absence(name, since_s, min(ended_s, known_s, logs.coverage.whole_until(name, began_s)))
    proof = "is_unanswered" if finding.kind == "member_paused" else "is_refused"
    # A witness that stalls, or whose dials fail in another way, would not notice a start.
    blind_s: dict[str, float] = {}
    for event in reversed(logs.named(GONE, "peer.link.failed", *STALLS, since_s=began_s, until_s=ended_s + _DIAL_S)):
        node = event.node
        if event.is_end or (event.seconds() < TIMEOUT_S if event.name in STALLS else logs.other(event) != name):
            continue
        if event.name == GONE or event.line.get(proof) is True:
            until_s = min(ended_s, blind_s.get(node, inf), logs.coverage.ran_until(node, event.at_s))
            yield Absence(name, max(began_s, event.at_s - PROMPT_S), until_s)
        else:
            blind_s[node] = event.at_s - min(event.seconds(), inf if event.name in STALLS else _DIAL_S)


def _absences(logs: Logs) -> Iterator[Absence]:
    yield from _without_leader(logs)
    yield from _complaints(logs)
    for stall in logs.named(*STALLS):
        # The end of a condition has the length of the longest stall, and the time of the last.
        if not stall.is_end:
            yield Absence(stall.node, stall.at_s - stall.seconds(), stall.at_s)
    for down in logs.findings:
        if down.node and _has_no_process(down):
            yield from known_down(logs, down)


def leaderless_spans(logs: Logs) -> list[tuple[float, float]]:
    """Return the beginning and the end of each such time, in order."""
    absences = [one for one in _absences(logs) if one.began_s < one.ended_s]
    edges = [(one.began_s, 1, one.member) for one in absences] + [(one.ended_s, -1, one.member) for one in absences]
    spans: list[tuple[float, float]] = []
    absent = Counter[str]()
    began_s = None
    for at_s, step, member in sorted(edges):
        absent[member] += step
        voters = logs.voters(at_s)
        if voters and len(voters) <= 2 * sum(absent[voter] > 0 for voter in voters):
            if began_s is None:
                began_s = spans.pop()[0] if spans and at_s < spans[-1][1] + _JOINED_S else at_s
        elif began_s is not None:
            spans.append((began_s, at_s))
            began_s = None
    return spans
