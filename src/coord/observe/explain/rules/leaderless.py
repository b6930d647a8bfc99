"""The times in which no write can have succeeded, because half of the voters were down or followed no leader.

Faults that overlap only suggest such a time. Each span here rests on a line that begins it, and on a whole log.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from math import inf
from typing import Final, NamedTuple

from coord.observe.explain.logs import Finding, Logs
from coord.observe.explain.rules.downtimes import STALLS
from coord.observe.explain.rules.outages import LEADER_KNOWN, PROMPT_S, unheard_since_s

_JOINED_S: Final = 0.02
"""Two lines about one moment are so far apart."""


class Absence(NamedTuple):
    """A member took no part in commits."""

    member: str
    began_s: float
    ended_s: float


def _without_leader(logs: Logs) -> Iterator[Absence]:
    found_s: dict[str, float] = {}
    for event in reversed(logs.named("raft.leader.lost", "raft.state.restored", *LEADER_KNOWN)):
        node, at_s = event.node, event.at_s
        if event.name in LEADER_KNOWN:
            found_s[node] = at_s
        elif event.text("leader") or event.texts("voters"):  # a member that joins has no vote yet
            known_s = max(at_s, logs.coverage.whole_until(node, at_s))
            yield Absence(node, unheard_since_s(event), min(found_s.get(node, inf), known_s))


def _complaints(logs: Logs) -> Iterator[Absence]:
    """These are logged at the level warn too. They also show that a member which went down was still away."""
    for event in logs.named("cluster.leader.missing"):
        # A member whose reads are not confirmed may still acknowledge entries.
        if not event.text("reason").startswith("no quorum has confirmed"):
            since_s = event.at_s - event.seconds()
            yield Absence(event.node, since_s, event.at_s)
            for down in logs.causes(event.texts("missing"), event.at_s):
                if down.node and _has_no_process(down) and not logs.has_logged(down.node, since_s + 0.5, event.at_s):
                    yield Absence(down.node, max(since_s, down.began_s), min(event.at_s, down.ended_s))


def _has_no_process(finding: Finding) -> bool:
    if finding.kind == "member_paused":
        return not any(event.name in STALLS for event in finding.events)
    if finding.kind == "unknown" and finding.is_unwitnessed:
        return False
    return finding.is_down or (finding.kind in ("start_failed", "disk_lost") and bool(finding.away))


def known_until_s(logs: Logs, finding: Finding) -> float:
    """Return up to when a finding is known to have lasted: until then, a witness would have logged its end."""
    first = [one for one in finding.events if one.at_s <= min(finding.ended_s, finding.began_s + 5)]
    known = (logs.coverage.whole_until(one.node, min(one.at_s, finding.began_s + 0.5)) for one in first)
    # Whatever its witnesses have missed, a member that has started or follows a leader has a process.
    later = logs.named("raft.state.restored", since_s=finding.began_s - PROMPT_S, until_s=finding.ended_s)
    later += logs.named(*LEADER_KNOWN, since_s=finding.began_s + 1, until_s=finding.ended_s)
    runs_s = (one.at_s for one in later if one.node == finding.node)
    return min(finding.ended_s, *runs_s, max(known, default=-inf))


def _absences(logs: Logs) -> Iterator[Absence]:
    yield from _without_leader(logs)
    yield from _complaints(logs)
    for stall in logs.named(*STALLS):
        # The end of a condition has the length of the longest stall, and the time of the last.
        if not stall.is_end:
            yield Absence(stall.node, stall.at_s - stall.seconds(), stall.at_s)
    for down in logs.findings:
        if down.node and _has_no_process(down):
            yield Absence(down.node, down.began_s, known_until_s(logs, down))


def leaderless_spans(logs: Logs) -> list[tuple[float, float]]:
    """Return the beginning and the end of each such time, in order."""
    absences = [one for one in _absences(logs) if one.began_s < one.ended_s]
    edges = [(one.began_s, 1, one.member) for one in absences] + [(one.ended_s, -1, one.member) for one in absences]
    spans: list[tuple[float, float]] = []
    absent, began_s = Counter[str](), None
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
