"""What faults cost the cluster: its leader, or its quorum."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

from coord.observe.explain.event import Event, listed, span
from coord.observe.explain.logs import Finding, Logs
from coord.observe.explain.rules.outages import LEADER_KNOWN, TIMEOUT_S, VOTES

ELECTION: Final = (
    "raft.quorum.lost", "raft.transfer.started", "raft.leader.full", "raft.leader.lost", "raft.election.started",
    *VOTES, "raft.vote.received", "raft.election.lost", *LEADER_KNOWN,
)  # fmt: skip
_NO_QUORUM: Final = ("raft.quorum.lost", "cluster.leader.missing")
_UNABLE: Final = ("member_paused", "disk_rollback", "disk_lost", "start_failed")
_MOMENTS_MAX: Final = 32
_TOGETHER_S: Final = 60.0


def lost_quorums(logs: Logs) -> Iterator[Finding]:
    """`quorum_lost`: the members that no fault has taken away are too few, and none of them won an election."""
    faults = [one for one in logs.findings if one.away]
    edges = sorted([*((one.began_s, True, n) for n, one in enumerate(faults)),
                    *((one.ended_s, False, n) for n, one in enumerate(faults))])  # fmt: skip
    active: dict[Finding, None] = {}
    began_s, causes = None, list[Finding]()
    for at_s, begins, number in edges:
        if begins:
            active[faults[number]] = None
        else:
            active.pop(faults[number], None)
        voters = logs.voters(at_s)
        if 1 < len(voters) >= 2 * len(voters.difference(*(one.away for one in active))):
            began_s = at_s if began_s is None else began_s
            causes = list(dict.fromkeys([*causes, *active]))
        elif began_s is not None:
            # A new leader proves a quorum, whatever the findings suggest.
            won = logs.named(LEADER_KNOWN[1], since_s=began_s + 1, until_s=at_s - 1)
            if _had_no_leader(logs, began_s, ended_s := won[0].at_s if won else at_s, causes):
                yield _lost_quorum(logs, began_s, ended_s, [one for one in causes if one.began_s < ended_s])
            began_s, causes = None, []


def _had_no_leader(logs: Logs, began_s: float, ended_s: float, causes: list[Finding]) -> bool:
    if ended_s - began_s < TIMEOUT_S:
        return False
    # Findings only suggest it. At one moment, half of the voters must be known to be down or without a leader.
    complaints = [
        one for one in logs.named(*_NO_QUORUM, since_s=began_s - _TOGETHER_S, until_s=ended_s) if not one.is_end
    ]
    for at_s in [began_s + TIMEOUT_S, *(one.at_s for one in complaints if one.at_s >= began_s)][:_MOMENTS_MAX]:
        current = [one for one in complaints if one.at_s <= at_s <= _known_until(logs, [one], logs.end_of([one])) + 1]
        missed = {name for one in current for name in one.texts("missing")}
        down = {
            one.node
            for one in causes
            if (one.is_down or one.kind in _UNABLE) and one.began_s <= at_s <= one.ended_s
            if one.node in missed or at_s <= _known_until(logs, one.events, one.ended_s)
        }
        voters = logs.voters(at_s)
        if (current or logs.knows_voters(at_s)) and len(voters) >= 2 * len(
            voters - down - {one.node for one in current}
        ):
            return True
    return False


def _known_until(logs: Logs, events: list[Event], ended_s: float) -> float:
    """Return up to when a state is known to have lasted: until then, a witness would have logged its end."""
    first = {event.node: event for event in reversed(events) if event.at_s <= ended_s}.values()
    began_s = min((event.at_s for event in first), default=inf)
    known = (max(one.at_s, logs.coverage.whole_until(one.node, one.at_s)) for one in first if one.at_s < began_s + 5)
    return min(ended_s, max(known, default=-inf))


def _lost_quorum(logs: Logs, began_s: float, ended_s: float, causes: list[Finding]) -> Finding:
    back = logs.named(*LEADER_KNOWN, since_s=ended_s - 1, until_s=ended_s + 10)[:1]
    ended_s = back[0].at_s if back else ended_s
    voters = logs.voters(began_s)
    away = sorted(voters.intersection(name for one in causes for name in one.away))
    cause = f"Without {listed(away)}, too few of the {len(voters)} voters could reach each other."
    if ended_s < inf and any(logs.coverage.is_whole(name, began_s, ended_s) for name in voters):
        cause += f" {_pause(ended_s - began_s, causes)}"
    advice = "Keep members on hosts and networks that do not fail together, and stop only one at a time."
    dead = {one.node for one in causes if one.ended_s == inf and one.kind in ("member_died", "start_failed")}
    events = logs.named(*_NO_QUORUM, since_s=began_s, until_s=ended_s)
    events += [*back, *(one.events[0] for one in causes if one.events)]
    return Finding(
        "quorum_lost", None, began_s, ended_s, cause, advice, events, frozenset(voters), frozenset(away),
        lasting="No write succeeds.", remedy=f"Bring back {listed(away)}.",
        is_beyond_repair=len(voters) >= 2 * len(voters - dead),
    )  # fmt: skip


def _pause(seconds: float, causes: list[Finding]) -> str:
    return f"Writes paused for {'at least ' if any(one.is_unwitnessed for one in causes) else ''}{span(seconds)}."


def leader_changes(logs: Logs) -> Iterator[Finding]:
    """Add each new leader to the finding that caused it. If none did, yield `leader_moved` or `unknown`."""
    terms: dict[int, Event] = {}
    for event in logs.named(*LEADER_KNOWN):
        terms.setdefault(event.term, event)
    firsts = sorted(terms.values(), key=lambda event: event.at_s)
    for before, event in zip([None, *firsts], firsts, strict=False):
        since_s = max(before.at_s if before else -inf, event.at_s - 30)
        events = logs.named(*ELECTION, since_s=since_s, until_s=event.at_s + 0.5)
        events = [one for one in events if event.term - 3 <= one.term <= event.term]
        lost = [one for one in events if one.name == "raft.leader.lost" and one.at_s <= event.at_s]
        # A member that lost the leader and found it again has no part in this change.
        lost = list({one.node: one for one in lost}.values())
        is_next = before and (
            before.term + 1 == event.term or logs.coverage.is_whole(event.node, before.at_s, event.at_s)
        )
        old = _leader(logs, before) if before and is_next else logs.name(lost[-1].text("leader")) if lost else ""
        if not old or (before and before.term >= event.term):
            continue
        lost_s = max((one.at_s for one in lost), default=event.at_s)
        new = _leader(logs, event)
        change = f"{new} took over from {old}" if new != old else f"{new} was elected again"
        change += f" (term {event.term})."
        is_asked = any(
            one.name == "raft.transfer.started" or "hands over" in one.text("reason") for one in events[-30:]
        )
        # A leader that is stopped hands over first. Without its log, the stop shows only after that.
        near = logs.causes([old], lost_s)
        causes = [one for one in near if one.began_s <= event.at_s or (is_asked and one.is_down)]
        causes = [one for one in causes if not is_asked or lost_s <= one.ended_s + 0.5]
        if cause := next((one for one in causes if one.kind == "quorum_lost"), causes[0] if causes else None):
            events = [one for one in events if one.at_s >= cause.began_s - TIMEOUT_S]
            cause.events += events
            if not cause.costs and cause.kind != "quorum_lost":
                # Only a disk that hangs holds up writes before a handover begins.
                start_s = cause.began_s
                if is_asked:
                    stuck = [one for one in cause.events if one.name == "raft.leader.stuck"]
                    start_s = stuck[0].at_s - stuck[0].seconds() if stuck else min([lost_s, *(e.at_s for e in lost)])
                change += f" {_pause(event.at_s - start_s, [cause])}"
            cause.costs.append(change)
        elif is_asked:
            moved = f"{old} handed the leadership over to {new} (term {event.term})."
            yield Finding("leader_moved", new, lost_s, event.at_s, moved, "", events, is_change=True)
        elif lost and not logs.is_removed(old, lost_s):
            advice = f"Add the logs of all members, above all that of {old}."
            summary = f"{change} Cause unknown."
            yield Finding("unknown", None, lost[0].at_s, event.at_s, summary, advice, events)


def _leader(logs: Logs, event: Event) -> str:
    return event.node if event.name == "raft.election.won" else logs.name(event.text("leader"))


def planned_ends(logs: Logs) -> list[Finding]:
    """Return the findings that only say that all members were stopped in order, and that the logs end there."""
    stops = [one for one in logs.findings if one.kind == "member_restarted" and one.ended_s == inf]
    stops = [one for one in stops if one.began_s >= stops[-1].began_s - _TOGETHER_S]
    lasting = {name for one in logs.findings if one.ended_s == inf and one.kind == "member_died" for name in one.away}
    has_failed = any(one.kind == "start_failed" and one.ended_s == inf for one in logs.findings)
    if not stops or has_failed or logs.voters(stops[0].began_s) - lasting - {one.node for one in stops}:
        return []
    return stops + [one for one in logs.findings if one.kind == "quorum_lost" and one.began_s >= stops[0].began_s]
