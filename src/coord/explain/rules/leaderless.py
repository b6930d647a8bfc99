"""Finds the periods in which no write can have succeeded, as half of the voters were down or had no leader.

Overlapping faults only suggest such a period. Here, each period is proven by a log line that marks its start, and by a
log without gaps.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from math import inf
from typing import Final, NamedTuple

from coord.explain.event import STARTED
from coord.explain.logs import Finding, Logs
from coord.explain.rules.downtimes import GONE, STALLS
from coord.explain.rules.outages import LEADER_KNOWN, PROMPT_S, TIMEOUT_S, unheard_since_s
from coord.explain.rules.times import JUST_BEFORE_S
from coord.reasons import ReasonCode

_DIAL_S: Final = 5.0
"""A connection attempt that fails does so within this time."""
_JOINED_S: Final = 0.02
"""Two leaderless periods that are less than this far apart are merged, because two log lines about the same moment can
differ by this much."""


class Absence(NamedTuple):
    """A period in which a member could not help to commit entries, because it was down or had no leader."""

    member: str
    began_s: float
    ended_s: float


def _untold_run_s(logs: Logs, node: str, since_s: float, until_s: float) -> float:
    """Return from when a member may have served in a period in which its log shows only starts, or else `until_s`.

    A killed process can lose all but its first lines. Only an unchanged term shows that it took part in no election.
    """
    starts = [one.at_s for one in logs.named(STARTED, since_s=since_s, until_s=until_s) if one.node == node]
    if len(starts) < 2:
        return until_s
    before = next(
        (one.term for one in reversed(logs.events_of(node, until_s=starts[0] - JUST_BEFORE_S)) if one.term), 0
    )
    after = next((one.term for one in logs.events_of(node, starts[-1]) if one.term), before)
    return until_s if after == before else starts[0]


def _without_leader(logs: Logs) -> Iterator[Absence]:
    found_s: dict[str, float] = {}
    for event in reversed(logs.named("raft.leader.lost", "raft.state.restored", *LEADER_KNOWN)):
        node = event.node
        at_s = event.at_s
        if event.name in LEADER_KNOWN:
            found_s[node] = at_s
        # The member has lost its leader or has restarted, so a period without a leader begins. Skip an event that names
        # neither a leader nor voters, because it comes from a member that is still joining and has no vote yet.
        elif event.text("leader") or event.texts("voters"):
            until_s = min(found_s.get(node, inf), max(at_s, logs.known_until_s(node, at_s)))
            next_run_s = logs.coverage.run_at(node, at_s)[1]
            yield Absence(node, unheard_since_s(event), _untold_run_s(logs, node, next_run_s, until_s))


def _complaints(logs: Logs) -> Iterator[Absence]:
    """Yield the periods without a leader that members report in `cluster.leader.missing` events.

    Those are warnings, so they are available even in a log without info lines.
    """
    for event in logs.named("cluster.leader.missing"):
        # Do not count a member as leaderless merely because its leader did not confirm its reads. It may still be
        # acknowledging that leader's entries.
        if event.reason_code != ReasonCode.READ_UNCONFIRMED:
            yield Absence(event.node, event.at_s - event.seconds(), event.at_s)


def _has_no_process(finding: Finding) -> bool:
    if finding.kind == "member_paused":
        return not any(event.name in STALLS for event in finding.events)
    return finding.is_down or (finding.kind in ("start_failed", "disk_lost") and bool(finding.away))


def known_down(logs: Logs, finding: Finding) -> Iterator[Absence]:
    """Yield the periods within a finding in which its member provably was not running.

    The proof is the member's own log, or the way in which connections to its port failed.
    """
    if finding.kind == "unknown":
        # If it is unknown why the member disappeared, it may simply have been removed from the cluster. So do not count
        # it as a voter that is down.
        return
    name = finding.node or ""
    began_s = finding.began_s
    # End the absence when the member itself logs a start or a leader. It is running then, even if the other members
    # have not noticed.
    later = logs.named("raft.state.restored", since_s=began_s - PROMPT_S, until_s=finding.ended_s)
    later += logs.named(*LEADER_KNOWN, since_s=began_s + 1, until_s=finding.ended_s)
    ended_s = min([finding.ended_s, *(one.at_s for one in later if one.node == name)])
    ended_s = _untold_run_s(logs, name, began_s, ended_s)
    # Start at the first event that shows the fault. Before that, the member's links were only silent, so it may still
    # have been running behind a partition.
    # A link that broke had not timed out, so the member had outlived the links that timed out earlier.
    has_broken = any(one.text("end") == "broken" for one in finding.events)
    signs = [one for one in finding.events if not (has_broken and one.text("end") == "silent")]
    signs_s = (one.at_s - (one.seconds() if one.name in STALLS else 0) for one in signs)
    since_s = max(began_s, min(signs_s))
    known_s = logs.known_until_s(name, since_s) if finding.is_unwitnessed else inf
    yield Absence(name, since_s, min(ended_s, known_s, logs.coverage.whole_until(name, began_s)))
    proof = "is_unanswered" if finding.kind == "member_paused" else "is_refused"
    # Another node's failed dials prove that `name` is down only while they keep failing in the same way: refused, or
    # unanswered if `name` is paused. The proof ends when that node stalls, or when a dial fails for another reason.
    # `blind_s` holds that time for each node.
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
        # Skip `log.condition.ended` lines, which summarize repeated stalls. They combine the duration of the longest
        # stall with the time of the last one, and so describe no real interval.
        if not stall.is_end:
            yield Absence(stall.node, stall.at_s - stall.seconds(), stall.at_s)
    for down in logs.findings:
        if down.node and _has_no_process(down):
            yield from known_down(logs, down)


def _is_same_span(logs: Logs, ended_s: float, began_s: float) -> bool:
    """Return whether a leaderless period continues the one before. It does not if a leader ran in between."""
    between = (one for node in logs.nodes for one in logs.events_of(node, ended_s, began_s))
    return began_s < ended_s + _JOINED_S and not any(
        one.name == LEADER_KNOWN[1] or one.text("role") == "leader" for one in between
    )


def leaderless_spans(logs: Logs) -> list[tuple[float, float]]:
    """Return the (start, end) of each period in which at least half of the voters were down or had no leader.

    A stalled voter counts as down. The periods are in time order.
    """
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
                began_s = spans.pop()[0] if spans and _is_same_span(logs, spans[-1][1], at_s) else at_s
        elif began_s is not None:
            spans.append((began_s, at_s))
            began_s = None
    return spans
