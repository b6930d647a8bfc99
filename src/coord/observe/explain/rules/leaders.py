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
            if _had_no_leader(logs, began_s, at_s, causes):
                yield _lost_quorum(logs, began_s, at_s, causes)
            began_s, causes = None, []


def _had_no_leader(logs: Logs, began_s: float, ended_s: float, causes: list[Finding]) -> bool:
    if ended_s - began_s < TIMEOUT_S or logs.named(LEADER_KNOWN[1], since_s=began_s + 1, until_s=ended_s - 1):
        return False
    # A slow member is away only now and then, so somebody must have missed the quorum.
    is_certain = all(one.kind not in ("slow_disk", "overload") for one in causes)
    return is_certain or bool(logs.named(*_NO_QUORUM, since_s=began_s, until_s=ended_s))


def _lost_quorum(logs: Logs, began_s: float, ended_s: float, causes: list[Finding]) -> Finding:
    back = logs.named(*LEADER_KNOWN, since_s=ended_s - 1, until_s=ended_s + 10)[:1]
    ended_s = back[0].at_s if back else ended_s
    voters = logs.voters(began_s)
    away = sorted(voters.intersection(name for one in causes for name in one.away))
    cause = f"Without {listed(away)}, too few of the {len(voters)} voters could reach each other. "
    cause += "No write succeeds." if ended_s == inf else _pause(ended_s - began_s, causes)
    advice = f"Bring back {listed(away)}. If they are lost for good, run 'coord recover'."
    if ended_s < inf:
        advice = "Keep members on hosts and networks that do not fail together, and stop only one at a time."
    events = logs.named(*_NO_QUORUM, since_s=began_s, until_s=ended_s)
    events += [*back, *(one.events[0] for one in causes if one.events)]
    return Finding("quorum_lost", None, began_s, ended_s, cause, advice, events, frozenset(voters), frozenset(away))


def _pause(seconds: float, causes: list[Finding]) -> str:
    return f"Writes paused for {'at least ' if any(one.is_unwitnessed for one in causes) else ''}{span(seconds)}."


def leader_changes(logs: Logs) -> Iterator[Finding]:
    """Add each new leader to the finding that caused it. Yield `unknown` if none did, and nobody asked for it."""
    terms: dict[tuple[str, int], Event] = {}
    for event in logs.named(*LEADER_KNOWN):
        terms.setdefault((event.text("cluster") if event.term > 1 else "", event.term), event)
    firsts = sorted(terms.values(), key=lambda event: event.at_s)
    for before, event in zip([None, *firsts], firsts, strict=False):
        since_s = max(before.at_s if before else -inf, event.at_s - 30)
        events = logs.named(*ELECTION, since_s=since_s, until_s=event.at_s + 0.5)
        events = [one for one in events if event.term - 3 <= one.term <= event.term]
        lost = [one for one in events if one.name == "raft.leader.lost" and one.at_s <= event.at_s]
        # A member that lost the leader and found it again has no part in this change.
        lost = list({one.node: one for one in lost}.values())
        old = _leader(logs, before) if before else logs.name(lost[0].text("leader")) if lost else ""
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
        causes = [one for one in near if one.began_s <= event.at_s or (is_asked and one.kind == "member_restarted")]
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
        elif not is_asked and lost and not logs.is_removed(old, lost_s):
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
    if not stops or logs.voters(stops[0].began_s) - lasting - {one.node for one in stops}:
        return []
    return stops + [one for one in logs.findings if one.kind == "quorum_lost" and one.began_s >= stops[0].began_s]
